//! Renders the segments of a queue as an SVG bar.

use std::ops::Range;

use flotilla_api::http::{Queue, QueueSegment};
use flotilla_http::topics::gaps_of;
use maud::{Html, html};

use super::humanize::count;
use super::links;
use super::text::plain;

/// Maximum number of segments drawn. The oldest are omitted.
const SEGMENTS_MAX: usize = 8;
/// Minimum width of a segment in percent of the bar, which fits its label.
const WIDTH_MIN: f64 = 11.0;
/// Number of Raft group colours in the stylesheet.
const COLOURS: usize = 6;

/// A segment and its position in the bar, in percent.
struct Part<'a> {
    segment: &'a QueueSegment,
    left: f64,
    width: f64,
}

/// Renders the bar with a text alternative, and links to the Raft groups of the earlier segments.
pub fn draw(queue: &Queue) -> Html {
    let parts = layout(queue);
    let omitted = queue.segments.len() - parts.len();
    let descriptions: Vec<String> = parts.iter().map(|part| describe(queue, part.segment)).collect();
    html! {
        svg width="100%" height="24" role="img" aria-label=(descriptions.join("; ")) {
            @for (part, description) in parts.iter().zip(&descriptions) {
                // A nested `svg` clips its label.
                svg class=(classes(part.segment)) x=(format!("{:.1}%", part.left)) width=(format!("{:.1}%", part.width)) {
                    title { (description) }
                    rect width="100%" height="100%" rx="4" {}
                    text x="50%" y="16" { (plain(&part.segment.group)) }
                }
            }
        }
        @if parts.len() > 1 {
            small {
                "Earlier:"
                @for part in parts.iter().take(parts.len() - 1) { " " (links::raft_group(&part.segment.group)) }
                @if omitted > 0 { " and " (count(omitted as u64)) " older" }
            }
        }
    }
}

/// Gives each segment the minimum width, and divides the rest by retained messages.
fn layout(queue: &Queue) -> Vec<Part<'_>> {
    let segments = &queue.segments[queue.segments.len().saturating_sub(SEGMENTS_MAX)..];
    let total: i64 = segments.iter().map(|segment| retained(queue, segment)).sum();
    let spare = 100.0 - WIDTH_MIN * segments.len() as f64;
    let mut parts = Vec::new();
    let mut left = 0.0;
    for segment in segments {
        let share = match total {
            0 => 1.0 / segments.len() as f64,
            _ => retained(queue, segment) as f64 / total as f64,
        };
        let width = WIDTH_MIN + spare * share;
        parts.push(Part { segment, left, width });
        left += width;
    }
    parts
}

/// Returns the number of retained messages in a segment.
fn retained(queue: &Queue, segment: &QueueSegment) -> i64 {
    gaps_of(queue).count(offsets(queue, segment))
}

fn offsets(queue: &Queue, segment: &QueueSegment) -> Range<i64> {
    segment.start_offset.max(queue.min_offset)..segment.end_offset.unwrap_or(queue.max_offset)
}

fn state(segment: &QueueSegment) -> &'static str {
    if segment.end_offset.is_some() { "sealed" } else { "open" }
}

fn describe(queue: &Queue, segment: &QueueSegment) -> String {
    let (gaps, offsets) = (gaps_of(queue), offsets(queue, segment));
    let (first, last) = (gaps.at_or_after(offsets.start), gaps.at_or_before(offsets.end - 1));
    let contents = match retained(queue, segment) {
        0 => "empty".to_owned(),
        _ => format!("offsets {} to {}", count(first), count(last)),
    };
    format!("{}: {}, {contents}", plain(&segment.group), state(segment))
}

/// Returns the CSS classes of a segment. Raft groups with consecutive numbers get different colours.
fn classes(segment: &QueueSegment) -> String {
    let number: usize = segment.group.trim_start_matches('g').parse().unwrap_or_default();
    format!("segment {} colour{}", state(segment), number % COLOURS)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a queue whose segments begin at `starts`, in the Raft groups g1, g2 and so on.
    fn queue(starts: &[i64], min_offset: i64, max_offset: i64) -> Queue {
        let segments = starts.iter().enumerate().map(|(index, start)| QueueSegment {
            generation: index as u64,
            group: format!("g{}", index + 1),
            start_offset: *start,
            end_offset: starts.get(index + 1).copied(),
        });
        Queue {
            min_offset,
            max_offset,
            segments: segments.collect(),
            ..Queue::default()
        }
    }

    fn widths(queue: &Queue) -> Vec<i64> {
        layout(queue).iter().map(|part| part.width.round() as i64).collect()
    }

    #[test]
    fn segments_are_sized_by_retained_messages_with_a_minimum() {
        assert_eq!(widths(&queue(&[0], 0, 0)), [100]);
        assert_eq!(widths(&queue(&[0, 0], 0, 0)), [50, 50]);
        assert_eq!(widths(&queue(&[0, 100], 0, 100)), [89, 11]);
        assert_eq!(widths(&queue(&[0, 100], 90, 110)), [50, 50]);
        assert_eq!(widths(&queue(&[0, 100], 150, 200)), [11, 89]);
    }

    #[test]
    fn the_bar_has_a_text_alternative_and_is_bounded() {
        let drawn = draw(&queue(&[0, 100], 40, 100)).into_string();
        let label = "aria-label=\"g1: sealed, offsets 40 to 99; g2: open, empty\"";
        assert!(
            drawn.contains(label) && drawn.contains("segment sealed colour1"),
            "{drawn}"
        );
        let drawn = draw(&queue(&[0; 20], 0, 5)).into_string();
        assert_eq!(drawn.matches("<rect").count(), SEGMENTS_MAX);
        assert!(drawn.contains("and 12 older"), "{drawn}");
    }
}
