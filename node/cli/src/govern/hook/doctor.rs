//! `nethical doctor`: checks this user's hooks and the nodes that they use, and suggests a fix for
//! each problem.

use clap::ValueEnum;
use reqwest::Method;
use serde::Serialize;
use serde_json::Value;

use nethical_protocol::api::GetCaller;
use nethical_protocol::control::caller::Permission;
use nethical_protocol::request::Mode;

use super::client::Hook;
use super::coder::{self, CodingAgent};
use super::installed::{self, Installed};
use super::service;
use crate::output::{Exit, Format, print_line, stop};

/// Timeout for a node's readiness check.
const READY_WAIT: std::time::Duration = std::time::Duration::from_secs(2);

/// The paths of Claude Code's project settings, relative to the current directory.
const PROJECT_SETTINGS: [&str; 2] = [".claude/settings.json", ".claude/settings.local.json"];

/// The description and example at the end of `nethical doctor --help`.
pub const HELP: &str = "Checks each hook that `nethical hook install` added to a coding agent. The checks cover the \
    agent's settings file, the Nethical nodes and the API key. The command requests a decision for a test tool \
    call, which is recorded in the audit trail. A removed hook raises the alarm `hook-bypassed`.\n\n\
    Exits with 10 if a check fails.\n\n\
    Example:\n  nethical doctor";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Ok,
    Warning,
    Failed,
}

/// The result of one check. For a warning or failure, `detail` ends with a suggested fix.
#[derive(Debug, Serialize)]
struct Check {
    subject: &'static str,
    state: State,
    detail: String,
}

/// Runs `nethical doctor`.
pub async fn run(format: Format) -> anyhow::Result<()> {
    let all = installed::load()?;
    let mut checks = Vec::new();
    for one in &all {
        let mut found = vec![check_settings(one).await];
        found.extend(check_nodes(&one.hook).await);
        checks.extend(found.into_iter().map(|(state, detail)| Check {
            subject: one.hook.coder.route(),
            state,
            detail,
        }));
    }
    for &coder in CodingAgent::value_variants() {
        if coder.is_present() && all.iter().all(|one| one.hook.coder != coder) {
            let detail = format!("no hook is installed. Run `nethical hook install {}`.", coder.route());
            checks.push(Check { subject: coder.route(), state: State::Warning, detail });
        }
    }
    if all.is_empty() {
        let detail = "no hook is installed. Run `nethical hook install`.".to_owned();
        checks.push(Check { subject: "hooks", state: State::Failed, detail });
    }
    if let Some(one) = all.iter().find(|one| one.hook.asks_laptop_node()) {
        let again = one.hook.install_command();
        let (state, detail) = match service::is_installed() {
            true => (State::Ok, "the node starts when you log in".to_owned()),
            false => (State::Warning, format!("the node will not survive a reboot. Run `{again}` to restart it.")),
        };
        checks.push(Check { subject: "service", state, detail });
    }
    format.print(&checks, || checks.iter().try_for_each(print))?;
    match checks.iter().filter(|check| check.state == State::Failed).count() {
        0 => Ok(()),
        failed => Err(stop(Exit::Unhealthy, format!("{failed} of {} checks failed", checks.len()))),
    }
}

fn print(Check { subject, state, detail }: &Check) -> anyhow::Result<()> {
    let mark = match state {
        State::Ok => "ok",
        State::Warning => "warning",
        State::Failed => "FAILED",
    };
    print_line(&format!("{mark:<8}{subject:<13}{detail}"))
}

async fn check_settings(one: &Installed) -> (State, String) {
    let settings = one.settings.display();
    let again = one.hook.install_command();
    if !one.is_currently_active() {
        one.hook.report_removal().await;
        let repair = format!("Remove `disableAllHooks` if it is there, and run `{again}`.");
        return (State::Failed, format!("the hook in {settings} was removed, changed or disabled. {repair}"));
    }
    if !one.binary.exists() {
        return (State::Failed, format!("the hook's binary {} is missing. Run `{again}`.", one.binary.display()));
    }
    let is_off = |path: &&str| {
        let settings = std::fs::read_to_string(path).ok().and_then(|text| serde_json::from_str::<Value>(&text).ok());
        one.hook.coder == CodingAgent::ClaudeCode
            && settings.is_some_and(|settings| settings["disableAllHooks"] == true)
    };
    if let Some(path) = PROJECT_SETTINGS.into_iter().find(is_off) {
        return (State::Failed, format!("{path} disables your hooks in this project. Remove `disableAllHooks`."));
    }
    match one.hook.options.observe {
        false if one.hook.coder == CodingAgent::Codex => {
            (State::Ok, format!("the hook is in {settings}; it runs only if you have trusted it under /hooks"))
        }
        true => (State::Warning, format!("the hook in {settings} only records calls. Reinstall it without --observe.")),
        false => (State::Ok, format!("the hook is in {settings}")),
    }
}

/// Makes a test call, and checks each node's readiness and the permissions of the hook's API key.
async fn check_nodes(hook: &Hook) -> Vec<(State, String)> {
    let answer = match hook.try_command("ls", Mode::Enforce).await {
        Ok(answer) => answer,
        Err(why) => return vec![(State::Failed, format!("the test call got no decision ({why}). {}", hook.remedy()))],
    };
    let summary = format!("test call `ls`: {}", coder::describe_answer(&answer));
    let mut found = vec![match coder::reason_in(&answer) {
        None => (State::Ok, summary),
        Some(_) => {
            (State::Failed, format!("{summary} Check `nethical hold list` and `nethical policy show --effective`."))
        }
    }];
    let mut permissions = None;
    for node in hook.endpoints.iter().filter_map(|endpoint| hook.connect(endpoint).ok()) {
        if !matches!(node.request(Method::GET, &["readyz"], &[]).within(READY_WAIT).answer().await, Ok((200, _))) {
            found.push((State::Warning, format!("{} is not ready. Check `nethical status`.", node.origin())));
        } else if permissions.is_none() {
            permissions = node.call(GetCaller {}).await.ok().map(|caller| caller.permissions);
        }
    }
    found.extend(permissions.map(|permissions| {
        match permissions.iter().all(|permission| matches!(permission, Permission::Decide | Permission::Assert)) {
            true => (State::Ok, "the hook's API key can only request decisions".to_owned()),
            false => (
                State::Failed,
                "the hook's API key has too many permissions. Use an API key with the role `agent`.".to_owned(),
            ),
        }
    }));
    found
}
