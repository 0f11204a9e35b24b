//! Adds the [local facts](nethical_analysis::local) of a tool call to its hook event.
//!
//! The hook runs outside the agent's sandbox, so it must not interpret files that the agent controls.
//! It only analyses the call, checks whether the named paths exist or are links, and finds their Git work
//! trees. If the call needs other facts, a [confined child process](child) collects them. If that
//! fails, the event reports the failure, and the node asks before anything that depends on the
//! missing facts.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::value::RawValue;
use serde_json::{Value, json};

use nethical_analysis::local::{LOCAL_FACTS, LocalFactQueries, LocalFacts, Removal, Script, ScriptRun};
use nethical_analysis::paths::HOME_DIRECTORIES_FIELD;
use nethical_analysis::{glob, workspace_of};
use nethical_protocol::action::{Action, ActionKind};

use super::coding_agent::CodingAgent;
use super::event::Event;
use super::sandbox;
use crate::enforcement::home_directories;

pub mod child;
mod files;
mod git;
mod links;
mod losses;
mod paths;
mod relocated;
mod scripts;
mod session;
#[cfg(test)]
mod tests;
mod work_trees;

use child::{InitialFacts, Job, Request};
use paths::KnownDirectories;
use session::{Baseline, SessionStore};
use work_trees::WorkTreeSearch;

/// The name of the directory with the state of sessions.
pub const SESSIONS_DIRECTORY: &str = "sessions";
/// Time limit for listing the files that predate a prompt.
const BASELINE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for collecting the facts of one call.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size of a session's baseline, in bytes.
const BASELINE_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// Maximum size of the facts of one call, in bytes.
const FACTS_BYTES_MAX: u64 = 64 * 1024;
/// Environment variables that direct the agent's Git to another repository than that of its directory.
const GIT_REDIRECTIONS: [&str; 4] = ["GIT_COMMON_DIR", "GIT_DIR", "GIT_INDEX_FILE", "GIT_WORK_TREE"];
/// Tools that only wait, often for minutes, for the user or for a subagent that reports its own calls.
const WAITING_TOOLS: [&str; 4] = ["Agent", "AskUserQuestion", "ExitPlanMode", "Task"];

/// Sets the fields `workspace`, `home_directories`, `sandboxed` and `local_facts` of an event, or removes
/// them if they do not apply. Also updates the state of the event's session in `directory`.
pub async fn add_local_facts(coding_agent: CodingAgent, event: &mut Event, directory: Option<&Path>) {
    let needs_sandbox_check = sandbox::set_sandboxed_field(coding_agent, event);
    add_file_facts(event, directory, needs_sandbox_check).await;
}

/// The part of [`add_local_facts`] that does not depend on the coding agent. `needs_sandbox_check` is the result
/// of [`sandbox::set_sandboxed_field`].
pub async fn add_file_facts(event: &mut Event, directory: Option<&Path>, needs_sandbox_check: bool) {
    event.set("workspace", std::env::var("CLAUDE_PROJECT_DIR").ok().filter(|workspace| !workspace.is_empty()));
    event.set(HOME_DIRECTORIES_FIELD, Some(home_directories()));
    // Only the hook may provide this field, so remove any value that the event came with.
    event.set(LOCAL_FACTS, None::<LocalFacts>);

    let workspace = workspace_of(&directory_action(event));
    let store = SessionStore::for_event(event, directory);
    if store.needs_baseline(event.is_prompt()) {
        store.save_baseline(scan(workspace.as_deref(), &store, Job::ScanBaseline).await);
    }

    let queries = queries_for_event(event);
    if event.is_report() && !event.is_prompt() {
        // Files that change while a tool only waits are not that tool's work.
        let has_only_waited =
            event.field::<String>("tool_name").is_some_and(|name| WAITING_TOOLS.contains(&name.as_str()));
        if !has_only_waited {
            store.record_completion(if event.has_failed() { LocalFactQueries::default() } else { queries });
        }
        return;
    }
    store.record_start();
    if event.is_prompt() {
        return;
    }

    // The user's changes in another work tree must be known before the agent adds its own.
    let directories = KnownDirectories::new(workspace.as_deref());
    let work_trees = store.add_work_trees(other_changed_work_trees(&queries, &directories));
    if !work_trees.is_empty()
        && let Some(baseline) = scan(workspace.as_deref(), &store, Job::ExtendBaseline { work_trees }).await
    {
        store.save_baseline(Some(baseline));
    }

    inspect_call(event, queries, &directories, workspace, store, needs_sandbox_check).await;
}

/// Runs a job that returns a baseline. Returns `None` if the child fails.
async fn scan(workspace: Option<&str>, store: &SessionStore, job: Job) -> Option<Baseline> {
    let request = Request { workspace: workspace.map(str::to_owned), store: store.clone(), job };
    serde_json::from_slice(&child::run(&request, BASELINE_TIMEOUT, BASELINE_BYTES_MAX).await).ok()
}

/// Returns the real roots of the work trees in which a call changes files, except for that of the workspace.
fn other_changed_work_trees(queries: &LocalFactQueries, directories: &KnownDirectories) -> BTreeSet<PathBuf> {
    let changed = queries.changed.iter().filter_map(|text| directories.absolute_path(text));
    let mut roots: BTreeSet<PathBuf> = changed.filter_map(|path| work_trees::innermost(&path)).collect();
    if !roots.is_empty()
        && let Some(own) = directories.workspace.as_deref().and_then(work_trees::innermost)
    {
        roots.remove(&own);
    }
    roots
}

/// Returns the work trees of the `located` paths and of the targets of the links in `facts`. The list is empty if
/// the workspace is the only one, because patterns start there anyway.
fn find_work_trees(
    located: &BTreeSet<(String, bool)>,
    facts: &LocalFacts,
    directories: &KnownDirectories,
    workspace: Option<&str>,
) -> Vec<String> {
    if located.is_empty() {
        return Vec::new();
    }
    let mut search = WorkTreeSearch::new(directories);
    let link_targets = facts.links.iter().flat_map(|links| links.values().flatten().flatten());
    for path in link_targets.map(String::as_str).chain(workspace) {
        search.add(path, false);
    }
    for (path, is_recursive) in located {
        search.add(path, *is_recursive);
    }
    let roots = search.into_roots();
    if roots.iter().all(|root| Some(root.as_str()) == workspace) { Vec::new() } else { roots }
}

/// Answers the `queries` of a tool call that is about to run, and adds the results to its event.
/// Starts the child process only if a query needs it.
async fn inspect_call(
    event: &mut Event,
    mut queries: LocalFactQueries,
    directories: &KnownDirectories,
    workspace: Option<String>,
    store: SessionStore,
    needs_sandbox_check: bool,
) {
    let has_removals = !queries.removals.is_empty();
    let located = std::mem::take(&mut queries.located);
    let child_queries = queries_for_child(queries, directories);
    let needs_links = !child_queries.followed.is_empty();
    let needs_losses = !child_queries.removals.is_empty();
    let unread_scripts: Vec<(ScriptRun, Option<Script>)> =
        child_queries.scripts.iter().map(|run| (run.clone(), None)).collect();
    let needs_scripts = !unread_scripts.is_empty();
    let mut output = Vec::new();
    if needs_sandbox_check || needs_links || needs_losses || needs_scripts {
        let sandbox_event = needs_sandbox_check.then(|| serde_json::to_string(event).ok()).flatten();
        let job = Job::Inspect { local_fact_queries: child_queries, sandbox_event };
        let request = Request { workspace: workspace.clone(), store, job };
        output = child::run(&request, INSPECTION_TIMEOUT, FACTS_BYTES_MAX).await;
    }

    let mut lines = output.split(|byte| *byte == b'\n');
    let initial = lines.next().and_then(|line| serde_json::from_slice::<InitialFacts>(line).ok());
    let read_scripts = lines.next().and_then(|line| serde_json::from_slice(line).ok());
    let losses = lines.next().and_then(|line| serde_json::from_slice(line).ok());
    if needs_sandbox_check {
        event.set("sandboxed", initial.as_ref().is_some_and(|initial| initial.is_sandboxed).then_some(true));
    }
    // `None` tells the node that the child failed. An empty value means that there is nothing to
    // report.
    let mut facts = LocalFacts {
        links: if needs_links { initial.map(|initial| initial.links) } else { Some(Default::default()) },
        losses: if needs_losses { losses } else { Some(Vec::new()) },
        scripts: read_scripts.unwrap_or(unread_scripts),
        ..LocalFacts::default()
    };
    facts.work_trees = find_work_trees(&located, &facts, directories, workspace.as_deref());
    facts.relocated = relocated::find(directories);
    let is_needed =
        needs_links || needs_scripts || has_removals || !facts.work_trees.is_empty() || !facts.relocated.is_empty();
    event.set(LOCAL_FACTS, is_needed.then_some(facts));
}

/// Returns an action that has only the working directory, the workspace and the home directory of an event.
fn directory_action(event: &Event) -> Action {
    let workspace = event.field::<String>("workspace");
    let homes = event.field::<Vec<String>>(HOME_DIRECTORIES_FIELD);
    Action {
        kind: ActionKind::ToolCall,
        resource_type: "cwd".to_owned(),
        resource_id: event.field("cwd").unwrap_or_default(),
        context_json: json!({ "workspace": workspace, HOME_DIRECTORIES_FIELD: homes }).to_string(),
        ..Action::default()
    }
}

/// Returns the local fact queries of the tool call that an event announces or reports.
fn queries_for_event(event: &Event) -> LocalFactQueries {
    let name = event.field::<String>("tool_name").or_else(|| event.field("toolName"));
    let input = event.field::<Box<RawValue>>("tool_input").or_else(|| event.field("toolArgs"));
    let Some((name, input)) = name.zip(input) else { return LocalFactQueries::default() };

    // Some agents encode the arguments as a string, and some tools take only a string.
    let args_json = match serde_json::from_str::<String>(input.get()) {
        Ok(text) if text.trim_start().starts_with('{') => text,
        Ok(text) => json!({ "input": text }).to_string(),
        Err(_) => input.get().to_owned(),
    };
    let is_file_tool = serde_json::from_str::<Value>(&args_json).is_ok_and(|args| args["file_path"].is_string());
    let mut queries = nethical_analysis::local_fact_queries(&Action { name, args_json, ..directory_action(event) });
    // The agent knows the content of a file that it has edited.
    if is_file_tool && event.is_report() && queries.removals.is_empty() {
        queries.read.extend(queries.changed.iter().cloned());
    }
    queries
}

/// Returns the queries that need the child process. Most paths have no links, and most files that
/// a command writes do not exist yet.
fn queries_for_child(mut queries: LocalFactQueries, directories: &KnownDirectories) -> LocalFactQueries {
    let may_exist =
        |path: &str| glob::is_pattern(path) || directories.absolute_path(path).is_some_and(|path| path.exists());
    queries.followed.retain(|path| links::may_have_link(path, directories));
    queries.removals.retain(|removal| match removal {
        Removal::Delete { .. } => true,
        Removal::Overwrite { path } | Removal::Rewrite { path } | Removal::Copy { to: path, .. } => may_exist(path),
        Removal::Git { .. } => GIT_REDIRECTIONS.iter().all(|name| std::env::var_os(name).is_none()),
    });
    // One script beyond the limit is enough to make the call need approval.
    let existing = std::mem::take(&mut queries.scripts).into_iter().filter(|run| scripts::may_exist(run, directories));
    queries.scripts = existing.take(scripts::RUNS_MAX + 1).collect();
    queries
}
