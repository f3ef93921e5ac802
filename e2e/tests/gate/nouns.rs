//! Uses the command line by noun and verb, as its help and the manual show it.

use std::process::Command;

use anyhow::Result;
use flotilla_e2e::admin::at;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::command::{fails, succeeds};
use flotilla_e2e::process::program;
use serde_json::Value;

#[test]
fn create_and_update_differ_and_the_released_form_prints_the_same() -> Result<()> {
    let cluster = Cluster::standalone()?;
    let on_cluster = |words: &str| format!("{words} --http {}", at(cluster.nodes()[0].ports.http));
    let run = |words: &str| succeeds(&on_cluster(words), "");
    let json = |words: &str| serde_json::from_str::<Value>(&run(&format!("{words} -o json")));

    fails(
        &on_cluster("topic update orders --queues 2"),
        1,
        &["topic orders does not exist"],
    );
    assert_eq!(json("topic create orders --queues 2")?["queues"], 2);
    fails(
        &on_cluster("topic create orders --queues 3"),
        1,
        &["flotilla topic update"],
    );
    assert_eq!(json("topic create orders --queues 3 --if-not-exists")?["queues"], 2);
    assert_eq!(json("topic update orders --queues 4")?["queues"], 4);
    assert_eq!(json("admin topics orders --put --queues 5")?["queues"], 5);

    fails(&on_cluster("consumer-group update billing"), 1, &["does not exist"]);
    assert_eq!(json("consumer-group create billing --max-retries 5")?["max_retries"], 5);
    let updated = json("consumer-group update billing --ordered true")?;
    assert_eq!(
        (&updated["max_retries"], &updated["ordered"]),
        (&5.into(), &true.into())
    );

    run("topic create prices --compact");
    run("key set prices apple 0.50");
    for (current, released) in [
        ("topic list", "admin topics"),
        ("topic describe orders", "admin topics orders"),
        ("consumer-group list", "admin consumers"),
        ("key get prices apple", "admin keys prices apple"),
        ("cluster export", "admin export"),
        ("queue list-moves", "admin moves"),
        ("link list", "admin links"),
    ] {
        assert_eq!(run(current), run(released), "{current}");
    }
    run("consumer-group delete billing");
    run("topic delete orders");
    fails(&on_cluster("topic describe orders"), 1, &["404"]);
    Ok(())
}

#[test]
fn bash_completes_nouns_verbs_and_options_but_no_hidden_command() -> Result<()> {
    let complete = |line: &str| -> Result<String> {
        let script = r#"source <("$0" completion bash); COMP_WORDS=(flotilla "$@"); COMP_CWORD=$#
            _flotilla flotilla "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"; echo -n "${COMPREPLY[*]}""#;
        let mut bash = Command::new("bash");
        let output = bash
            .args(["-c", script])
            .arg(program()?)
            .args(line.split(' '))
            .output()?;
        Ok(String::from_utf8(output.stdout)?)
    };
    assert_eq!(complete("a")?, "acl");
    assert_eq!(complete("consumer-group re")?, "reset-offsets");
    assert_eq!(complete("topic create --qu")?, "--queues");
    assert_eq!(complete("node st")?, "start");
    Ok(())
}
