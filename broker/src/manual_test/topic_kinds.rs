//! Generates the table of the kinds, settings and operations that do not combine.

use flotilla_controller::topic::{Aspect, CONFLICTS};

fn label(aspect: Aspect) -> &'static str {
    match aspect {
        Aspect::Fifo => "FIFO",
        Aspect::Delay => "delay",
        Aspect::Transaction => "transaction",
        Aspect::Priority => "priority",
        Aspect::Lite => "lite",
        Aspect::Compacted => "compacted",
        Aspect::Tiered => "tiered",
        Aspect::Retention => "`retention.time` or `retention.bytes`",
        Aspect::OfConsumerGroup => "a retry or dead-letter topic",
        Aspect::Growth => "more queues",
        Aspect::Conversion => "turning it on or off later",
        Aspect::DelayedSend => "a delayed message",
        Aspect::TransactionalSend => "a transactional message",
        Aspect::LmqSend => "a message for LMQs",
    }
}

pub fn table() -> String {
    let rows = CONFLICTS.iter().map(|(kind, other, reason)| {
        format!(
            "| {} | {} | {} |\n",
            label(*kind),
            label(*other),
            reason.replace("{}", "NAME")
        )
    });
    format!(
        "| Kind | Refused with | Error |\n|---|---|---|\n{}",
        rows.collect::<String>()
    )
}
