//! Compares what official clients see on Flotilla and on Apache RocketMQ.

use std::fs;
use std::path::Path;

use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::differential;
use flotilla_e2e::settings::{setting, sized};

#[test]
fn generated_scenarios_show_no_unlisted_difference() {
    let _alone = crate::alone();
    // Eight consecutive seeds cover every kind of consumer.
    let seeds = match setting("DIFFERENTIAL_SEED", String::new()).as_str() {
        "" => 0..sized(8, 100),
        seed => {
            let seed: u64 = seed.parse().expect("DIFFERENTIAL_SEED must be a number");
            seed..seed + 1
        }
    };
    let cluster = Cluster::steady(3).unwrap();
    println!("{}", differential::play(&cluster, seeds).unwrap());
}

#[test]
fn manual_has_the_listed_differences() {
    let _alone = crate::alone();
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/differences.md");
    let page = fs::read_to_string(&file).unwrap();
    let (introduction, _) = page
        .split_once("-->\n\n")
        .expect("the page has a comment before its tables");
    let expected = format!("{introduction}-->\n\n{}", differential::tables().unwrap());
    if std::env::var_os("FLOTILLA_WRITE_DOCS").is_some() {
        fs::write(&file, expected).unwrap();
    } else {
        assert_eq!(page, expected, "regenerate the page with FLOTILLA_WRITE_DOCS=1");
    }
}
