//! Message bodies. Every message gets a different one, because compression would hide the cost of a repeated body.

use std::io::{self, Write};

use clap::ValueEnum;
use rand::{Rng, RngExt};

use crate::measure::now_ms;

/// The size of the longest order with one item and an empty note, rounded up.
const ORDER_BYTES_MIN: usize = 330;
/// An upper bound on the size of a further item, and of the end of an order with an empty note.
const ITEM_AND_END_BYTES_MAX: usize = 100;
/// Orders were created at random times within this period.
const ORDER_AGE_MS_MAX: u64 = 3_600_000;

const STATUSES: [&str; 5] = ["CREATED", "PAID", "PACKED", "SHIPPED", "CANCELLED"];
const CURRENCIES: [&str; 4] = ["EUR", "USD", "CNY", "GBP"];
#[rustfmt::skip]
const GIVEN_NAMES: [&str; 32] = [
    "Aisha", "Anna", "Arjun", "Carlos", "Chen", "Daniel", "Elena", "Emma", "Fatima", "Felix", "Grace", "Hana", "Ivan",
    "James", "Jing", "Kenji", "Lars", "Leila", "Lucas", "Maria", "Mei", "Mohammed", "Noah", "Olivia", "Omar", "Paul",
    "Priya", "Rosa", "Sofia", "Thomas", "Wei", "Yusuf",
];
#[rustfmt::skip]
const FAMILY_NAMES: [&str; 32] = [
    "Ahmed", "Andersen", "Brown", "Costa", "Dubois", "Fischer", "Garcia", "Gupta", "Huang", "Ivanov", "Jansen",
    "Johnson", "Khan", "Kim", "Kowalski", "Li", "Martin", "Meyer", "Murphy", "Nguyen", "Novak", "Okafor", "Patel",
    "Rossi", "Santos", "Sato", "Smith", "Tanaka", "Wang", "Wilson", "Yilmaz", "Zhang",
];
const STREET_KINDS: [&str; 6] = ["Street", "Road", "Avenue", "Lane", "Square", "Way"];
#[rustfmt::skip]
const CITIES: [&str; 24] = [
    "Amsterdam", "Austin", "Beijing", "Berlin", "Boston", "Chengdu", "Chicago", "Denver", "Dublin", "Hamburg",
    "Hangzhou", "Leeds", "Lisbon", "London", "Lyon", "Madrid", "Milan", "Paris", "Seattle", "Shanghai", "Shenzhen",
    "Vienna", "Warsaw", "Wuhan",
];
#[rustfmt::skip]
const NOTE_WORDS: [&str; 32] = [
    "after", "at", "back", "before", "bell", "call", "deliver", "desk", "drive", "evening", "floor", "fragile", "front",
    "garage", "gate", "gift", "invoice", "leave", "locker", "morning", "neighbor", "noon", "not", "office", "parcel",
    "please", "ring", "second", "the", "weekend", "with", "wrap",
];

/// The contents of message bodies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Body {
    /// Random bytes, which cannot be compressed.
    Random,
    /// An order in JSON; requires a size of at least 330.
    Json,
}

impl Body {
    /// Returns the name on the command line and in reports.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Random => "random",
            Self::Json => "json",
        }
    }

    /// Fails if no body of this kind has `size` bytes.
    pub(crate) fn check_size(self, size: usize) -> anyhow::Result<()> {
        anyhow::ensure!(
            self == Self::Random || size >= ORDER_BYTES_MIN,
            "--body json requires a --size of at least {ORDER_BYTES_MIN}"
        );
        Ok(())
    }

    /// Overwrites all of `out` with a new body.
    ///
    /// # Panics
    ///
    /// If `out` is too short for an order.
    pub fn fill(self, out: &mut [u8]) {
        match self {
            Self::Random => rand::rng().fill_bytes(out),
            Self::Json => write_order(out, &mut rand::rng()).expect("the size was checked"),
        }
    }
}

fn pick(words: &[&'static str], rng: &mut impl RngExt) -> &'static str {
    words[rng.random_range(0..words.len())]
}

/// Writes an order with as many items as fit. Its note takes the remaining bytes.
fn write_order(mut out: &mut [u8], rng: &mut impl RngExt) -> io::Result<()> {
    let [a, b, c] = rng.random::<[u16; 3]>();
    write!(
        out,
        r#"{{"orderId":"{:08x}-{a:04x}-{b:04x}-{c:04x}-{:012x}","createdAt":{},"status":"{}","#,
        rng.next_u32(),
        rng.next_u64() >> 16,
        now_ms().saturating_sub(rng.random_range(0..ORDER_AGE_MS_MAX)),
        pick(&STATUSES, rng),
    )?;
    write!(
        out,
        r#""customer":{{"id":{},"name":"{} {}"}},"address":{{"street":"{} {} {}","city":"{}","zip":"{:05}"}},"items":["#,
        rng.random_range(1..10_000_000),
        pick(&GIVEN_NAMES, rng),
        pick(&FAMILY_NAMES, rng),
        rng.random_range(1..400),
        pick(&FAMILY_NAMES, rng),
        pick(&STREET_KINDS, rng),
        pick(&CITIES, rng),
        rng.random_range(1_000..100_000),
    )?;
    let mut total = 0;
    loop {
        let (quantity, cents): (u64, u64) = (rng.random_range(1..5), rng.random_range(100..20_000));
        total += quantity * cents;
        write!(
            out,
            r#"{{"sku":"SKU-{:06}","quantity":{quantity},"price":{}.{:02}}}"#,
            rng.random_range(0..1_000_000),
            cents / 100,
            cents % 100
        )?;
        if out.len() < ITEM_AND_END_BYTES_MAX {
            break;
        }
        out.write_all(b",")?;
    }
    write!(
        out,
        r#"],"total":{}.{:02},"currency":"{}","note":""#,
        total / 100,
        total % 100,
        pick(&CURRENCIES, rng)
    )?;
    let (mut note, end) = out.split_last_chunk_mut().ok_or(io::ErrorKind::WriteZero)?;
    *end = *b"\"}";
    // A write to a slice stops at its end, which cuts the last word short.
    while note.write(pick(&NOTE_WORDS, rng).as_bytes())? + note.write(b" ")? > 0 {}
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value;

    use super::*;

    fn filled(body: Body, size: usize) -> Vec<u8> {
        let mut bytes = vec![0; size];
        body.fill(&mut bytes);
        bytes
    }

    #[test]
    fn random_bodies_have_no_repeated_eight_byte_sequence() {
        let bytes: Vec<u8> = (0..200).flat_map(|_| filled(Body::Random, 125)).collect();
        assert_eq!(bytes.windows(8).collect::<BTreeSet<_>>().len(), bytes.len() - 7);
    }

    #[test]
    fn json_bodies_of_any_size_are_valid_and_unique() {
        let sizes = [ORDER_BYTES_MIN; 1_000].into_iter().chain(ORDER_BYTES_MIN..1_000);
        let mut ids = BTreeSet::new();
        for size in sizes.chain([4 << 20]) {
            let order: Value = serde_json::from_slice(&filled(Body::Json, size)).unwrap();
            assert!(ids.insert(order["orderId"].to_string()));
            assert!(order["note"].as_str().unwrap().len() < ITEM_AND_END_BYTES_MAX);
        }
    }

    #[test]
    fn only_json_bodies_have_a_minimum_size() {
        assert!(Body::Random.check_size(0).is_ok() && Body::Json.check_size(ORDER_BYTES_MIN).is_ok());
        assert!(Body::Json.check_size(ORDER_BYTES_MIN - 1).is_err());
    }
}
