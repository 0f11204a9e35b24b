//! Tables and plots as HTML and inline SVG. Cells and labels are given as plain text.

use itertools::Itertools;

/// Characters of a text. Longer ones end in an ellipsis.
const TEXT_CHARS_MAX: usize = 400;
/// Size of the area of a plot's columns, and the space for its scale.
const WIDTH: usize = 600;
const HEIGHT: u128 = 120;
const LEFT: usize = 80;

/// True for characters that show nothing, or that reorder their neighbours.
fn is_invisible(letter: char) -> bool {
    letter.is_control()
        || (letter.is_whitespace() && letter != ' ')
        || matches!(u32::from(letter), 0xad | 0x34f | 0x61c | 0x115f | 0x1160 | 0x17b4 | 0x17b5 | 0x180b..=0x180f
            | 0x200b..=0x200f | 0x202a..=0x202e | 0x2060..=0x206f | 0x2800 | 0x3164 | 0xfe00..=0xfe0f | 0xfeff
            | 0xffa0 | 0xfff9..=0xfffb | 0x1d173..=0x1d17a | 0xe0000..=0xe0fff)
}

/// Escapes a text for an element's content, and shows invisible characters by their numbers.
pub fn text(plain: &str) -> String {
    let mut out = String::new();
    for (at, letter) in plain.chars().enumerate() {
        match letter {
            _ if at == TEXT_CHARS_MAX => return out + "…",
            '&' | '<' | '>' | '"' | '\'' => out += &format!("&#{};", u32::from(letter)),
            _ if is_invisible(letter) => out += &format!("[U+{:04X}]", u32::from(letter)),
            _ => out.push(letter),
        }
    }
    out
}

/// A number with commas between its thousands.
pub fn number(value: u64) -> String {
    let digits: Vec<char> = value.to_string().chars().collect();
    digits.rchunks(3).rev().map(String::from_iter).join(",")
}

/// A remark that readers must not miss.
pub fn warning(plain: &str) -> String {
    format!("<p class=\"warning\">{}</p>\n", text(plain))
}

/// A table. Each column has a heading and a class of the style sheet.
pub fn table(title: &str, columns: &[(&str, &str)], rows: &[Vec<String>]) -> String {
    let title = format!("<h3>{}</h3>\n", text(title));
    if rows.is_empty() {
        return title + "<p class=\"none\">None in this period.</p>\n";
    }
    let cell = |tag: &str, class: &str, plain: &str| format!("<{tag} class=\"{class}\">{}</{tag}>", text(plain));
    let head = columns.iter().map(|&(heading, class)| cell("th", class, heading)).join("");
    let line = |row: &Vec<String>| {
        row.iter().zip(columns).map(|(plain, &(_, class))| cell("td", class, plain.as_str())).join("")
    };
    let body = rows.iter().map(line).join("</tr>\n<tr>");
    format!("{title}<table><thead><tr>{head}</tr></thead><tbody>\n<tr>{body}</tr>\n</tbody></table>\n")
}

/// A plot with a column for each day. `written` formats the scale. Empty if all values are 0.
pub fn plot(title: &str, class: &str, days: &[(String, u64)], written: impl Fn(u64) -> String) -> String {
    let Some(top) = days.iter().map(|(_, value)| *value).max().filter(|top| *top > 0) else { return String::new() };
    // Positions are in hundredths, so that a thousand days fit.
    let (step, base) = (WIDTH * 100 / days.len(), HEIGHT + 10);
    let (width, every) = ((step * 4 / 5).min(4_000), days.len().div_ceil(7));
    let (mut columns, mut labels) = (String::new(), String::new());
    for (at, (day, value)) in days.iter().enumerate() {
        let (middle, height) = (LEFT * 100 + at * step + step / 2, (u128::from(*value) * HEIGHT).div_ceil(top.into()));
        let (x, y) = (middle - width / 2, base - height);
        columns += &format!("<rect x=\"{x}\" y=\"{y}\" width=\"{width}\" height=\"{height}\"/>");
        if at.is_multiple_of(every) {
            labels += &format!("<text x=\"{}\" y=\"146\" text-anchor=\"middle\">{}</text>", middle / 100, text(day));
        }
    }
    for (y, value) in [(10, top), (base, 0)] {
        labels += &format!(
            "<path d=\"M{LEFT} {y}h{WIDTH}\"/><text x=\"{}\" y=\"{}\" text-anchor=\"end\">{}</text>",
            LEFT - 6,
            y + 3,
            text(&written(value))
        );
    }
    format!(
        "<figure><figcaption>{0}</figcaption><svg viewBox=\"0 0 710 152\" role=\"img\" aria-label=\"{0}\">{labels}\
         <g class=\"{class}\" transform=\"scale(.01 1)\">{columns}</g></svg></figure>\n",
        text(title)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_stays_text_and_invisible_characters_are_shown() {
        assert_eq!(text("<!--a\u{202e}\"&é"), "&#60;!--a[U+202E]&#34;&#38;é");
        assert_eq!([0, 999, 1_234_567].map(number), ["0", "999", "1,234,567"]);
    }
}
