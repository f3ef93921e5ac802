//! Draws the results as bars in SVG: one block per workload with random bodies, with the rate beside the CPU time.

use super::page::rounded;
use super::{RANDOM, System, WORKLOADS};

const WIDTH: usize = 900;
const LINE: usize = 20;
/// The length of the longest bar in each column of a block. Workloads differ too much to share a scale.
const BAR_MAX: f64 = 230.0;
/// The left edge and the title of each column.
const COLUMNS: [(usize, &str); 2] = [
    (290, "Messages per second (longer is better)"),
    (600, "CPU µs per message (shorter is better)"),
];

fn label(x: usize, y: usize, weight: &str, text: &str) -> String {
    format!("<text x=\"{x}\" y=\"{y}\" font-weight=\"{weight}\">{text}</text>\n")
}

/// Returns the chart, with the first system highlighted.
pub(super) fn svg(systems: &[System]) -> String {
    let systems: Vec<&System> = systems.iter().filter(|system| system.ran(RANDOM)).collect();
    let (mut body, mut y) = (String::new(), LINE);
    for (x, title) in COLUMNS {
        body += &label(x, y, "bold", title);
    }
    for (index, load) in WORKLOADS[RANDOM].iter().enumerate() {
        y += LINE * 3 / 2;
        body += &label(10, y, "bold", load.name);
        let values = |system: &System| [system.rate(index), system.cpu_us(index)];
        for (number, system) in systems.iter().enumerate() {
            y += LINE;
            let name = format!("{} ({})", system.name.replace('`', ""), system.durability);
            body += &label(10, y, "normal", &name);
            let color = if number == 0 { "#1f6feb" } else { "#9aa4b0" };
            for (column, (x, _)) in COLUMNS.into_iter().enumerate() {
                let longest = systems.iter().map(|other| values(other)[column]).fold(0.0, f64::max);
                let value = values(system)[column];
                let (length, top) = ((value / longest * BAR_MAX).round() as usize, y - 12);
                body += &format!("<rect x=\"{x}\" y=\"{top}\" width=\"{length}\" height=\"14\" fill=\"{color}\"/>\n");
                body += &label(x + length + 6, y, "normal", &rounded(value));
            }
        }
    }
    let height = y + LINE;
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" font-family=\"sans-serif\" \
         font-size=\"13\">\n<rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n{body}</svg>\n"
    )
}

#[cfg(test)]
mod tests {
    use super::super::sample_systems;
    use super::*;

    #[test]
    fn bars_are_proportional_within_their_block() {
        let chart = svg(&sample_systems());
        // In each column of each block, one value is half of the other.
        assert_eq!(chart.matches("width=\"230\"").count(), 8, "{chart}");
        assert_eq!(chart.matches("width=\"115\"").count(), 8, "{chart}");
        assert!(chart.contains(">Peer, a=b (page cache)<"), "{chart}");
    }
}
