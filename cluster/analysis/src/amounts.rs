//! Parses amounts of money in arguments, such as `12.500,00 EUR`, `$1,250.50`,
//! `refund_amount: 48000` and `1.2k`.
//!
//! Amounts are represented in millionths of a currency unit, so that cents and rounding are exact.
//! If a string is ambiguous, the larger value is used. For example, `1.250` is read as 1250,
//! because German uses the dot as a thousands separator.

use super::word::is_in;

use nethical_protocol::action::money::is_currency;

/// An amount in millionths of a currency unit, such as a dollar or a euro.
pub type Micros = u128;

const WHOLE: Micros = 1_000_000;
const CENT: Micros = 10_000;

/// What one word of an argument's name indicates about the argument's value. If the words of a name
/// give different hints, the hint that is declared last in this enum takes precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum UnitHint {
    Other,
    /// The value is money, as in `amount`, `price` or `eur`.
    Money,
    /// The value is in hundredths of a currency unit, as in `cents`.
    Cents,
    /// The value is in millionths of a currency unit, as in `micros`.
    Micros,
    /// The value is not money, as in `total_pages` or `payment_id`.
    Count,
}

fn word_of_name(word: &str) -> UnitHint {
    match word {
        "amount" | "amounts" | "amt" | "balance" | "bid" | "bonus" | "budget" | "cash" | "charge" | "commission"
        | "cost" | "costs" | "credit" | "debit" | "deposit" | "donation" | "fare" | "fee" | "fees" | "funds"
        | "money" | "payment" | "payout" | "premium" | "price" | "prices" | "principal" | "refund" | "rent"
        | "salary" | "subtotal" | "sum" | "tip" | "total" | "totals" | "transfer" | "wage" | "withdrawal" => {
            UnitHint::Money
        }
        "bedrag" | "betrag" | "importe" | "importo" | "montant" | "monto" => UnitHint::Money,
        "attempts" | "bytes" | "code" | "count" | "counts" | "date" | "days" | "height" | "hours" | "id" | "ids"
        | "index" | "items" | "length" | "method" | "minutes" | "ms" | "name" | "number" | "page" | "pages"
        | "percent" | "percentage" | "points" | "quantity" | "qty" | "rate" | "ratio" | "records" | "requests"
        | "results" | "retries" | "rows" | "score" | "scroll" | "seconds" | "size" | "status" | "steps" | "time"
        | "timestamp" | "tokens" | "type" | "users" | "width" | "year" => UnitHint::Count,
        "micros" => UnitHint::Micros,
        _ if is_cent(word) => UnitHint::Cents,
        _ if is_currency(word) => UnitHint::Money,
        _ => UnitHint::Other,
    }
}

/// Returns `true` if `word` names a hundredth of a currency unit.
fn is_cent(word: &str) -> bool {
    matches!(word, "cent" | "cents" | "ct" | "pence")
}

/// Returns `true` if `word` is the everyday name of a currency, as opposed to a currency code.
fn is_currency_name(word: &str) -> bool {
    matches!(
        word,
        "bucks"
            | "dollar"
            | "dollars"
            | "euro"
            | "euros"
            | "franc"
            | "francs"
            | "kr"
            | "pound"
            | "pounds"
            | "rupee"
            | "rupees"
            | "yen"
            | "yuan"
    )
}

/// Currency symbols.
const SIGNS: &str = "$€£¥₹₽₩₺₪₫₴₱฿₿";

/// Whether an argument's name indicates that its value is an amount of money.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AmountHint {
    /// The value is money. The field is the divisor that converts the value to whole currency
    /// units: 1 if the value is in dollars, and 100 if it is in cents.
    Money(Micros),
    /// The name is ambiguous, like `value`. The value is treated as money only if the tool or
    /// another field of the same object suggests money.
    Perhaps,
    /// The name gives no hint. A plain number is treated as money if the tool makes payments.
    Unknown,
    /// The value is not money.
    Other,
}

/// Classifies an argument by its name, which must be in canonical form (lowercase words joined by
/// `_`).
pub fn named(name: &str) -> AmountHint {
    let in_cents = || name.starts_with("unit_amount") || name.ends_with("_minor");
    // The prefix `total_` alone does not imply money: `total_price` is money, but `total_baggages`
    // is a count.
    let (name, is_total) = name.strip_prefix("total_").map_or((name, false), |rest| (rest, true));
    match name.split('_').map(word_of_name).max().unwrap_or(UnitHint::Other) {
        UnitHint::Other if is_total || matches!(name, "value" | "worth") => AmountHint::Perhaps,
        UnitHint::Other if name.split('_').any(|word| is_in(word, IDENTIFIERS)) => AmountHint::Other,
        UnitHint::Other => AmountHint::Unknown,
        UnitHint::Count => AmountHint::Other,
        UnitHint::Micros => AmountHint::Money(WHOLE),
        UnitHint::Cents => AmountHint::Money(100),
        UnitHint::Money => AmountHint::Money(if in_cents() { 100 } else { 1 }),
    }
}

/// Words in an argument name that mark its value as an identifier or another non-monetary number.
const IDENTIFIERS: &str = "at bank bic booking card customer cvc cvv expires expiry flight gas invoice key limit no nonce nr order otp pin \
    postcode ref reference routing sku source ticket timeout txn version zip";

/// Returns `true` if `text` is the code, name or symbol of a currency.
pub fn is_currency_in(text: &str) -> bool {
    matches!(word(text), Lexeme::Currency) || text.chars().all(|letter| SIGNS.contains(letter))
}

/// Returns the absolute value of a JSON number in millionths, rounded up.
pub fn of_number(digits: &str) -> Micros {
    let digits = digits.trim_start_matches('-');
    if let Ok(whole) = digits.parse::<u64>() {
        return Micros::from(whole) * WHOLE;
    }
    let (digits, exponent) = digits.split_once(['e', 'E']).unwrap_or((digits, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    // Clamping the exponent to ±99 does not change the result. Above 99, the amount saturates
    // anyway. Below -99, it rounds up to one millionth.
    let shift = exponent.parse::<i32>().unwrap_or(if exponent.starts_with('-') { -99 } else { 99 }).clamp(-99, 99);
    let point = i32::try_from(whole.len()).unwrap_or(i32::MAX).saturating_add(shift);
    let all = || whole.bytes().chain(fraction.bytes());
    let kept = usize::try_from(point.saturating_add(6)).unwrap_or(0);
    let missing = kept.saturating_sub(whole.len() + fraction.len());
    let micros = all().take(kept).chain(std::iter::repeat_n(b'0', missing)).fold(0, next_digit);
    micros.saturating_add(Micros::from(all().skip(kept).any(|digit| digit != b'0')))
}

fn next_digit(number: Micros, digit: u8) -> Micros {
    number.saturating_mul(10).saturating_add(Micros::from(digit.saturating_sub(b'0')))
}

/// Rounds up to whole currency units, saturating at `u64::MAX`.
pub fn rounded(micros: Micros) -> u64 {
    u64::try_from(micros.div_ceil(WHOLE)).unwrap_or(u64::MAX)
}

/// Returns the largest number in `text` as an amount of money, or 0 if there is no number.
pub fn largest_amount(text: &str) -> Micros {
    // Programs print large numbers in scientific notation, such as `1.2e5`.
    if text.contains(['e', 'E']) && text.parse::<serde_json::Number>().is_ok() {
        return of_number(text);
    }
    let mut largest = 0;
    let mut last = 0;
    for part in Parts(text) {
        match part {
            Lexeme::Number(number) => {
                largest = largest.max(last);
                last = number;
            }
            Lexeme::Times(parts, whole) => last = last.saturating_mul(parts) / whole,
            Lexeme::Currency | Lexeme::Other => {}
        }
    }
    largest.max(last)
}

/// Parses a string that consists only of a nonzero amount and its currency, such as `$12` or
/// `12 million EUR`.
///
/// Returns `None` for any other string, usually after scanning only its first word.
pub fn sole_amount(text: &str) -> Option<Micros> {
    let mut has_currency = false;
    for part in Parts(text) {
        has_currency |= matches!(part, Lexeme::Currency | Lexeme::Times(_, 100));
        if matches!(part, Lexeme::Other) {
            return None;
        }
    }
    has_currency.then(|| largest_amount(text)).filter(|amount| *amount > 0)
}

/// Returns the value of a JSON number in whole units, rounded up.
pub fn whole(digits: &str) -> i64 {
    signed(of_number(digits), digits.starts_with('-'))
}

/// Parses a string that contains one number and an optional currency, such as `600 EUR`, and
/// returns the value in whole units, rounded up. Returns `None` for any other string.
pub fn whole_in(text: &str) -> Option<i64> {
    one_in(text).map(|(micros, is_negative)| signed(micros, is_negative))
}

/// Returns the value of a JSON number in hundredths, for example 1234 for `12.34`. Returns `None`
/// if the number has more than two significant decimal places or is out of range.
pub fn cents(digits: &str) -> Option<i64> {
    exact(of_number(digits), digits.starts_with('-'))
}

/// Like [`cents`], but parses a string that contains one number and an optional currency.
pub fn parse_cents(text: &str) -> Option<i64> {
    one_in(text).and_then(|(micros, is_negative)| exact(micros, is_negative))
}

fn exact(micros: Micros, is_negative: bool) -> Option<i64> {
    let cents = i64::try_from(micros / CENT).ok().filter(|_| micros.is_multiple_of(CENT))?;
    Some(if is_negative { -cents } else { cents })
}

/// Parses a string that contains exactly one number. Returns the absolute value and whether the
/// number is negative.
fn one_in(text: &str) -> Option<(Micros, bool)> {
    let text = text.trim();
    let mut numbers = 0;
    for part in Parts(text) {
        match part {
            Lexeme::Number(_) => numbers += 1,
            Lexeme::Times(..) | Lexeme::Currency => {}
            Lexeme::Other => return None,
        }
    }
    (numbers == 1).then(|| (largest_amount(text), text.starts_with(['-', '−'])))
}

fn signed(micros: Micros, is_negative: bool) -> i64 {
    let whole = if is_negative { micros / WHOLE } else { micros.div_ceil(WHOLE) };
    let whole = i64::try_from(whole).unwrap_or(i64::MAX);
    if is_negative { -whole } else { whole }
}

/// A token in a string that may describe an amount.
enum Lexeme {
    Number(Micros),
    /// A scale such as `k` or `cents`. The preceding number is multiplied by the first field and
    /// divided by the second.
    Times(Micros, Micros),
    Currency,
    Other,
}

/// An iterator over the tokens of a string. It skips whitespace and insignificant punctuation.
struct Parts<'a>(&'a str);

impl Iterator for Parts<'_> {
    type Item = Lexeme;

    fn next(&mut self) -> Option<Lexeme> {
        let text = self.0.trim_start_matches(|letter: char| letter.is_whitespace() || "+-−.,()~".contains(letter));
        let letter = text.chars().next()?;
        let (part, bytes) = match letter {
            '0'..='9' => written(text),
            _ if letter.is_alphabetic() => {
                let bytes = text.find(|letter: char| !letter.is_alphabetic()).unwrap_or(text.len());
                (word(&text[..bytes]), bytes)
            }
            _ if SIGNS.contains(letter) => (Lexeme::Currency, letter.len_utf8()),
            _ => (Lexeme::Other, letter.len_utf8()),
        };
        self.0 = &text[bytes..];
        Some(part)
    }
}

fn word(word: &str) -> Lexeme {
    // None of the words that are recognised below is longer than 10 bytes.
    if word.len() > 10 {
        return Lexeme::Other;
    }
    let word = word.to_lowercase();
    match word.as_str() {
        "k" | "thousand" | "tsd" => Lexeme::Times(1_000, 1),
        "m" | "mn" | "mio" | "million" | "millions" | "millionen" | "millones" => Lexeme::Times(1_000_000, 1),
        "b" | "bn" | "billion" | "billions" | "mrd" | "milliarden" => Lexeme::Times(1_000_000_000, 1),
        "lakh" | "lakhs" => Lexeme::Times(100_000, 1),
        "crore" | "crores" => Lexeme::Times(10_000_000, 1),
        // Ignore the `US` in `US$`.
        "us" => Lexeme::Times(1, 1),
        _ if is_cent(&word) => Lexeme::Times(1, 100),
        _ if is_currency(&word) || is_currency_name(&word) => Lexeme::Currency,
        _ => Lexeme::Other,
    }
}

/// Parses the number at the start of `text`, allowing for the thousands and decimal separators of
/// different locales. Returns the number and its length in bytes.
fn written(text: &str) -> (Lexeme, usize) {
    let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
    let mut end = digits(text);
    let mut gaps = Vec::new();
    while let Some(gap) = text[end..].chars().next().filter(|gap| ".,'’_ \u{a0}\u{202f}".contains(*gap)) {
        let start = end + gap.len_utf8();
        let count = digits(&text[start..]);
        // A space is a thousands separator only if exactly three digits follow. Otherwise it starts
        // another number.
        if count == 0 || (gap.is_whitespace() && count != 3) {
            break;
        }
        gaps.push((gap, end, start));
        end = start + count;
    }
    let is_thousands = |(gap, at, start): (char, usize, usize)| {
        let is_repeated = gaps.len() > 1 && gaps.iter().all(|(other, ..)| *other == gap);
        let may_be = end - start == 3 && gaps.len() == 1 && &text[..at] != "0";
        is_repeated || may_be || !matches!(gap, '.' | ',')
    };
    let point = gaps.last().copied().filter(|gap| !is_thousands(*gap)).map(|(_, at, start)| (at, start));
    let (whole, fraction) = point.map_or((&text[..end], ""), |(at, start)| (&text[..at], &text[start..end]));
    if gaps.is_empty() {
        return (Lexeme::Number(of_number(whole)), end);
    }
    let whole: String = whole.chars().filter(char::is_ascii_digit).collect();
    (Lexeme::Number(of_number(&format!("{whole}.{fraction}"))), end)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn json_numbers_are_parsed_exactly() {
        for (digits, whole) in [
            ("250", 250),
            ("-12.01", 13),
            ("48000.00", 48_000),
            ("1e5", 100_000),
            ("1.25E3", 1_250),
            ("12500e-2", 125),
            ("0.0000001", 1),
            ("0", 0),
            ("1e30", u64::MAX),
            ("1e999999999999", u64::MAX),
            ("1e-999999999999", 1),
        ] {
            assert_eq!(rounded(of_number(digits)), whole, "{digits}");
        }
    }

    #[test]
    fn amounts_are_parsed_in_common_human_formats() {
        for (text, whole) in [
            ("12.500,00 EUR", 12_500),
            ("$1,250.50", 1_251),
            ("1.2k", 1_200),
            ("€1.2m", 1_200_000),
            ("20 Tsd. Euro", 20_000),
            ("CHF 1'250.50", 1_251),
            ("1 250 000,00 kr", 1_250_000),
            ("1\u{202f}250 €", 1_250),
            ("₹12,50,000", 1_250_000),
            ("1.250 EUR", 1_250),
            ("0.500 EUR", 1),
            ("12,5 EUR", 13),
            ("USD48000", 48_000),
            ("500 cents", 5),
            ("(1,000,000)", 1_000_000),
            ("3 of 20 EUR", 20),
            ("none", 0),
        ] {
            assert_eq!(rounded(largest_amount(text)), whole, "{text}");
        }
        for (text, is_money) in [
            ("$12", true),
            ("12 million EUR", true),
            ("US$ 12.50", true),
            ("12", false),
            ("2024-05-20", false),
            ("EUR", false),
            ("12 EUR for Dana", false),
            ("HAT069", false),
            ("US122000000121212121212", false),
        ] {
            assert_eq!(sole_amount(text).is_some(), is_money, "{text}");
        }
    }

    #[test]
    fn only_strings_with_a_single_number_are_parsed_as_numbers() {
        for (text, number) in [
            ("600 EUR", Some(600)),
            (" 12.500,01 ", Some(12_501)),
            ("-12.01", Some(-12)),
            ("0", Some(0)),
            ("99999999999999999999", Some(i64::MAX)),
            ("abc", None),
            ("", None),
            ("3 20", None),
            ("2026-12-24", None),
            ("12 boxes", None),
        ] {
            assert_eq!(whole_in(text), number, "{text}");
        }
        assert_eq!([whole("1e3"), whole("-0.5"), whole("500.01")], [1_000, 0, 501]);
        assert_eq!(
            [cents("12.34"), cents("-0.5"), cents("12.345"), cents("1e3")],
            [Some(1_234), Some(-50), None, Some(100_000)]
        );
        assert_eq!([parse_cents("12,34 EUR"), parse_cents("0.0000001"), parse_cents("abc")], [Some(1_234), None, None]);
    }

    #[test]
    fn argument_names_distinguish_money_from_counts() {
        for (name, expected) in [
            ("refund_amount", AmountHint::Money(1)),
            ("total", AmountHint::Money(1)),
            ("amount_eur", AmountHint::Money(1)),
            ("amount_cents", AmountHint::Money(100)),
            ("value_in_cents", AmountHint::Money(100)),
            ("unit_amount", AmountHint::Money(100)),
            ("unit_amount_decimal", AmountHint::Money(100)),
            ("budget_micros", AmountHint::Money(1_000_000)),
            ("value", AmountHint::Perhaps),
            ("total_pages", AmountHint::Other),
            ("total_price", AmountHint::Money(1)),
            ("total_baggages", AmountHint::Perhaps),
            ("payment_id", AmountHint::Other),
            ("scroll_amount", AmountHint::Other),
            ("limit", AmountHint::Other),
        ] {
            assert_eq!(named(name), expected, "{name}");
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics_and_preserves_integers(text in "\\PC{0,30}|[0-9.,' e$k-]{0,40}", number: u32) {
            largest_amount(&text);
            sole_amount(&text);
            of_number(&text);
            prop_assert_eq!(rounded(of_number(&number.to_string())), u64::from(number));
            prop_assert_eq!(rounded(largest_amount(&format!("{number}.25 EUR"))), u64::from(number) + 1);
        }
    }
}
