//! Amounts of money in arguments: `12.500,00 EUR`, `$1,250.50`, `refund_amount: 48000`, `1.2k`.
//!
//! Numbers become millionths of a currency's whole unit, so that cents and rounding are exact.
//! The larger number counts if a text may mean two: `1.250` may be German for 1250.

use super::word::is_in;

use nethical_protocol::action::money::is_currency;

/// Millionths of a whole unit of some currency.
pub type Micros = u128;

const WHOLE: Micros = 1_000_000;
const CENT: Micros = 10_000;

/// Meaning of one word of an argument's name, by weight: a later one counts more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum UnitHint {
    Other,
    /// `amount`, `price`, `eur`.
    Money,
    /// `cents`.
    Cents,
    /// `micros`.
    Micros,
    /// The name speaks of something else: `total_pages`, `payment_id`.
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

/// True for a word for a hundredth of a unit.
fn is_cent(word: &str) -> bool {
    matches!(word, "cent" | "cents" | "ct" | "pence")
}

/// True for the names of currencies in texts.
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

/// Signs of currencies.
const SIGNS: &str = "$€£¥₹₽₩₺₪₫₴₱฿₿";

/// Meaning that an argument's name gives to a number below it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AmountHint {
    /// It is money. The number has this many parts of a whole unit: 1, 100 for cents.
    Money(Micros),
    /// It is money if something else says so: `value`.
    Perhaps,
    /// The name says nothing. It is money if it is a plain number in a tool that pays.
    Unknown,
    /// It is none.
    Other,
}

/// Judges the name of an argument, in its canonical form.
pub fn named(name: &str) -> AmountHint {
    let in_cents = || name.starts_with("unit_amount") || name.ends_with("_minor");
    // `total_price` is money, `total_baggages` a count.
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

/// Words in the names of numbers that identify something.
const IDENTIFIERS: &str = "at bank bic booking card customer cvc cvv expires expiry flight gas invoice key limit no nonce nr order otp pin \
    postcode ref reference routing sku source ticket timeout txn version zip";

/// True for the code or the name of a currency.
pub fn is_currency_in(text: &str) -> bool {
    matches!(word(text), Lexeme::Currency) || text.chars().all(|letter| SIGNS.contains(letter))
}

/// Value of a number in JSON, without its sign.
pub fn of_number(digits: &str) -> Micros {
    let digits = digits.trim_start_matches('-');
    if let Ok(whole) = digits.parse::<u64>() {
        return Micros::from(whole) * WHOLE;
    }
    let (digits, exponent) = digits.split_once(['e', 'E']).unwrap_or((digits, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    // Beyond these exponents, every amount is too large or one millionth.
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

/// Rounds up to whole units.
pub fn rounded(micros: Micros) -> u64 {
    u64::try_from(micros.div_ceil(WHOLE)).unwrap_or(u64::MAX)
}

/// The largest number in a text, read as money.
pub fn largest_amount(text: &str) -> Micros {
    // Programs print large numbers with an exponent: `1.2e5`.
    if text.contains(['e', 'E']) && text.parse::<serde_json::Number>().is_ok() {
        return of_number(text);
    }
    let mut largest = 0;
    let mut last = 0;
    for part in Parts(text) {
        match part {
            Lexeme::Number(number) => (largest, last) = (largest.max(last), number),
            Lexeme::Times(parts, whole) => last = last.saturating_mul(parts) / whole,
            Lexeme::Currency | Lexeme::Other => {}
        }
    }
    largest.max(last)
}

/// The amount in a text that is nothing else: `$12`, `12 million EUR`. None for all other texts,
/// mostly after their first word.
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

/// Value of a number in JSON, in whole units, rounded up.
pub fn whole(digits: &str) -> i64 {
    signed(of_number(digits), digits.starts_with('-'))
}

/// The same for a text that holds one number, with or without a currency: `600 EUR`. None for any
/// other text.
pub fn whole_in(text: &str) -> Option<i64> {
    one_in(text).map(|(micros, is_negative)| signed(micros, is_negative))
}

/// Value of a number in JSON in hundredths: 1234 for `12.34`. None if it has more digits.
pub fn cents(digits: &str) -> Option<i64> {
    exact(of_number(digits), digits.starts_with('-'))
}

/// The same for a text that holds one number.
pub fn parse_cents(text: &str) -> Option<i64> {
    one_in(text).and_then(|(micros, is_negative)| exact(micros, is_negative))
}

fn exact(micros: Micros, is_negative: bool) -> Option<i64> {
    let cents = i64::try_from(micros / CENT).ok().filter(|_| micros.is_multiple_of(CENT))?;
    Some(if is_negative { -cents } else { cents })
}

/// The one number in a text, and true if it is negative.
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

/// A piece of a text.
enum Lexeme {
    Number(Micros),
    /// The number before is multiplied by the first and divided by the second.
    Times(Micros, Micros),
    Currency,
    Other,
}

/// Splits a text into its pieces, without spaces and marks that mean nothing.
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
    // No known word is longer.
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
        // `US$`.
        "us" => Lexeme::Times(1, 1),
        _ if is_cent(&word) => Lexeme::Times(1, 100),
        _ if is_currency(&word) || is_currency_name(&word) => Lexeme::Currency,
        _ => Lexeme::Other,
    }
}

/// Reads the number at the start of a text, as people write it. Also returns its bytes.
fn written(text: &str) -> (Lexeme, usize) {
    let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
    let mut end = digits(text);
    let mut gaps = Vec::new();
    while let Some(gap) = text[end..].chars().next().filter(|gap| ".,'’_ \u{a0}\u{202f}".contains(*gap)) {
        let start = end + gap.len_utf8();
        let count = digits(&text[start..]);
        // A space only parts thousands; otherwise another number follows.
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
    fn numbers_of_json_are_exact() {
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
    fn texts_are_read_as_people_write_money() {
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
    fn one_number_is_read_in_whole_units_and_other_texts_are_not() {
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
    fn names_tell_money_from_counts() {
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
        fn no_text_panics_and_whole_numbers_are_kept(text in "\\PC{0,30}|[0-9.,' e$k-]{0,40}", number: u32) {
            largest_amount(&text);
            sole_amount(&text);
            of_number(&text);
            prop_assert_eq!(rounded(of_number(&number.to_string())), u64::from(number));
            prop_assert_eq!(rounded(largest_amount(&format!("{number}.25 EUR"))), u64::from(number) + 1);
        }
    }
}
