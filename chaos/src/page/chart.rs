//! Draws an SVG chart of the maximum latency over time, with the steps shaded in the background.

use maud::{Markup, html};

use crate::responses::ResponseStats;
use crate::steps::StepResult;

/// Size of the plot area, in SVG user units.
const WIDTH: f64 = 1_000.0;
const HEIGHT: f64 = 200.0;
/// Width of the left margin, which contains the axis labels.
const MARGIN: f64 = 50.0;
/// Number of powers of ten that the latency axis spans: from 1 ms to 100 s.
const DECADES: f64 = 5.0;

/// Returns the chart, or empty markup if there were no responses.
pub fn draw(responses: &ResponseStats, steps: &[StepResult]) -> Markup {
    if responses.intervals.is_empty() {
        return Markup::default();
    }
    let length_ms = responses.interval_ms as f64 * responses.intervals.len() as f64;
    let x = |at_ms: i64| ((at_ms - responses.from_ms) as f64 / length_ms).clamp(0.0, 1.0) * WIDTH;
    let width = WIDTH / responses.intervals.len() as f64;
    let intervals = responses.intervals.iter().enumerate().filter(|(_, interval)| interval.max_ms > 0.0);

    html! {
        h2 { "Maximum latency over time" }
        svg viewBox=(format!("-{MARGIN} 0 {} {HEIGHT}", MARGIN + WIDTH)) {
            @for step in steps {
                @let from = x(step.from_ms);
                (rectangle("step", from, 0.0, (x(step.until_ms) - from).max(1.0)))
            }
            @for (wait_ms, label) in [(10.0, "10 ms"), (100.0, "100 ms"), (1_000.0, "1 s"), (10_000.0, "10 s")] {
                path d=(format!("M0 {:.1}H{WIDTH}", y(wait_ms))) {}
                text x="-4" y=(rounded(y(wait_ms) + 3.0)) { (label) }
            }
            @for (index, interval) in intervals {
                @let class = if interval.failed > 0 { "failed" } else { "wait" };
                (rectangle(class, index as f64 * width, y(interval.max_ms), width * 0.8))
            }
        }
        p {
            (format!("{:.0}", length_ms / 1_000.0))
            " seconds are shown. Shaded areas mark each step and its recovery. Red bars mark failed requests."
        }
    }
}

/// Returns the y coordinate of a latency on the logarithmic axis, measured from the top.
fn y(wait_ms: f64) -> f64 {
    HEIGHT * (1.0 - (wait_ms.log10() / DECADES).clamp(0.01, 1.0))
}

/// Draws a rectangle that extends from `top` to the bottom of the chart.
fn rectangle(class: &str, left: f64, top: f64, width: f64) -> Markup {
    html! {
        rect class=(class) x=(rounded(left)) y=(rounded(top)) width=(rounded(width)) height=(rounded(HEIGHT - top)) {}
    }
}

fn rounded(coordinate: f64) -> String {
    format!("{coordinate:.1}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_higher_latency_is_drawn_higher_and_stays_within_the_chart() {
        assert!(y(1_000.0) < y(10.0));
        assert_eq!((y(1e9), y(0.001) < HEIGHT), (0.0, true));
        assert_eq!(draw(&ResponseStats::default(), &[]).into_string(), "");
    }
}
