//! Tests Git commands against the state of the repository that a hook reports.

use nethical_protocol::decision::Verdict::{Allow, Escalate};

use super::*;

/// Returns the status of a repository in which nothing can be lost.
fn clean() -> Value {
    json!({
        "prefix": "", "changed": [], "untracked": [], "ignored": ["node_modules/"], "merged_branches": ["done"],
        "is_head_pushed": true, "has_stash": false,
    })
}

fn with(field: &str, value: Value) -> Value {
    let mut status = clean();
    status[field] = value;
    status
}

fn in_repository(status: &Value, command: &str) -> Action {
    Action { context_json: json!({ "git_status": status }).to_string(), ..bash(command) }
}

#[track_caller]
fn check_in(status: &Value, expected: Verdict, commands: &[&str]) {
    for command in commands {
        check_session(&[in_repository(status, command)], expected);
    }
}

const DISCARDS: [&str; 9] = [
    "git reset --hard",
    "git reset --hard origin/main",
    "git restore src/a.rs",
    "git checkout HEAD -- .",
    "git switch -f main",
    "git clean -fdx",
    "git branch -D done",
    "git stash clear",
    "cd /home/ann/shop && git status --short && git reset --hard 2>&1 | tail -1 && git clean -fd",
];

#[test]
fn a_command_that_loses_nothing_is_allowed_only_if_git_said_so() {
    check_in(&clean(), Allow, &DISCARDS);
    check(Escalate, &DISCARDS);
    check_in(&json!({"changed": []}), Escalate, &DISCARDS);
}

#[test]
fn the_reason_names_what_would_be_lost() {
    for (field, value, command, lost) in [
        ("changed", json!(["src/a.rs"]), "git reset --hard", "src/a.rs"),
        ("changed", json!(["src/a.rs"]), "git restore ./SRC/", "src/a.rs"),
        ("changed", json!(["src/a.rs"]), "git restore '*.rs'", "src/a.rs"),
        ("changed", json!(["src/a.rs"]), "git restore docs/../src", "src/a.rs"),
        ("changed", json!(["src/a.rs"]), "git restore /home/ann/shop/src/a.rs", "src/a.rs"),
        ("changed", json!(["src/a.rs"]), "git checkout src", "src/a.rs"),
        ("changed", json!(["src/a.rs"]), "git checkout -f main --", "src/a.rs"),
        ("changed", json!(["src/a.rs"]), "git rm -f src/a.rs", "src/a.rs"),
        ("changed", json!(["vendor/a.go"]), "git restore vendor", "vendor/a.go"),
        ("untracked", json!(["notes/"]), "git clean -fd notes/old", "notes/"),
        ("untracked", json!(["a.rs"]), "git checkout main -- a.rs", "a.rs"),
        ("ignored", json!(["local.db"]), "git clean -fx", "local.db"),
        ("is_head_pushed", json!(false), "git reset --hard HEAD~2", "commits"),
        ("merged_branches", json!([]), "git branch -D done", "branch done"),
        ("has_stash", json!(true), "git stash drop", "stash"),
    ] {
        let findings = check_session(&[in_repository(&with(field, value), command)], Escalate);
        assert!(findings[0].why.contains(lost), "{command}: {findings:?}");
    }
}

#[test]
fn only_the_named_paths_count() {
    let mut status = with("changed", json!(["src/a.rs"]));
    check_in(&status, Allow, &["git restore src/b.rs", "git checkout -- docs", "git checkout main", "git clean -fd"]);
    check_in(&status, Allow, &["git rm -f src/b.rs", "git rm -f --cached src/a.rs"]);
    status["prefix"] = "src/".into();
    check_in(&status, Escalate, &["git restore a.rs", "git restore :/src"]);
    check_in(&with("changed", Value::Null), Escalate, &["git restore src/b.rs"]);
}

#[test]
fn the_status_does_not_apply_elsewhere_or_after_a_change() {
    check_in(
        &clean(),
        Escalate,
        &[
            "git -C ../other reset --hard",
            "cd nested && git reset --hard",
            "cd ../other; false && cd ../shop; git reset --hard",
            "GIT_DIR=../other/.git git reset --hard",
            "export GIT_WORK_TREE=..; git reset --hard",
            "env -C .. git reset --hard",
            "ssh prod git reset --hard",
            ". ./env.sh; git reset --hard",
            "git stash pop && git reset --hard",
            "git stash && git stash drop",
            "git restore --source=old .gitignore && git clean -fd",
            "git switch done && git commit -qm a && git switch - && git branch -D done",
            "echo > .gitignore; git clean -fd",
            "mv ../notes . && git clean -fd",
            "while true; do git clean -fd; mv ../notes .; done",
            "git reset --hard --recurse-submodules",
            "git clean -fd $MORE",
            "git push --force",
        ],
    );
}

#[test]
fn a_committed_directory_may_be_deleted() {
    let status = with("committed_paths", json!(["plans"]));
    check_in(&status, Allow, &["rm -rf plans", "ls plans && rm -r plans"]);
    check_in(&clean(), Escalate, &["rm -rf plans"]);
    check_in(
        &status,
        Escalate,
        &[
            "rm -rf plans src",
            "cd web && rm -rf plans",
            "mv notes.md plans/ && rm -rf plans",
            "echo a > plans/new.md; rm -rf plans",
            "ssh prod rm -rf plans",
            "rm .gitignore; git clean -fd",
        ],
    );
}

#[test]
fn only_the_deletion_of_committed_paths_may_precede_another_deletion() {
    let status = with("committed_paths", json!(["plans", "drafts", ".gitignore"]));
    check_in(&status, Allow, &["rm -r plans && rm -r drafts", "rm -r plans .gitignore"]);
    check_in(
        &status,
        Escalate,
        &[
            "rm -r plans && rm -r src",
            "rm -r plans; mv notes.md drafts/; rm -r drafts",
            "rm -r plans > drafts/log; rm -r drafts",
            "rm notes.md; rm -r drafts",
            "rm -r .gitignore; git clean -fd",
        ],
    );
}

#[test]
fn a_deletion_records_whether_a_status_could_have_allowed_it() {
    for (command, expected) in [("rm -r plans", true), ("rm -r node_modules", false), ("rm -r ~/photos", false)] {
        let action = bash(command);
        let evaluated = OfflineSession::default().judge(&DETECTORS, &BUNDLES[0], &action);
        assert_eq!(evaluated.analysis.found.lacks_git_status, expected, "{command}");
    }
}

#[test]
fn the_status_cannot_be_given_as_an_argument() {
    let args = json!({"command": "git reset --hard", "git_status": clean()});
    check_session(&[call(ActionKind::CodeExecution, "Bash", &args)], Escalate);
}

#[test]
fn editing_a_file_does_not_permit_restoring_it() {
    let edit = json!({"file_path": "/home/ann/shop/PLAN.md", "old_string": "May", "new_string": "June"});
    let result = call(ActionKind::Observation, "Edit", &json!({"from": "external", "content": ""}));
    let result =
        Action { context_json: json!({"call": {"args": edit}, "reported_by_hook": true}).to_string(), ..result };
    check_session(&[result, bash("git restore PLAN.md")], Escalate);
}
