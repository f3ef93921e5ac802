//! Tests the evaluation of SQL92 expressions and the rejection of invalid ones.

use proptest::prelude::*;

use super::SqlFilter;
use crate::limits::{FILTER_BYTES_MAX, FILTER_DEPTH_MAX, FILTER_TERMS_MAX};
use crate::properties;

fn truth(expression: &str, message: &[(&str, &str)]) -> Option<bool> {
    let filter = SqlFilter::parse(expression).unwrap_or_else(|error| panic!("{expression}: {error}"));
    let encoded = properties::encode(message.iter().copied());
    let truth = filter.truth(&encoded);
    assert_eq!(filter.matches(&encoded), truth == Some(true));
    truth
}

fn error(expression: &str) -> String {
    match SqlFilter::parse(expression) {
        Ok(_) => panic!("{expression} compiles"),
        Err(error) => error.to_string(),
    }
}

const YES: Option<bool> = Some(true);
const NO: Option<bool> = Some(false);

#[test]
fn numbers_are_compared_as_numbers() {
    for (expression, value, expected) in [
        ("a > 5", "10", YES),
        ("a > 5", "5", NO),
        ("a >= 5", "5", YES),
        ("a < 5", "-7", YES),
        ("a <= -7", "-7", YES),
        ("a > - 8", "-7", YES),
        ("a = +5", "5", YES),
        ("a = 5", "05", YES),
        ("a = 5L", "5", YES),
        ("a <> 5", "6", YES),
        ("a > 3.14", "3.1415", YES),
        ("a > 3.1E10", "3.1415e10", YES),
        ("a > .5", "0.6", YES),
        ("a > 5.", "5.5", YES),
        ("a = 5", "5.0", YES),
        ("a = 9223372036854775807", "9223372036854775806", NO),
        ("a > 5", "ten", None),
        ("a > 5", "infinity", None),
        ("a = 5", "NaN", None),
        ("a > 5", " 6", None),
    ] {
        assert_eq!(truth(expression, &[("a", value)]), expected, "{expression} of {value}");
    }
    assert_eq!(truth("a > b", &[("a", "20"), ("b", "3")]), YES);
    assert_eq!(truth("a > b", &[("a", "x"), ("b", "3")]), None);
}

#[test]
fn string_and_boolean_operators_evaluate_correctly() {
    let message = [("TAGS", "''tag''"), ("city", "Köln"), ("n", "3.0"), ("flag", "TRUE")];
    for (expression, expected) in [
        ("TAGS IS NOT NULL AND TAGS = '''''tag'''''", YES),
        ("city = 'Köln'", YES),
        ("city = 'köln'", NO),
        ("City = 'Köln'", None),
        ("n = '3'", NO),
        ("n = 3", YES),
        ("city <> 'Ulm'", YES),
        ("'Ulm' <> city", YES),
        ("flag = TRUE", YES),
        ("flag = false", NO),
        ("TRUE = flag", YES),
        ("city = TRUE", NO),
        ("city IN ('Ulm', 'Köln', 'Ulm')", YES),
        ("city NOT IN ('Ulm', 'Köln')", NO),
        ("city in ('Bonn')", NO),
        ("city CONTAINS 'öl'", YES),
        ("city NOT CONTAINS 'öl'", NO),
        ("city STARTSWITH 'K'", YES),
        ("city NOT startswith 'n'", YES),
        ("city EndsWith 'n'", YES),
        ("city NOT ENDSWITH 'n'", NO),
        // Neither has a truth in the official server.
        ("city CONTAINS ''", NO),
        ("city NOT CONTAINS ''", NO),
        ("3 CONTAINS '3'", NO),
        ("3 NOT CONTAINS '4'", NO),
        ("missing NOT CONTAINS '4'", NO),
        ("city", NO),
        ("NOT city", YES),
        ("missing", None),
    ] {
        assert_eq!(truth(expression, &message), expected, "{expression}");
    }
}

#[test]
fn between_includes_both_bounds() {
    for (value, inside) in [("1", NO), ("2", YES), ("6", YES), ("10", YES), ("11", NO)] {
        let message = [("a", value), ("low", "2"), ("high", "10")];
        assert_eq!(truth("a BETWEEN 2 AND 10", &message), inside, "{value}");
        assert_eq!(
            truth("a NOT BETWEEN 2 AND 10", &message),
            inside.map(|inside| !inside),
            "{value}"
        );
        assert_eq!(truth("a between low and high and TRUE", &message), inside, "{value}");
    }
    assert_eq!(truth("a BETWEEN -3 AND -1", &[("a", "-2")]), YES);
    assert_eq!(truth("a BETWEEN 1 AND 3", &[]), None);
    assert_eq!(
        truth("a BETWEEN 1 AND b", &[("a", "0")]),
        NO,
        "too small, whatever b is"
    );
}

#[test]
fn absent_properties_are_neither_true_nor_false() {
    for expression in [
        "a = 1",
        "a <> 1",
        "a = 'x'",
        "'x' = a",
        "a > 1",
        "NOT (a > 1)",
        "a = b",
        "a IN ('x')",
        "a NOT IN ('x')",
        "NOT a",
        "- a > 1",
        "NULL",
    ] {
        assert_eq!(truth(expression, &[]), None, "{expression}");
    }
    assert_eq!(truth("a IS NULL", &[]), YES);
    assert_eq!(truth("a IS NOT NULL", &[]), NO);
    assert_eq!(truth("a IS NULL", &[("a", "")]), YES, "an empty property is none");
    assert_eq!(truth("a IS NULL OR a = 'hello'", &[("a", "abc")]), NO);
    assert_eq!(truth("a IS NOT NULL", &[("a", "1"), ("a", "2")]), YES);
    assert_eq!(truth("(a > 1) IS NULL", &[]), YES);
}

/// By each truth of two conditions.
#[test]
fn not_and_or_follow_three_valued_logic() {
    let name = |truth| match truth {
        Some(true) => "TRUE",
        Some(false) => "FALSE",
        None => "NULL",
    };
    for left in [YES, NO, None] {
        let l = name(left);
        assert_eq!(truth(&format!("NOT {l}"), &[]), left.map(|truth| !truth));
        for right in [YES, NO, None] {
            let r = name(right);
            let all = match (left, right) {
                (Some(false), _) | (_, Some(false)) => NO,
                (Some(true), Some(true)) => YES,
                _ => None,
            };
            let any = match (left, right) {
                (Some(true), _) | (_, Some(true)) => YES,
                (Some(false), Some(false)) => NO,
                _ => None,
            };
            assert_eq!(truth(&format!("{l} AND {r}"), &[]), all, "{l} AND {r}");
            assert_eq!(truth(&format!("{l} OR {r}"), &[]), any, "{l} OR {r}");
            let not_all = all.map(|truth| !truth);
            assert_eq!(truth(&format!("NOT ({l} AND {r})"), &[]), not_all);
        }
    }
}

#[test]
fn parser_handles_precedence_whitespace_and_comments() {
    let message = [("a", "3"), ("b", "5"), ("c", "6"), ("d", "1"), ("_x$1", "y")];
    for (expression, expected) in [
        ("a=3 and b<>4 And c>5 AND d<=4", YES),
        ("a=4 or b<>5 Or c>7 OR d<=4", YES),
        ("TRUE OR FALSE AND FALSE", YES),
        ("(TRUE OR FALSE) AND FALSE", NO),
        ("NOT a = 3", NO),
        ("NOT (a = 3) OR TRUE", YES),
        ("a = 3 -- and b = 0\n and b = 5", YES),
        ("a = 3 -- to the end", YES),
        ("/* first */ a /**/ = /* * / ** */ 3", YES),
        (" \t\r\n\u{c}a\n=\n3", YES),
        ("_x$1 = 'y'", YES),
        ("((((a = 3))))", YES),
        ("(a = 3) = TRUE", YES),
        ("(a = 4) = FALSE", YES),
    ] {
        assert_eq!(truth(expression, &message), expected, "{expression}");
    }
    // NOT binds what follows it at once: a property, which is no condition that is true.
    assert_eq!(truth("NOT a = TRUE", &message), YES);
}

#[test]
fn invalid_expression_is_rejected_with_error_position() {
    let start = "invalid SQL92 expression: ";
    for (expression, expected) in [
        ("", "unexpected end of input, at character 1"),
        ("a", ""),
        ("a >", "unexpected end of input, at character 4"),
        ("a > 'x'", "only numbers and properties can be ordered, at character 5"),
        ("'x' < a", "only numbers and properties can be ordered, at character 1"),
        ("a > TRUE", "only numbers and properties can be ordered, at character 5"),
        (
            "(a = 1) > 2",
            "only numbers and properties can be ordered, at character 1",
        ),
        (
            "-(a BETWEEN 1 AND 2) BETWEEN 1 AND 2",
            "only numbers and properties can have a sign, at character 2",
        ),
        (
            "+(a = 1) IS NULL",
            "only numbers and properties can have a sign, at character 2",
        ),
        (
            "a = - 'x'",
            "only numbers and properties can have a sign, at character 7",
        ),
        (
            "- NULL IS NULL",
            "only numbers and properties can have a sign, at character 3",
        ),
        ("a = NULL", "cannot compare with NULL; use IS NULL, at character 5"),
        (
            "TRUE = 1",
            "cannot compare TRUE or FALSE with a string or number, at character 8",
        ),
        (
            "a BETWEEN 10 AND 2",
            "BETWEEN requires the lower bound first, at character 11",
        ),
        ("a BETWEEN 1 OR 2", "expected `AND`, found `OR`, at character 13"),
        ("a IN ()", "expected a quoted string, found `)`, at character 7"),
        ("a IN ('x',)", "expected `)`, found `,`, at character 10"),
        ("a IN (1)", "expected a quoted string, found `1`, at character 7"),
        ("1 IN ('x')", "the left side of IN must be a property, at character 1"),
        ("a CONTAINS b", "expected a quoted string, found `b`, at character 12"),
        ("a IS 3", "expected `NULL`, found `3`, at character 6"),
        ("1", "expected a condition, found a value, at character 1"),
        ("a = 1 AND 'x'", "expected a condition, found a value, at character 11"),
        ("(a = 1", "expected `)`, found end of input, at character 7"),
        ("a = 1)", "unexpected `)`, at character 6"),
        ("a = 1 b", "unexpected `b`, at character 7"),
        ("a LIKE 'x%'", "unexpected `LIKE`, at character 3"),
        ("a = 'x", "unterminated string, at character 5"),
        ("a != 1", "unexpected `!`, at character 3"),
        (
            "a = 99999999999999999999",
            "invalid or out-of-range number, at character 5",
        ),
        ("a = 1e999", "invalid or out-of-range number, at character 5"),
        ("a = 1 /* b", "unterminated comment or stray `/`, at character 7"),
        ("a = \u{1F600}", "unexpected `\u{1F600}`, at character 5"),
    ] {
        if expected.is_empty() {
            assert!(SqlFilter::parse(expression).is_ok(), "{expression}");
        } else {
            assert_eq!(error(expression), format!("{start}{expected}"), "{expression}");
        }
    }
}

#[test]
fn long_and_deep_expressions_are_refused() {
    let long = format!("a = '{}'", "x".repeat(FILTER_BYTES_MAX));
    assert!(error(&long).contains("bytes, at most"));
    let fits = format!("a IN ('{}')", "x".repeat(FILTER_BYTES_MAX - 9));
    assert!(SqlFilter::parse(&fits).is_ok());

    let nested = |depth| format!("{}a = 1{}", "(".repeat(depth), ")".repeat(depth));
    assert!(SqlFilter::parse(&nested(FILTER_DEPTH_MAX - 1)).is_ok());
    assert!(error(&nested(FILTER_DEPTH_MAX)).contains("nested deeper"));
    for deep in ["(", "NOT ", "- ", "+"] {
        assert!(error(&deep.repeat(4_000)).contains("nested deeper"), "{deep}");
    }
    let chain = |terms: usize, link: &str| format!("a = 1{}", link.repeat(terms));
    for link in [" OR a = 1", " AND a", " IS NULL", " = b", " CONTAINS 'x'"] {
        assert!(SqlFilter::parse(&chain(FILTER_TERMS_MAX / 5, link)).is_ok(), "{link}");
        assert!(
            error(&chain(FILTER_TERMS_MAX + 1, link)).contains("operators and operands"),
            "{link}"
        );
    }
    // The longest chains are evaluated as well.
    assert_eq!(truth(&chain(FILTER_TERMS_MAX / 2 - 2, " IS NULL"), &[]), NO);
}

/// A quarter of what a thread of the runtime has.
const SMALL_STACK_BYTES: usize = 512 * 1024;

fn on_a_small_stack(test: fn()) {
    let thread = std::thread::Builder::new().stack_size(SMALL_STACK_BYTES).spawn(test);
    thread.expect("starts").join().expect("passes");
}

/// Were an operand copied, each depth would double what is made of it.
#[test]
fn nested_between_does_not_expand_with_depth() {
    on_a_small_stack(|| {
        for depth in 1..FILTER_DEPTH_MAX / 2 {
            let nested = format!(
                "{}a BETWEEN 1 AND 2{}",
                "-(".repeat(depth),
                ") BETWEEN 1 AND 2".repeat(depth)
            );
            assert!(error(&nested).contains("have a sign"), "{depth}");
            let denied = format!("{}a BETWEEN 1 AND 3{}", "NOT (".repeat(depth), ")".repeat(depth));
            assert_eq!(truth(&denied, &[("a", "2")]), Some(depth.is_multiple_of(2)), "{depth}");
            assert_eq!(truth(&denied, &[]), None, "{depth}");
        }
        let signs = "- ".repeat(FILTER_DEPTH_MAX - 1);
        let signed = format!("{signs}a BETWEEN {signs}1 AND {signs}b");
        assert_eq!(truth(&signed, &[("a", "1"), ("b", "1")]), None, "a text has no sign");
        let number = format!("a BETWEEN {signs}3 AND {signs}1");
        assert_eq!(truth(&number, &[("a", "-2")]), YES);
    });
}

#[test]
fn deep_and_long_expressions_need_little_stack() {
    on_a_small_stack(|| {
        let depth = FILTER_DEPTH_MAX - 1;
        let deep = format!("{}a = 1{}", "b OR b AND b = (".repeat(depth), ")".repeat(depth));
        assert_eq!(truth(&deep, &[]), None);
        assert_eq!(truth(&deep, &[("b", "x")]), NO);

        let terms = FILTER_TERMS_MAX - 3;
        for (link, links, expected) in [
            (" IS NULL", terms, NO),
            (" IS NOT NULL", terms, YES),
            // What is compared with `a` is whether 1 has an x, and so on.
            (" CONTAINS 'x'", terms, None),
            (" = b", terms / 2, None),
            (" <> b", terms / 2, None),
        ] {
            let chain = format!("a = 1{}", link.repeat(links));
            assert_eq!(truth(&chain, &[]), expected, "{link}");
            assert!(
                error(&format!("{chain}{link}{link}")).contains("operators and operands"),
                "{link}"
            );
        }
        let between = " AND a BETWEEN 1 AND 3".repeat(FILTER_TERMS_MAX / 5 - 1);
        let chain = format!("a BETWEEN 1 AND 3{between}");
        assert_eq!(truth(&chain, &[("a", "3")]), YES);
        assert_eq!(truth(&chain, &[("a", "4")]), NO);
    });
}

fn word() -> impl Strategy<Value = String> {
    let keyword = prop::sample::select(vec![
        "NOT",
        "AND",
        "OR",
        "BETWEEN",
        "IN",
        "IS",
        "NULL",
        "TRUE",
        "FALSE",
        "CONTAINS",
        "STARTSWITH",
        "ENDSWITH",
        "(",
        ")",
        ",",
        "+",
        "-",
        "=",
        "<>",
        "<",
        "<=",
        ">",
        ">=",
        "a",
        "b",
        "1",
        "2.5",
        "'x'",
        "''",
        "'it''s'",
        "/*",
        "*/",
        "--",
        "'",
    ]);
    prop_oneof![8 => keyword.prop_map(str::to_owned), 1 => any::<String>()]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn arbitrary_text_does_not_panic(text in any::<String>(), message in any::<String>()) {
        if let Ok(filter) = SqlFilter::parse(&text) {
            let _ = filter.truth(&message);
        }
    }

    #[test]
    fn random_tokens_compile_and_negate_or_fail_with_a_valid_position(words in prop::collection::vec(word(), 0..24), value in "[0-9.x]{0,4}") {
        let text = words.join(" ");
        match SqlFilter::parse(&text) {
            Ok(filter) => {
                let message = properties::encode([("a", value.as_str()), ("b", "2")]);
                let _ = filter.truth(&message);
                // In brackets it says the same, and denied the opposite.
                let denied = SqlFilter::parse(&format!("NOT ({text}\n)"));
                if let Ok(denied) = denied {
                    prop_assert_eq!(denied.truth(&message), filter.truth(&message).map(|truth| !truth));
                }
            }
            Err(error) => prop_assert!(error.at <= text.len()),
        }
    }
}
