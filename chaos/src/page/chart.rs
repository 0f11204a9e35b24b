//! Draws the longest wait over time as SVG, with the steps behind it.

use std::fmt::Write as _;

use crate::answers::Answers;
use crate::steps::Done;

/// Size of the drawing, in its own units.
const WIDTH: f64 = 1_000.0;
const HEIGHT: f64 = 200.0;
/// Width of the margin on the left, which holds the labels of the axis.
const MARGIN: f64 = 50.0;
/// Exponents of the lowest and the highest wait, in milliseconds: 1 ms to 100 s.
const DECADES: f64 = 5.0;

/// Returns the drawing; nothing if there were no answers.
pub fn draw(answers: &Answers, steps: &[Done]) -> String {
    if answers.curve.is_empty() {
        return String::new();
    }
    let length_ms = answers.section_ms as f64 * answers.curve.len() as f64;
    let x = |at_ms: i64| ((at_ms - answers.from_ms) as f64 / length_ms).clamp(0.0, 1.0) * WIDTH;
    let mut marks = String::new();
    for step in steps {
        let (from, until) = (x(step.from_ms), x(step.until_ms));
        rectangle(&mut marks, "step", [from, 0.0, (until - from).max(1.0), HEIGHT]);
    }
    for decade in 1..DECADES as i32 {
        let y = y(10_f64.powi(decade));
        let label = ["10 ms", "100 ms", "1 s", "10 s"][decade as usize - 1];
        add(
            &mut marks,
            format_args!("<path d=\"M0 {y:.1}H{WIDTH}\"/><text x=\"-4\" y=\"{:.1}\">{label}</text>\n", y + 3.0),
        );
    }
    let width = WIDTH / answers.curve.len() as f64;
    for (index, section) in answers.curve.iter().enumerate().filter(|(_, section)| section.worst_ms > 0.0) {
        let top = y(section.worst_ms);
        let class = if section.failed > 0 { "failed" } else { "wait" };
        rectangle(&mut marks, class, [index as f64 * width, top, width * 0.8, HEIGHT - top]);
    }
    let (seconds, whole) = (length_ms / 1_000.0, MARGIN + WIDTH);
    format!(
        "<h2>Longest wait for an answer</h2>\n<svg viewBox=\"-{MARGIN} 0 {whole} {HEIGHT}\">\n{marks}</svg>\n\
         <p>{seconds:.0} s from left to right. Steps are shaded with their recovery. Red: requests failed.</p>\n"
    )
}

/// Returns the height of a wait on a logarithmic scale, from the top.
fn y(wait_ms: f64) -> f64 {
    HEIGHT * (1.0 - (wait_ms.log10() / DECADES).clamp(0.01, 1.0))
}

fn rectangle(marks: &mut String, class: &str, [x, y, width, height]: [f64; 4]) {
    let place = format!("x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{height:.1}\"");
    add(marks, format_args!("<rect class=\"{class}\" {place}/>\n"));
}

fn add(text: &mut String, more: std::fmt::Arguments<'_>) {
    text.write_fmt(more).expect("writing into memory cannot fail");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_longer_wait_is_drawn_higher_and_stays_inside() {
        assert!(y(1_000.0) < y(10.0));
        assert_eq!((y(1e9), y(0.001) < HEIGHT), (0.0, true));
        assert_eq!(draw(&Answers::default(), &[]), "");
    }
}
