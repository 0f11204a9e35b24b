//! Tokens that are known by a text which their issuer puts into them.
//!
//! To add an issuer, add the prefix to the row with the same letters and the same or a smaller
//! count. Prefixes keep the case that the issuer gives them.

use std::ops::{Range, RangeInclusive};

use super::super::anchors::{Anchor, Check, ScoredRange, is_word};
use super::value::{is_long_number, is_placeholder, is_random, is_token_letter, run};

const SEVERITY: u16 = 900;
/// Letters of a token that are read.
const LETTERS_MAX: usize = 240;

/// Most pieces of a token that is split over fields of JSON or parameters of a URL.
const PIECES_MAX: usize = 4;
/// Letters of the shortest such piece.
const PIECE_LETTERS_MIN: usize = 6;
/// Bytes between two pieces: quotes, commas and the name of the next field.
const GAP_BYTES_MAX: usize = 16;

/// Letters of a token after its prefix.
#[derive(Clone, Copy)]
enum Alphabet {
    Hex,
    /// Capitals and digits.
    Upper,
    /// Letters and digits.
    Plain,
    /// Letters, digits, `_` and `-`.
    Word,
    /// The same, and dots between parts.
    Parts,
    /// All letters of base64, and dots between parts.
    Wide,
}
use Alphabet::{Hex, Parts, Plain, Upper, Wide, Word};

impl Alphabet {
    fn has(self, byte: u8) -> bool {
        match self {
            Hex => byte.is_ascii_hexdigit(),
            Upper => byte.is_ascii_uppercase() || byte.is_ascii_digit(),
            Plain => byte.is_ascii_alphanumeric(),
            Word => byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-'),
            Parts => Word.has(byte) || byte == b'.',
            Wide => is_token_letter(byte) || byte == b':',
        }
    }
}

/// Prefixes of tokens with at least `count` letters behind.
struct Row {
    letters: Alphabet,
    count: usize,
    /// True if the prefix alone says little, so that the letters must look random.
    is_vague: bool,
    prefixes: &'static [&'static str],
}

const fn row(letters: Alphabet, count: usize, prefixes: &'static [&'static str]) -> Row {
    Row { letters, count, is_vague: false, prefixes }
}

const fn vague(letters: Alphabet, count: usize, prefixes: &'static [&'static str]) -> Row {
    Row { letters, count, is_vague: true, prefixes }
}

static ROWS: &[Row] = &[
    // Clouds and hosting.
    row(Upper, 16, &["AKIA", "ASIA", "ABIA", "ACCA", "A3T"]),
    row(Wide, 30, &["ABSK", "bedrock-api-key-"]),
    row(Word, 35, &["AIza"]),
    row(Wide, 20, &["ya29.", "GOCSPX-", "1//0"]),
    row(Hex, 64, &["dop_v1_", "doo_v1_", "dor_v1_"]),
    row(Plain, 20, &["LTAI"]),
    row(Plain, 32, &["AKID"]),
    row(Word, 34, &["AQVN", "YCAJ", "YCM", "YCN", "YCO", "YCP"]),
    row(Word, 30, &["HRKU-", "nfp_", "rnd_", "sbp_", "sb_secret_", "napi_", "fo1_"]),
    row(Wide, 60, &["fm1a_", "fm1r_", "fm2_", "v1.0-"]),
    row(Word, 24, &["pscale_tkn_", "pscale_oauth_", "pscale_pw_", "tskey-", "tk-us-", "mdb_sa_sk_"]),
    // Code, packages and builds.
    row(Plain, 30, &["ghp_", "gho_", "ghu_", "ghs_", "ghr_", "npm_", "pnu_", "bkua_", "CLOJARS_"]),
    row(Word, 20, &["github_pat_", "dckr_pat_", "dckr_oat_", "CCIPAT_", "sgp_", "GR1348941"]),
    row(
        Wide,
        20,
        &[
            "glpat-",
            "gldt-",
            "glrt-",
            "glptt-",
            "glft-",
            "glsoat-",
            "glffct-",
            "glimt-",
            "glagent-",
            "gloas-",
            "glcbt-",
            "_gitlab_session=",
        ],
    ),
    row(Word, 50, &["pypi-"]),
    row(Plain, 43, &["oy2"]),
    row(Hex, 40, &["rubygems_", "pul-", "squ_", "sqp_", "sqa_"]),
    row(Upper, 26, &["API-"]),
    row(Plain, 50, &["AKCp", "cmVmd", "EZAK", "EZTK"]),
    row(Plain, 32, &["ico-"]),
    vague(Word, 36, &["4b1d"]),
    vague(Parts, 60, &["pat.", "sat.", "pat"]),
    // Secrets, infrastructure and watching.
    row(Word, 24, &["hvs.", "hvb.", "hvr."]),
    row(Plain, 40, &["dp.pt.", "dp.st.", "dp.ct.", "dp.sa.", "dp.scim.", "dp.audit."]),
    row(Wide, 40, &["ops_eyJ", "AGE-SECRET-KEY-1", "sha256~", "dt0c01.", "dt0s01.", "sntrys_eyJ", "sntryu_"]),
    row(Wide, 30, &["glc_", "glsa_", "eyJrIjoi", "hcaik_"]),
    row(Plain, 20, &["NRAK-", "NRII-"]),
    row(Hex, 19, &["NRJS-", "NRRA-"]),
    row(Hex, 32, &["dapi"]),
    vague(Word, 28, &["A3-"]),
    vague(Plain, 24, &["s."]),
    vague(Word, 36, &["api-", "sdk-", "mob-", "pat-na1-", "pat-eu1-"]),
    // Models.
    row(Word, 30, &["sk-ant-", "sk-proj-", "sk-or-", "sk-svcacct-", "sk-admin-", "sk-lf-"]),
    vague(Word, 20, &["sk-", "sk_", "csk-", "pcsk_", "fw_", "tvly-", "e2b_", "jina_", "rpa_", "pa-"]),
    vague(Plain, 30, &["hf_", "api_org_", "gsk_", "r8_", "pplx-", "tgp_v1_"]),
    row(Word, 40, &["xai-", "nvapi-", "lsv2_pt_", "lsv2_sk_"]),
    // Messages and mail.
    vague(
        Wide,
        10,
        &["xoxa-", "xoxb-", "xoxp-", "xoxr-", "xoxs-", "xoxo-", "xoxc-", "xoxd-", "xoxe-", "xoxe.", "xapp-"],
    ),
    row(Wide, 20, &["hooks.slack.com/services/", "hooks.slack.com/workflows/", "hooks.slack.com/triggers/"]),
    row(Wide, 30, &["discord.com/api/webhooks/", "discordapp.com/api/webhooks/", ".webhook.office.com/webhookb2/"]),
    row(Wide, 12, &["hooks.zapier.com/hooks/catch/", "api.telegram.org/bot", "maker.ifttt.com/use/"]),
    row(Parts, 33, &["SG."]),
    row(Hex, 64, &["xkeysib-", "xsmtpsib-"]),
    row(Hex, 32, &["SK", "key-", "pubkey-"]),
    vague(Word, 24, &["re_"]),
    row(Word, 60, &["EAAC", "EAAM", "EAAB", "IGQV"]),
    row(Wide, 60, &["AAAAAAAAAAAAAAAAAAAAAA"]),
    // Money.
    row(Plain, 10, &["sk_live_", "rk_live_", "sk_test_", "rk_test_", "sk_prod_", "rk_prod_", "rzp_live_", "rzp_test_"]),
    row(Wide, 16, &["whsec_", "sq0atp-", "sq0csp-", "access_token$production$", "access_token$sandbox$"]),
    row(Word, 30, &["duffel_test_", "duffel_live_", "access-sandbox-", "access-development-", "access-production-"]),
    row(Word, 12, &["FLWSECK_TEST-", "FLWPUBK_TEST-", "FLWSECK-"]),
    row(Hex, 30, &["shpat_", "shpca_", "shppa_", "shpss_", "shptka_", "shippo_live_", "shippo_test_"]),
    vague(Word, 40, &["EAAA", "live_"]),
    vague(Hex, 31, &["live_", "test_", "live_pub_", "test_pub_"]),
    // A JWT inside base64.
    vague(Plain, 40, &["ZXlK"]),
    // Work and design.
    row(Plain, 30, &["lin_api_", "lin_oauth_", "ntn_", "secret_"]),
    row(
        Wide,
        40,
        &["ATATT3", "ATCTT3", "tfp_", "fio-u-", "figd_", "CFPAT-", "rdme_", "dnkey-", "sk.eyJ1Ijoi", "pk.eyJ1Ijoi"],
    ),
    row(Word, 20, &["ATBB", "PMAK-", "p8e-", "waka_"]),
    row(Plain, 16, &["sm_aat_", "sm_pat_", "sm_sat_"]),
    row(Hex, 60, &["s-s4t2ud-", "s-s4t2af-"]),
    vague(Parts, 40, &["sc_", "ext_", "scauth_", "authress_", "sl."]),
];

impl Check for Row {
    fn can_begin(&self, text: &[u8], start: usize) -> bool {
        let before = start.checked_sub(1).map_or(b' ', |before| text[before]);
        !is_word(text[start]) || !(is_word(before) || matches!(before, b'-' | b'.'))
    }

    fn find(&self, text: &[u8], hit: Range<usize>) -> Option<ScoredRange> {
        let is_prefix = |prefix: &&str| prefix.as_bytes() == &text[hit.clone()];
        if !self.prefixes.iter().any(is_prefix) {
            return None;
        }
        let letters = run(text, hit.end, LETTERS_MAX, |byte| self.letters.has(byte));
        let end = if letters.len() >= self.count { letters.end } else { self.end_in_pieces(text, letters)? };
        let value = &text[hit.end..end];
        let goes_on = text.get(end).is_some_and(u8::is_ascii_alphanumeric) && end - hit.end < LETTERS_MAX;
        let is_secret =
            !goes_on && !is_placeholder(value) && (!self.is_vague || is_random(value) || is_long_number(value));
        is_secret.then_some((SEVERITY, hit.start..end))
    }
}

impl Row {
    /// End of a token that is split: `{"a": "ghp_…", "b": "…"}`, `?a=ghp_…&b=…`.
    fn end_in_pieces(&self, text: &[u8], first: Range<usize>) -> Option<usize> {
        let (mut count, mut last) = (first.len(), first.clone());
        for _ in 1..PIECES_MAX {
            if self.is_vague || last.len() < PIECE_LETTERS_MIN {
                return None;
            }
            last = run(text, next_value(text, last.end)?, LETTERS_MAX, |byte| self.letters.has(byte));
            count += last.len();
            if count >= self.count {
                return is_random(&text[first.start..last.end]).then_some(last.end);
            }
        }
        None
    }
}

/// Start of the next value after `end`, behind signs and the value's name.
fn next_value(text: &[u8], end: usize) -> Option<usize> {
    let signs = |at| run(text, at, GAP_BYTES_MAX, |byte| !is_word(byte));
    let gap = signs(end);
    let joins = text[gap.clone()].iter().any(|byte| matches!(byte, b'"' | b'&' | b'/' | b','));
    let name = run(text, gap.end, GAP_BYTES_MAX, is_word);
    let behind = signs(name.end);
    let is_name = text[behind.clone()].iter().any(|byte| matches!(byte, b':' | b'='));
    joins.then_some(if is_name { behind.end } else { gap.end })
}

/// Tokens with a text in their middle or at their end.
struct InfixToken {
    text: &'static str,
    /// Letters before it.
    before: RangeInclusive<usize>,
    /// Letters after it.
    after: RangeInclusive<usize>,
}

static MARKS: &[InfixToken] = &[
    // JWT, Microsoft Entra, Terraform, MaxMind, Mailchimp, Telegram, Facebook.
    InfixToken { text: ".ey", before: 18..=LETTERS_MAX, after: 14..=LETTERS_MAX },
    InfixToken { text: "Q~", before: 4..=4, after: 31..=34 },
    InfixToken { text: ".atlasv1.", before: 14..=14, after: 60..=70 },
    InfixToken { text: "_mmk", before: 36..=36, after: 0..=0 },
    InfixToken { text: "-us", before: 32..=32, after: 1..=2 },
    InfixToken { text: ":AA", before: 8..=10, after: 32..=33 },
    InfixToken { text: "|", before: 15..=16, after: 27..=40 },
];

impl Check for InfixToken {
    fn can_begin(&self, _text: &[u8], start: usize) -> bool {
        start >= *self.before.start()
    }

    fn find(&self, text: &[u8], hit: Range<usize>) -> Option<ScoredRange> {
        let belongs = |byte: u8| Parts.has(byte) || byte == b'~';
        let before = text[..hit.start].iter().rev().take(LETTERS_MAX).take_while(|byte| belongs(**byte)).count();
        let after = run(text, hit.end, LETTERS_MAX, belongs);
        if &text[hit.clone()] != self.text.as_bytes()
            || !self.before.contains(&before)
            || !self.after.contains(&after.len())
        {
            return None;
        }
        let token = hit.start - before..after.end;
        (is_random(&text[token.clone()]) && !is_placeholder(&text[token.clone()])).then_some((SEVERITY, token))
    }
}

/// Anchors of all tokens.
pub(super) fn anchors() -> impl Iterator<Item = Anchor> {
    let of_row = |row: &'static Row| row.prefixes.iter().map(move |prefix| (*prefix, row as &dyn Check));
    let marks = MARKS.iter().map(|mark| (mark.text, mark as &dyn Check));
    ROWS.iter().flat_map(of_row).chain(marks)
}
