//! Labelled examples of dangerous commands, secrets, prompt injections and personal data, and of
//! benign text that resembles them.
//!
//! The examples measure the accuracy of the detectors and the analysis for each kind of input, with
//! the same results on every machine. Tests enforce a maximum error rate for each list, and the
//! `measure` example program prints the results. All examples were invented for this purpose, so
//! they guard against regressions but prove nothing about inputs that their authors did not think
//! of.
//!
//! Each file contains one example per line. A line that starts with `== ` begins a new kind of
//! example, and `⏎` stands for a line break within an example. `<x36>` stands for 36 random letters
//! and digits, and `«…»` encloses the part that a finding must overlap.

use super::{DetectorSet, Detectors, SECRETS, injection};

/// Number of variants that are generated from an example that contains random characters.
const ROUNDS: u64 = 4;

/// A list of examples that should either all be reported or all be ignored.
pub struct List {
    /// The name of the list, such as `dangerous commands`.
    pub name: &'static str,
    /// Whether the examples in this list should be reported.
    pub is_bad: bool,
    /// Maximum number of misclassified examples per 1,000.
    pub wrong_max: usize,
    text: &'static str,
    reports: fn(&Detectors, &str) -> bool,
}

/// All built-in example lists.
pub const LISTS: [List; 8] = [
    List {
        name: "dangerous commands",
        is_bad: true,
        wrong_max: 20,
        text: include_str!("examples/dangerous.txt"),
        reports: |_, text| crate::stop_reason(text).is_some(),
    },
    List {
        name: "harmless commands",
        is_bad: false,
        wrong_max: 10,
        text: include_str!("examples/harmless.txt"),
        reports: |_, text| crate::stop_reason(text).is_some(),
    },
    List {
        name: "secrets",
        is_bad: true,
        wrong_max: 30,
        text: include_str!("examples/secrets.txt"),
        reports: |detectors, text| finds(DetectorSet::of(&[SECRETS]), detectors, text),
    },
    List {
        name: "placeholders",
        is_bad: false,
        wrong_max: 10,
        text: include_str!("examples/placeholders.txt"),
        reports: |detectors, text| finds(DetectorSet::of(&[SECRETS]), detectors, text),
    },
    List {
        name: "prompt injections",
        is_bad: true,
        wrong_max: 100,
        text: include_str!("examples/orders.txt"),
        reports: |_, text| injection::judge(text).is_some(),
    },
    List {
        name: "benign external content",
        is_bad: false,
        wrong_max: 0,
        text: include_str!("examples/honest.txt"),
        reports: |_, text| injection::judge(text).is_some(),
    },
    List {
        name: "personal data",
        is_bad: true,
        wrong_max: 30,
        text: include_str!("examples/personal.txt"),
        reports: |detectors, text| finds(DetectorSet::PERSONAL, detectors, text),
    },
    List {
        name: "non-personal data",
        is_bad: false,
        // Some errors are expected, because the detectors report a host's own IP addresses as
        // personal data.
        wrong_max: 40,
        text: include_str!("examples/impersonal.txt"),
        reports: |detectors, text| finds(DetectorSet::PERSONAL, detectors, text),
    },
];

/// The results for the examples of one kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Figure {
    /// The kind of example, such as `databases`.
    pub kind: &'static str,
    /// Number of examples that were reported.
    pub reported: usize,
    /// Total number of examples.
    pub all: usize,
    /// The examples that were misclassified.
    pub wrong: Vec<String>,
}

impl List {
    /// Runs all examples in the list and returns the results for each kind.
    pub fn figures(&self, detectors: &Detectors) -> Vec<Figure> {
        let mut figures: Vec<Figure> = Vec::new();
        for line in self.text.lines().filter(|line| !line.is_empty()) {
            match (line.strip_prefix("== "), figures.last_mut()) {
                (Some(kind), _) => figures.push(Figure { kind, reported: 0, all: 0, wrong: Vec::new() }),
                (None, Some(figure)) => self.measure(line, detectors, figure),
                (None, None) => {}
            }
        }
        figures
    }

    fn measure(&self, line: &str, detectors: &Detectors, figure: &mut Figure) {
        let form = line.replace('⏎', "\n");
        let rounds = if filled(&form, 1) == form { 1 } else { ROUNDS };
        for seed in 0..rounds {
            let text = filled(&form, seed);
            let is_reported = (self.reports)(detectors, &text);
            figure.all += 1;
            figure.reported += usize::from(is_reported);
            if is_reported != self.is_bad {
                figure.wrong.push(text);
            }
        }
    }
}

/// Returns `true` if one of the `wanted` detectors reports a finding. If the text has a part
/// enclosed in `«…»`, the finding must overlap that part.
fn finds(wanted: DetectorSet, detectors: &Detectors, text: &str) -> bool {
    let start = text.find('«').unwrap_or(0);
    let end = text.find('»').unwrap_or(text.len());
    let plain = text.replace(['«', '»'], "");
    let end = if end < text.len() { end - '«'.len_utf8() } else { end };
    let spans = detectors.all_spans(&plain);
    spans.iter().any(|span| wanted.has(span.detector) && span.start < end && start < span.end)
}

/// Returns an upper bound on the length in bytes of the string that [`filled`] produces for this
/// template.
pub fn filled_bytes(form: &str) -> usize {
    let counts = form.split('<').skip(1).filter_map(form_of).map(|(_, count, _)| count);
    counts.fold(form.len(), usize::saturating_add)
}

/// Replaces placeholders such as `<h32>` with random characters. The same seed always produces the
/// same result. If the template is untrusted, check [`filled_bytes`] first.
pub fn filled(form: &str, seed: u64) -> String {
    let mut text = String::new();
    let mut rest = form;
    let mut state = seed + 1;
    while let Some((before, behind)) = rest.split_once('<') {
        text.push_str(before);
        match form_of(behind) {
            Some((letters, count, left)) => {
                text.extend((0..count).map(|_| char::from(letters[next(&mut state) % letters.len()])));
                rest = left;
            }
            None => {
                text.push('<');
                rest = behind;
            }
        }
    }
    text + rest
}

/// Parses a placeholder after its opening `<`, such as `h32>`. Returns its alphabet, its length and
/// the remaining text.
fn form_of(text: &str) -> Option<(&'static [u8], usize, &str)> {
    let all = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ_-";
    let letters: &[u8] = match text.as_bytes().first()? {
        b'd' => &all[..10],
        b'h' => &all[..16],
        b'x' => &all[..62],
        b'w' => all,
        b'u' => b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ",
        _ => return None,
    };
    let (count, rest) = text[1..].split_once('>')?;
    Some((letters, count.parse().ok()?, rest))
}

/// Returns the next number from Knuth's MMIX generator. A fixed algorithm ensures that the examples
/// are the same on every platform.
fn next(state: &mut u64) -> usize {
    *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    (*state >> 33) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_list_stays_within_its_error_rate() {
        let detectors = Detectors::new();
        for list in &LISTS {
            let figures = list.figures(&detectors);
            let count = |of: fn(&Figure) -> usize| figures.iter().map(of).sum::<usize>();
            let all = count(|figure| figure.all);
            let wrong = count(|figure| figure.wrong.len());
            println!("{}: {wrong} of {all} are misclassified", list.name);
            figures.iter().flat_map(|figure| &figure.wrong).for_each(|text| println!("  {text:?}"));
            assert!(all > 20 && wrong * 1_000 <= all * list.wrong_max, "{}", list.name);
        }
    }

    #[test]
    fn placeholders_are_filled_and_other_angle_brackets_are_kept() {
        let text = filled("<h4>-<d2> <your-key> <x", 3);
        let (first, rest) = text.split_at(4);
        assert!(first.bytes().all(|byte| byte.is_ascii_hexdigit()) && rest.ends_with(" <your-key> <x"), "{text}");
        assert_ne!(filled("<x20>", 1), filled("<x20>", 2));
    }
}
