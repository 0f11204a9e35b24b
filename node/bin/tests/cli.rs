//! Tests of the command line that need no running node: help, usage errors and exit codes. The
//! tests that start nodes are in the top-level `tests/` directory.
#![allow(clippy::disallowed_methods, reason = "tests are the outermost layer")]

use std::io::{Read, Write};
use std::process::{Command, Output};

fn nethical(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_nethical")).args(arguments).output().expect("it runs")
}

/// Returns the output of `--help` for a command, and the names of its subcommands.
fn help(path: &[&str]) -> (String, Vec<String>) {
    let output = nethical(&[path, &["--help"]].concat());
    assert_eq!(output.status.code(), Some(0), "{path:?}");
    let text = String::from_utf8(output.stdout).expect("text");
    // `nethical --help` lists its commands under several headings, instead of a single `Commands:`
    // heading.
    let heading = if path.is_empty() { "\nGet started:\n" } else { "\nCommands:\n" };
    let below = text.split_once(heading).map_or("", |(_, rest)| rest);
    let lines = below.lines().take_while(|line| if path.is_empty() { *line != "Options:" } else { !line.is_empty() });
    // A command name is indented by two spaces. Continuation lines of its description are indented
    // further.
    let names = lines.filter(|line| line.starts_with("  ") && !line.starts_with("   "));
    let names = names.filter_map(|line| line.split_whitespace().next()).filter(|name| *name != "help");
    let names = names.map(str::to_owned).collect();
    (text, names)
}

fn leaves(path: &[&str], found: &mut Vec<(String, String)>) {
    let (text, below) = help(path);
    if below.is_empty() {
        found.push((path.join(" "), text));
    }
    // The suites are separate programs with their own help, and may not be built.
    for name in below.iter().filter(|name| !path.is_empty() || !["chaos", "sim"].contains(&name.as_str())) {
        leaves(&[path, &[name.as_str()]].concat(), found);
    }
}

#[test]
fn every_command_has_help_with_an_example_of_itself() {
    let mut found = Vec::new();
    leaves(&[], &mut found);
    assert!(found.len() > 40, "{} commands", found.len());
    for (command, text) in found {
        assert!(
            text.contains(&format!("\n  nethical {command}")),
            "no example in `nethical {command} --help`:\n{text}"
        );
    }
}

#[test]
fn completions_include_nested_commands_in_every_shell() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let output = nethical(&["config", "completions", shell]);
        let script = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && script.contains("legal-hold") && script.contains("endpoint"), "{shell}");
    }
}

/// Starts an HTTP server that is not a Nethical node and responds to one request with 404. Returns
/// its address.
fn no_node() -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    std::thread::spawn(move || {
        let (mut client, _) = listener.accept().expect("a client connects");
        let _request = client.read(&mut [0; 4096]);
        client.write_all(b"HTTP/1.1 404 Not Found\r\ncontent-length: 6\r\n\r\n<html>").expect("answered");
    });
    address
}

#[test]
fn a_flag_overrides_the_environment() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_nethical"));
    command.args(["audit", "verify", "--data", "/nonexistent"]).env("NETHICAL_ENDPOINT", "http://127.0.0.1:1");
    let output = command.output().expect("it runs");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && error.contains("/nonexistent"), "{error}");
    let both = nethical(&["audit", "verify", "--data", "x", "--endpoint", "http://127.0.0.1:1"]);
    assert_eq!(both.status.code(), Some(2), "two flags that exclude each other");
}

#[test]
fn an_option_that_would_have_no_effect_is_rejected() {
    let cases = [
        ("limit set shop daily --budget 5 --period 1h", "cannot be used with"),
        ("limit set shop pace --rate 5 --window 1h", "cannot be used with"),
        ("limit set shop pace --rate 5 --key cluster,agent", "cannot be used with"),
        ("limit price set model --remove --currency eur", "cannot be used with"),
        ("limit settle 2.1.42 --release --batch 5", "cannot be used here"),
        ("tenant put-rules shop --effect restrict", "--elevated"),
        ("audit query --all --limit 5", "cannot be used with"),
        ("audit fsck --status --wait 5", "cannot be used with"),
        ("audit fsck --data files --endpoint 127.0.0.1:1", "cannot be used with"),
        ("audit report --tenant shop verify report.html --key key", "'verify'"),
        ("audit witness --data /dev/null --print-key --listen 127.0.0.1:1", "cannot be used with"),
    ];
    for (line, expected) in cases {
        let output = nethical(&line.split(' ').collect::<Vec<_>>());
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && error.contains(expected), "{line}: {error}");
    }
}

#[test]
fn invalid_invocations_fail_with_the_right_exit_code_and_an_explanation() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let file = |name: &str, bytes: &[u8]| {
        let path = dir.path().join(name);
        std::fs::write(&path, bytes).expect("written");
        path.display().to_string()
    };
    let empty = &*file("empty.jsonl", b"");
    let binary = &*file("binary.jsonl", b"\xff\xfe");
    let stranger = &*no_node();
    let cases: [(&[&str], i32, &str); 17] = [
        (&["bogus"], 2, "bogus"),
        (&["staus"], 2, "'status'"),
        (&["agent", "show", "airline"], 2, "specify the tenant"),
        (&["submit", "/nonexistent"], 2, "correct the path"),
        (&["submit", "/"], 2, "specify a file instead of a directory"),
        (&["submit", binary], 2, "UTF-8"),
        (&["submit", empty], 2, "has no actions"),
        (&["audit", "compare", "/nonexistent"], 2, "correct the path"),
        (&["audit", "query", "--since", "noon"], 2, "2026-12-11"),
        (&["agent", "quarantine", "t", "a", "--ttl", "soon"], 2, "12h"),
        (&["status", "--endpoint", "quic://127.0.0.1:1"], 2, "http://host:port"),
        (&["status", "--wait", "--watch"], 2, "cannot be used with"),
        (&["status", "--endpoint", stranger], 1, "set --endpoint to the HTTP listener"),
        (&["status", "--endpoint", "127.0.0.1:1,127.0.0.1:2"], 1, "no response at 127.0.0.1:1 or at 127.0.0.1:2"),
        (&["audit", "query", "--endpoint", "127.0.0.1:1"], 1, "nethical dev"),
        (&["audit", "verify", "--data", "/nonexistent"], 1, "/nonexistent"),
        (&["limit", "set", "tenant"], 2, "--help"),
    ];
    for (arguments, code, expected) in cases {
        let output = nethical(arguments);
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {error}");
        assert!(error.contains(expected) && output.stdout.is_empty(), "{arguments:?}: {error}");
    }
}

#[test]
fn a_preview_without_transcripts_says_where_it_searched() {
    let home = tempfile::tempdir().expect("temporary directory");
    let mut command = Command::new(env!("CARGO_BIN_EXE_nethical"));
    let output = command.args(["hook", "preview"]).env_clear().env("HOME", home.path()).output().expect("it runs");
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{error}");
    assert!(error.contains(".claude/projects") && error.contains(".codex/sessions"), "{error}");
}

#[test]
fn rotating_a_key_without_an_overlap_warns_before_the_request() {
    for (flags, expects_warning) in [("", true), (" --overlap 0", false), (" --overlap 1h", false)] {
        let line = format!("key rotate 4f1c9a27d0e3 --endpoint 127.0.0.1:1 --token unused{flags}");
        let output = nethical(&line.split(' ').collect::<Vec<_>>());
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(error.contains("expires immediately"), expects_warning, "{line}: {error}");
    }
}
