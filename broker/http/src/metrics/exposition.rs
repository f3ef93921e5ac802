//! Writes series in the Prometheus text format. The `prometheus` crate allocates every label of every series, which is too
//! slow for the tens of thousands of series by topic and consumer group.

use std::fmt::{Display, Write as _};

use flotilla_connected_clients::totals::{Bounds, Histogram};

/// The definition of a metric.
#[derive(Clone, Copy, Debug)]
pub struct Family {
    pub name: &'static str,
    /// `counter`, `gauge` or `histogram`.
    pub kind: &'static str,
    pub labels: &'static [&'static str],
    pub help: &'static str,
}

impl Family {
    pub(super) const fn gauge(name: &'static str, help: &'static str, labels: &'static [&'static str]) -> Self {
        Self {
            name,
            kind: "gauge",
            labels,
            help,
        }
    }
}

/// Writes the series of one metric.
pub struct Series<'a> {
    out: &'a mut String,
    family: Family,
    /// Encoded labels that every series has.
    common: &'a str,
}

impl<'a> Series<'a> {
    pub fn begin(out: &'a mut String, family: Family, common: &'a str) -> Self {
        let Family { name, kind, help, .. } = family;
        // Writing to a string cannot fail.
        let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}");
        Self { out, family, common }
    }

    /// Writes a counter or gauge. `labels` has a value for each label of the family.
    pub fn put(&mut self, labels: &[&str], value: impl Display) {
        self.out.extend([self.family.name, "{", self.common]);
        put_labels(self.out, self.family, labels);
        self.end_line(&value);
    }

    /// Like [`Self::put`], with the result of [`put_labels`]. Encoding labels is most of the cost of a line.
    pub fn put_encoded(&mut self, labels: &str, value: impl Display) {
        self.line("", labels, &value);
    }

    pub fn put_histogram(&mut self, labels: &[&str], bounds: &Bounds, histogram: &Histogram) {
        let (mut encoded, mut count) = (String::new(), 0);
        put_labels(&mut encoded, self.family, labels);
        let without_bound = encoded.len();
        for (bound, in_bucket) in bounds.iter().map(Some).chain([None]).zip(histogram.buckets) {
            count += in_bucket;
            let _ = match bound {
                // With a decimal point, as RocketMQ writes it: queries select buckets by this text.
                Some(bound) => write!(encoded, "le=\"{bound}.0\","),
                None => write!(encoded, "le=\"+Inf\","),
            };
            self.line("_bucket", &encoded, &count);
            encoded.truncate(without_bound);
        }
        self.line("_count", &encoded, &count);
        self.line("_sum", &encoded, &histogram.sum);
    }

    fn line(&mut self, suffix: &str, labels: &str, value: &dyn Display) {
        self.out.extend([self.family.name, suffix, "{", self.common, labels]);
        self.end_line(value);
    }

    fn end_line(&mut self, value: &dyn Display) {
        // Replaces the last comma, or removes the opening brace if there are no labels.
        if self.out.pop() == Some(',') {
            self.out.push('}');
        }
        let _ = writeln!(self.out, " {value}");
    }
}

/// Appends a value for each label of the family.
pub fn put_labels(out: &mut String, family: Family, values: &[&str]) {
    debug_assert_eq!(values.len(), family.labels.len(), "{}", family.name);
    for (name, value) in family.labels.iter().zip(values) {
        put_label(out, name, value);
    }
}

/// Appends a label and a comma.
pub fn put_label(out: &mut String, name: &str, value: &str) {
    out.extend([name, "=\""]);
    match value.bytes().any(|byte| matches!(byte, b'\\' | b'"' | b'\n')) {
        true => out.push_str(&value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n")),
        false => out.push_str(value),
    }
    out.push_str("\",");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_histogram_is_cumulative_and_its_labels_are_escaped() {
        let family = Family {
            name: "m",
            kind: "histogram",
            labels: &["t"],
            help: "h",
        };
        let (mut out, mut histogram, bounds) = (String::new(), Histogram::default(), [1, 2, 3, 4, 5, 6]);
        [2, 9].into_iter().for_each(|value| histogram.observe(&bounds, value));
        Series::begin(&mut out, family, "c=\"1\",").put_histogram(&["a\"\\\n"], &bounds, &histogram);
        let lines: Vec<&str> = out.lines().collect();
        assert_eq!(lines[..2], ["# HELP m h", "# TYPE m histogram"]);
        assert_eq!(lines[4], r#"m_bucket{c="1",t="a\"\\\n",le="3.0"} 1"#);
        assert_eq!(lines[8], r#"m_bucket{c="1",t="a\"\\\n",le="+Inf"} 2"#);
        assert_eq!(lines[10], r#"m_sum{c="1",t="a\"\\\n"} 11"#);
    }
}
