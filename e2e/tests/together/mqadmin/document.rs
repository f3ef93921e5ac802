//! Generates `docs/mqadmin.md` from the command table and the observed results.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use flotilla_e2e::java::{MQADMIN_VERSION, NEWEST_VERSION};

use super::commands::{Command, Meaning};

const WRITE: &str = "FLOTILLA_WRITE_DOCS";

/// A line of the table, by the command's name.
pub type Row = (&'static str, String);

/// What the table says of a command.
pub fn row(command: &Command, reasons: &[String]) -> Result<Row> {
    let (here, note) = match command.meaning {
        Meaning::Same => ("same", command.note.to_owned()),
        Meaning::Differs => ("differs", command.note.to_owned()),
        Meaning::NotApplicable => {
            let mut reasons: Vec<&str> = reasons.iter().map(String::as_str).collect();
            reasons.dedup();
            reasons.extend(Some(command.note).filter(|note| !note.is_empty()));
            ("not applicable", reasons.join("; "))
        }
    };
    let plain = command.meaning == Meaning::Same;
    ensure!(plain || !note.is_empty(), "{} is not told why", command.name);
    let note = note.replace('|', "\\|");
    Ok((command.name, format!("| {} | {here} | {note} |", command.name)))
}

/// The whole page, with the commands in the order in which the tool lists them.
fn page(commands: &[String], mut rows: Vec<Row>) -> String {
    let place = |name: &str| commands.iter().position(|command| command == name);
    rows.sort_by_key(|(name, _)| place(name));
    let mut page = format!(
        "# mqadmin\n\n\
        This page lists every command of `mqadmin` {NEWEST_VERSION}, as run against a cluster of three nodes with \
        producers and consumers. Version {MQADMIN_VERSION} is tested too. \
        *Same*: the command behaves as on RocketMQ. *Differs*: it works as the note \
        describes. *Not applicable*: it is rejected with that reason and changes nothing.\n\n\
        All queues belong to the broker `<cluster>-all`, so use that name where a command takes a broker name. Nodes \
        also appear as brokers under their own names. Any node reports topics and consumer groups for the whole \
        cluster, and broker statistics for itself. Only one broker of a route reports \
        [consumer lag](metrics.md#consumer-lag).\n\n\
        **A change that names one broker with `-b` applies to the whole cluster**, because topics, consumer groups, \
        users and ACLs are stored once. `updateTopicPerm -b ADDRESS -p 4` stops all sends to the topic, and \
        `deleteSubGroup -b ADDRESS` deletes the group everywhere. To take clients off one node, [stop \
        it](operations.md#stop-and-restart); to take its data off too, run `flotilla node evacuate NODE`. The \
        [migration guide](migration.md#scripts-that-name-one-broker) lists these commands and their equivalents.\n\n\
        <!-- Generated and checked by e2e/tests/together/mqadmin. Set {WRITE}=1 to regenerate it. -->\n\n\
        | Command | Support | Note |\n|---|---|---|\n"
    );
    for (_, row) in rows {
        page.push_str(&row);
        page.push('\n');
    }
    page
}

/// Compares the page with what it has to say, or writes it.
pub fn compare(commands: &[String], rows: Vec<Row>) -> Result<()> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/mqadmin.md");
    let page = page(commands, rows);
    if std::env::var_os(WRITE).is_some() {
        fs::create_dir_all(file.parent().unwrap_or(&file))?;
        return Ok(fs::write(file, page)?);
    }
    let stands = fs::read_to_string(file)?;
    let differing = page.lines().zip(stands.lines()).find(|(new, old)| new != old);
    ensure!(
        stands == page,
        "run with {WRITE}=1; the first difference: {differing:?}"
    );
    Ok(())
}
