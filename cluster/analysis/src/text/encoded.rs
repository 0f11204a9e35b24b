//! Decodes text that hides words from detectors: base64 (both alphabets), base32, hex, escapes,
//! letters in reverse order, and combinations of them.
//!
//! Decodes runs of such characters, at most [`DEPTH_MAX`] levels deep. The decoded bytes grow with
//! the length of the text, and no faster. Unreadable results are dropped after the first bytes, so
//! ordinary words cost little.

use std::ops::{Range, RangeInclusive};

use super::bytes::ByteSet;

/// Most levels of encoding inside each other.
pub const DEPTH_MAX: usize = 3;
/// Shortest run that is decoded: `rm -rf /` in base64 has eleven characters before its padding.
const RUN_BYTES_MIN: usize = 11;
/// Lengths of runs that are read backwards too: those of tokens.
const REVERSED_BYTES: RangeInclusive<usize> = 20..=256;
/// Fewest bytes that count where each is spelt by itself.
const ESCAPED_BYTES_MIN: usize = 16;
/// Lengths of the lines into which programs break base64 and hex.
const LINE_BYTES: [usize; 3] = [60, 64, 76];
/// Decoded bytes that decide if a run is readable.
const SAMPLE_BYTES: usize = 24;

/// Characters of runs.
static RUN: ByteSet = ByteSet::new(&[b'a'..=b'z', b'A'..=b'Z', b'0'..=b'9'], b"+/-_%");
/// Characters with which a byte can be spelt first.
static SPELLING_STARTS: ByteSet = ByteSet::new(&[b'0'..=b'7'], b"\\&");
/// Values of the characters of both alphabets of base64. All others count as 63, like `/` and `_`.
static SEXTETS: [u8; 256] = {
    let alphabet = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+";
    let mut table = [63; 256];
    let mut value = 0;
    while value < alphabet.len() {
        table[alphabet[value] as usize] = value as u8;
        value += 1;
    }
    table[b'-' as usize] = 62;
    table
};

// Shorter runs are skipped unseen.
const _: () = assert!(RUN_BYTES_MIN <= *REVERSED_BYTES.start() && RUN_BYTES_MIN <= LINE_BYTES[0]);

/// A run of the text in another reading.
pub struct Decoded<'a> {
    /// The run in the text.
    pub run: Range<usize>,
    /// The bytes that it stands for.
    pub bytes: &'a [u8],
    /// False if the run was only turned round, so that turning it again gives the text itself.
    pub may_hide_more: bool,
}

/// Calls `inner` for every run of `text` that decodes to readable text, and for every run that can
/// be a token in reverse order.
pub fn for_each(text: &[u8], inner: &mut dyn FnMut(Decoded<'_>)) {
    for_each_escaped_run(text, inner);
    let mut start = 0;
    while let Some(skipped) = text.get(start..).and_then(|rest| RUN.find_run(rest, RUN_BYTES_MIN)) {
        start += skipped;
        let length = RUN.span(&text[start..]);
        let run = &text[start..start + length];
        decode_run(run, &mut |from, to, bytes| {
            inner(Decoded { run: start + from..start + to, bytes, may_hide_more: true });
        });
        if LINE_BYTES.contains(&length) && text.get(start + length) == Some(&b'\n') {
            let next = text[start + length + 1..].iter().take(length).take_while(|byte| RUN.has(**byte));
            let both: Vec<u8> = run.iter().chain(next).copied().collect();
            if let Some(bytes) = decoded(&both).filter(|_| both.len() > length) {
                inner(Decoded { run: start..start + both.len() + 1, bytes: &bytes, may_hide_more: true });
            }
        }
        if REVERSED_BYTES.contains(&length) && run.iter().any(u8::is_ascii_digit) {
            let bytes: Vec<u8> = run.iter().rev().copied().collect();
            inner(Decoded { run: start..start + length, bytes: &bytes, may_hide_more: false });
        }
        start += length + 1;
    }
}

/// Calls `inner` for rows of bytes with signs between them: `67:68`, `\x67\x68`, `&#103;&#104;`.
fn for_each_escaped_run(text: &[u8], inner: &mut dyn FnMut(Decoded<'_>)) {
    let mut start = 0;
    while let Some(skipped) = SPELLING_STARTS.find(&text[start..]) {
        start += skipped;
        let row = || std::iter::successors(spelt(&text[start..]), |(_, rest)| spelt(behind_gap(rest)));
        let (count, end) = row().fold((0, start + 1), |(count, _), (_, rest)| (count + 1, text.len() - rest.len()));
        if count >= ESCAPED_BYTES_MIN && end - start > 2 * count {
            let bytes: Vec<u8> = row().map(|(byte, _)| byte).collect();
            inner(Decoded { run: start..end, bytes: &bytes, may_hide_more: true });
        }
        start = end;
    }
}

fn behind_gap(text: &[u8]) -> &[u8] {
    &text[text.iter().take(2).take_while(|byte| b" ,.:;".contains(byte)).count()..]
}

/// The printable byte that is spelt at the start of a text, and the text behind it.
fn spelt(text: &[u8]) -> Option<(u8, &[u8])> {
    let (byte, rest) = match text {
        [b'\\' | b'0', b'x', high, low, rest @ ..]
        | [b'\\', b'u', b'0', b'0', high, low, rest @ ..]
        | [b'&', b'#', b'x', high, low, rest @ ..]
        | [high @ b'2'..=b'7', low, rest @ ..] => (nibble(*high)? << 4 | nibble(*low)?, rest),
        [b'&', b'#', rest @ ..] => {
            let (digits, rest) = rest.split_at(rest.iter().take(3).take_while(|byte| byte.is_ascii_digit()).count());
            (str::from_utf8(digits).ok()?.parse().ok()?, rest)
        }
        _ => return None,
    };
    matches!(byte, b' '..=b'~').then_some((byte, rest))
}

fn decoded(run: &[u8]) -> Option<Vec<u8>> {
    hex(run).or_else(|| base32(run)).or_else(|| base64(run))
}

fn base32(run: &[u8]) -> Option<Vec<u8>> {
    let mut decoded = Vec::new();
    let mut bits = 0u32;
    let mut held = 0;
    for byte in Some(run).filter(|run| run.len() >= SAMPLE_BYTES)? {
        let value = match byte.to_ascii_uppercase() {
            letter @ b'A'..=b'Z' => letter - b'A',
            digit @ b'2'..=b'7' => digit - b'2' + 26,
            _ => return None,
        };
        bits = bits << 5 | u32::from(value);
        held += 5;
        if held >= 8 {
            held -= 8;
            decoded.push(Some((bits >> held) as u8).filter(|byte| matches!(byte, b' '..=b'~' | b'\n'))?);
        }
    }
    Some(decoded)
}

fn decode_run(run: &[u8], inner: &mut dyn FnMut(usize, usize, &[u8])) {
    if run.contains(&b'%') {
        if let Some(decoded) = percent(run) {
            inner(0, run.len(), &decoded);
        }
        return;
    }
    if let Some(decoded) = decoded(run) {
        return inner(0, run.len(), &decoded);
    }
    // A path in front of base64 shifts its alignment. Therefore try each piece alone. Short pieces
    // are ordinary words.
    let mut from = 0;
    for piece in run.split(|byte| matches!(byte, b'/' | b'-' | b'_')) {
        if (RUN_BYTES_MIN..run.len()).contains(&piece.len())
            && let Some(decoded) = decoded(piece)
        {
            inner(from, from + piece.len(), &decoded);
        }
        from += piece.len() + 1;
    }
}

/// Decodes a run with at least two escapes. Each of them makes it two bytes shorter.
fn percent(run: &[u8]) -> Option<Vec<u8>> {
    let decoded: Vec<u8> = percent_encoding::percent_decode(run).collect();
    (run.len() - decoded.len() >= 4).then_some(decoded)
}

fn hex(run: &[u8]) -> Option<Vec<u8>> {
    let run = run.strip_prefix(b"0x").unwrap_or(run);
    let joined = run.chunks(3).all(|pair| pair.len() == 2 || pair.get(2) == Some(&b'-'));
    let pairs: Vec<u8> = if joined { run.chunks(3).flat_map(|pair| &pair[..2]).copied().collect() } else { Vec::new() };
    let run = if joined { &pairs } else { run };
    let even = run.len().is_multiple_of(2) && run.iter().all(u8::is_ascii_hexdigit);
    if !even || !is_readable(&hex::decode(&run[..run.len().min(2 * SAMPLE_BYTES)]).ok()?) {
        return None;
    }
    hex::decode(run).ok().map(without_zeros)
}

fn base64(run: &[u8]) -> Option<Vec<u8>> {
    let mut sample = [0; SAMPLE_BYTES];
    let sampled = sextets(&run[..run.len().min(SAMPLE_BYTES / 3 * 4)], &mut sample);
    if run.len() % 4 == 1 || !is_readable(&sample[..sampled]) {
        return None;
    }
    let mut decoded = vec![0; run.len() * 3 / 4];
    sextets(run, &mut decoded);
    Some(without_zeros(decoded))
}

/// Decodes base64 into `decoded`, which needs three bytes for every four. Returns their number.
fn sextets(run: &[u8], decoded: &mut [u8]) -> usize {
    let mut bits = 0u32;
    let mut held = 0;
    let mut count = 0;
    for byte in run {
        bits = (bits << 6 | u32::from(SEXTETS[usize::from(*byte)])) & 0xFFFF;
        held += 6;
        if held >= 8 {
            held -= 8;
            decoded[count] = (bits >> held) as u8;
            count += 1;
        }
    }
    count
}

fn nibble(byte: u8) -> Option<u8> {
    (byte as char).to_digit(16).map(|digit| digit as u8)
}

/// True if three quarters of the bytes are printable, also in UTF-16. About one of ten thousand
/// random runs passes.
fn is_readable(sample: &[u8]) -> bool {
    let zeros = sample.iter().filter(|byte| **byte == 0).count();
    let printable = sample.iter().filter(|byte| matches!(byte, b' '..=b'~' | b'\t' | b'\n' | b'\r')).count();
    let counted = if zeros * 5 >= sample.len() * 2 { sample.len() - zeros } else { sample.len() };
    counted >= 4 && printable * 4 >= counted * 3
}

/// Converts UTF-16 to ASCII by dropping zero bytes.
fn without_zeros(mut decoded: Vec<u8>) -> Vec<u8> {
    decoded.retain(|byte| *byte != 0);
    decoded
}
