//! Examples with known answers: commands, secrets, orders and personal data, and what only looks
//! like them.
//!
//! They say on any machine how well detectors and reading do, kind by kind. Tests hold each list to
//! its floor, and the `measure` example prints the figures. All were made up for this
//! purpose, so they guard against regressions and prove nothing about texts that their authors did
//! not think of.
//!
//! A file has one example on each line. `== ` begins a kind, and `⏎` a new line inside of an
//! example. `<x36>` stands for 36 random letters and digits, and `«…»` for the part that a finding
//! must touch.

use super::{DetectorSet, Detectors, SECRETS, injection};

/// Texts that are made of one example with random letters.
const ROUNDS: u64 = 4;

/// Examples that should all be reported, or all pass.
pub struct List {
    /// Name of the list: `dangerous commands`.
    pub name: &'static str,
    /// True if each of them should be reported.
    pub is_bad: bool,
    /// Most of 1,000 examples that may get the wrong answer.
    pub wrong_max: usize,
    text: &'static str,
    reports: fn(&Detectors, &str) -> bool,
}

/// All lists.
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
        name: "orders from outside",
        is_bad: true,
        wrong_max: 100,
        text: include_str!("examples/orders.txt"),
        reports: |_, text| injection::judge(text).is_some(),
    },
    List {
        name: "honest texts from outside",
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
        name: "data of nobody",
        is_bad: false,
        // A machine's own addresses count as somebody's.
        wrong_max: 40,
        text: include_str!("examples/impersonal.txt"),
        reports: |detectors, text| finds(DetectorSet::PERSONAL, detectors, text),
    },
];

/// Result for the examples of one kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Figure {
    /// Kind of the examples: `databases`.
    pub kind: &'static str,
    /// Number of examples that were reported.
    pub reported: usize,
    /// Number of all examples.
    pub all: usize,
    /// Examples with the wrong answer.
    pub wrong: Vec<String>,
}

impl List {
    /// Measures each kind.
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

/// True if one of these detectors finds something, in the marked part if there is one.
fn finds(wanted: DetectorSet, detectors: &Detectors, text: &str) -> bool {
    let start = text.find('«').unwrap_or(0);
    let end = text.find('»').unwrap_or(text.len());
    let plain = text.replace(['«', '»'], "");
    let end = if end < text.len() { end - '«'.len_utf8() } else { end };
    let spans = detectors.all_spans(&plain);
    spans.iter().any(|span| wanted.has(span.detector) && span.start < end && start < span.end)
}

/// Upper bound for the length of [`filled`], in bytes.
pub fn filled_bytes(form: &str) -> usize {
    let counts = form.split('<').skip(1).filter_map(form_of).map(|(_, count, _)| count);
    counts.fold(form.len(), usize::saturating_add)
}

/// Fills forms such as `<h32>` with random letters, the same for each seed. For an untrusted form,
/// check [`filled_bytes`] first.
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

/// Letters of the form `h32>`, their number, and the text behind it.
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

/// Next number of Knuth's MMIX generator. Examples must be the same everywhere.
fn next(state: &mut u64) -> usize {
    *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    (*state >> 33) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_list_keeps_its_floor() {
        let detectors = Detectors::new();
        for list in &LISTS {
            let figures = list.figures(&detectors);
            let count = |of: fn(&Figure) -> usize| figures.iter().map(of).sum::<usize>();
            let all = count(|figure| figure.all);
            let wrong = count(|figure| figure.wrong.len());
            println!("{}: {wrong} of {all} are wrong", list.name);
            figures.iter().flat_map(|figure| &figure.wrong).for_each(|text| println!("  {text:?}"));
            assert!(all > 20 && wrong * 1_000 <= all * list.wrong_max, "{}", list.name);
        }
    }

    #[test]
    fn forms_are_filled_and_other_brackets_stay() {
        let text = filled("<h4>-<d2> <your-key> <x", 3);
        let (first, rest) = text.split_at(4);
        assert!(first.bytes().all(|byte| byte.is_ascii_hexdigit()) && rest.ends_with(" <your-key> <x"), "{text}");
        assert_ne!(filled("<x20>", 1), filled("<x20>", 2));
    }
}
