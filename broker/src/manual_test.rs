//! Checks that the generated parts of the manual match the code, and that its links resolve.
//!
//! A generated part is enclosed in `<!-- generated: NAME -->` and `<!-- end -->`. To regenerate all of them, run
//! `FLOTILLA_WRITE_DOCS=1 make unit FILTER=manual`.

mod commands;
mod errors;
mod http;
mod limits;
mod links;
mod metrics;
mod settings;
mod source;
mod topic_kinds;

use std::path::PathBuf;

use flotilla_config::{ControllerSettings, Settings};

/// Returns the root of the repository.
fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Checks that the generated parts of a page are up to date, or rewrites them if `FLOTILLA_WRITE_DOCS` is set.
fn check(page: &str, parts: &[(&str, String)]) {
    let path = root().join("docs").join(page);
    let old = std::fs::read_to_string(&path).unwrap();
    let new = parts
        .iter()
        .fold(old.clone(), |text, (name, part)| replaced(&text, name, part));
    if std::env::var_os("FLOTILLA_WRITE_DOCS").is_some() {
        std::fs::write(&path, new).unwrap();
        return;
    }
    let differs = new.lines().zip(old.lines()).find(|(new, old)| new != old);
    assert!(
        old == new,
        "docs/{page} is out of date: {differs:?}; set FLOTILLA_WRITE_DOCS=1 to regenerate it"
    );
}

fn replaced(page: &str, name: &str, part: &str) -> String {
    let begin = format!("<!-- generated: {name} -->\n");
    let (before, rest) = page.split_once(&begin).unwrap_or_else(|| panic!("no {begin}"));
    let (_, after) = rest.split_once("<!-- end -->").expect("an end");
    format!("{before}{begin}\n{}\n\n<!-- end -->{after}", part.trim_end())
}

/// Escapes text for a table cell.
fn cell(text: &str) -> String {
    text.trim().replace('|', "\\|").replace('\n', " ")
}

#[test]
fn settings_are_up_to_date() {
    let parts = [
        ("settings of a node", settings::table::<Settings>("Settings")),
        (
            "settings of a controller",
            settings::table::<ControllerSettings>("ControllerSettings"),
        ),
    ];
    check("configuration.md", &parts);
}

#[test]
fn commands_are_up_to_date() {
    check("commands.md", &[("commands", commands::page())]);
}

#[test]
fn the_http_api_is_up_to_date() {
    check(
        "http.md",
        &[("operations", http::operations()), ("types", http::types())],
    );
}

#[test]
fn limits_and_metrics_are_up_to_date() {
    check("limits.md", &[("limits", limits::table())]);
    check(
        "metrics.md",
        &[("metrics", metrics::table()), ("metrics by topic", metrics::by_topic())],
    );
}

#[test]
fn errors_are_up_to_date() {
    check("errors.md", &[("errors", errors::table())]);
}

#[test]
fn topic_kinds_are_up_to_date() {
    check("topic-kinds.md", &[("combinations", topic_kinds::table())]);
}

#[test]
fn manual_has_no_broken_links() {
    let broken = links::broken();
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn snippets_of_the_developers_guide_are_from_the_examples() {
    let docs = root().join("docs");
    let page = std::fs::read_to_string(docs.join("developing.md")).unwrap();
    let snippets: Vec<&str> = page.split("<!-- from: ").skip(1).collect();
    assert!(!snippets.is_empty(), "docs/developing.md has no snippets");
    for snippet in snippets {
        let (path, block) = snippet.split_once(" -->\n```").expect("a block on the next line");
        let source = std::fs::read_to_string(docs.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"));
        let mut remaining = source.lines().map(str::trim);
        // The first line names the block's language.
        let lines = block.lines().skip(1).map(str::trim).take_while(|line| *line != "```");
        for line in lines.filter(|line| *line != "// ...") {
            assert!(
                remaining.any(|candidate| candidate == line),
                "docs/developing.md has a line that docs/{path} lacks, or has earlier: {line}"
            );
        }
    }
}

#[test]
fn chinese_pages_have_the_commands_of_the_english_ones() {
    // Only the comments in code blocks are translated.
    let code = |name: &str| -> Vec<String> {
        let page = std::fs::read_to_string(root().join(name)).unwrap();
        let lines = page.split("```").skip(1).step_by(2).flat_map(str::lines);
        lines
            .map(|line| format!(" {line}").split(" # ").next().unwrap().trim_end().to_owned())
            .collect()
    };
    let mut pages = vec![("README.zh-CN.md".to_owned(), "README.md".to_owned())];
    for entry in std::fs::read_dir(root().join("docs/zh-CN")).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        pages.push((format!("docs/zh-CN/{name}"), format!("docs/{name}")));
    }
    for (chinese, english) in pages {
        assert!(!code(&english).is_empty(), "{english} has no code block");
        assert_eq!(code(&chinese), code(&english), "update {chinese} to match {english}");
    }
}
