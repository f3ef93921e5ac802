//! Generates the table of errors.

use flotilla_api::remoting::codes::response;
use flotilla_errors::{Effect, ErrorKind, Retry};

pub(super) fn table() -> String {
    let mut table =
        "| Meaning | Took effect | Retry | Remoting | gRPC | HTTP |\n|---|---|---|---|---|---|\n".to_owned();
    for row in ErrorKind::ALL.iter().map(|kind| kind.row()) {
        let effect = match row.effect {
            Effect::None => "no",
            Effect::Unknown => "**perhaps**",
        };
        let retry = match row.retry {
            Retry::No => "no",
            Retry::Yes => "yes",
            Retry::IfIdempotent => "may take effect twice",
        };
        table += &format!(
            "| {} | {effect} | {retry} | {} `{}` | {} `{}` | {} |\n",
            super::cell(row.meaning),
            row.remoting,
            response::name(row.remoting).expect("a known code"),
            i32::from(row.grpc),
            row.grpc.as_str_name(),
            row.http,
        );
    }
    table
}
