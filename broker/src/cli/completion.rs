//! Implements `flotilla completion`.

use clap::{Args, Command};
use clap_complete::Shell;

/// Print a script that makes a shell complete commands and options.
#[derive(Debug, Args)]
pub struct CompletionArgs {
    /// The shell.
    shell: Shell,
}

impl CompletionArgs {
    pub(super) fn script(&self, binary: &Command) -> String {
        // The generators would offer hidden commands too.
        let visible = binary.get_subcommands().filter(|command| !command.is_hide_set());
        let mut binary = Command::new("flotilla")
            .args(binary.get_arguments())
            .subcommands(visible);
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut binary, "flotilla", &mut script);
        String::from_utf8_lossy(&script).into_owned()
    }
}
