//! `nethical hook preview`: replays coding agent transcripts against a policy bundle, and prints
//! which tool calls would have been interrupted and why. The command needs no cluster, modifies no
//! files and sends no data anywhere.

mod transcript;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use clap::Args;
use serde::Serialize;

use nethical_analysis::detect::redact::{Mode, Redactor, parse_obligation};
use nethical_analysis::detect::{Detectors, INJECTION};
use nethical_analysis::footprint::display_text;
use nethical_analysis::text::normalise::Form;
use nethical_analysis::{Danger, Value};
use nethical_cli::files::read_input;
use nethical_cli::output::{self, Exit, Format, exit_error};
use nethical_cli::policy::{layer, validate};
use nethical_policy::layer::Base;
use nethical_policy::offline::OfflineSession;
use nethical_policy::{Bundle, Evaluated, dotenv};
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::control::Redaction;
use nethical_protocol::decision::Verdict;
use nethical_protocol::media::Media;

use crate::server::http::HookEvent;

/// Transcript locations of Claude Code and Codex. Each entry has three parts: the environment
/// variable that sets the agent's directory, the default for that directory (relative to the user's
/// home directory), and the subdirectory with the transcripts.
const TRANSCRIPT_DIRECTORIES: [(&str, &str, &str); 2] =
    [("CLAUDE_CONFIG_DIR", ".claude", "projects"), ("CODEX_HOME", ".codex", "sessions")];
/// The tool arguments that best summarize a call, in order of preference.
const DESCRIPTIVE_ARGUMENTS: [&str; 5] = ["command", "file_path", "url", "path", "prompt"];

/// Appended to the reason of an interruption that depends on the state of files.
const NO_LOCAL_FACTS: &str = " (transcripts do not record the state of files; the installed hook inspects them, \
    and may allow this command if nothing would be lost)";

/// Arguments of `nethical hook preview`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  nethical hook preview\n  \
    nethical hook preview ~/.claude/projects/shop --bundle mine.cedar")]
pub struct PreviewArgs {
    /// Transcript files of past Claude Code or Codex sessions, or directories that contain them.
    /// Defaults to all your transcripts.
    #[arg(value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Cedar policy file to check the past tool calls against. Unless it names another base, it is
    /// layered on the policy that `nethical hook install` activates.
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
}

/// The output of `-o json`.
#[derive(Debug, Default, Serialize)]
struct Report {
    sessions: usize,
    sessions_interrupted: usize,
    calls: usize,
    /// Number of tool results and prompts.
    results: usize,
    /// Number of tool results and prompts that would have been redacted. Redaction is not an
    /// interruption.
    results_redacted: usize,
    /// The causes of the interruptions, most frequent first.
    causes: Vec<Cause>,
    interruptions: Vec<Interruption>,
    /// Files and lines that could not be read or parsed.
    skipped: Vec<String>,
}

/// The number of interruptions with one cause, and the number of sessions in which they occurred.
#[derive(Debug, Serialize)]
struct Cause {
    cause: String,
    interruptions: usize,
    sessions: usize,
}

#[derive(Debug, Serialize)]
struct Interruption {
    /// The id of the strictest matching rule, followed by the worst danger if there is one.
    cause: String,
    file: String,
    line: usize,
    /// What would have happened: `asked` (the call needed approval), `denied`, or `withheld` (the
    /// content was kept from the model).
    outcome: &'static str,
    tool: String,
    /// The start of the tool call, or of the suspected prompt injection in a tool result. Secrets
    /// are masked.
    excerpt: String,
    dangers: Vec<Danger>,
    rules: Vec<String>,
    reason: String,
}

/// Replays the transcripts and prints the report.
pub fn run(args: &PreviewArgs, format: Format) -> anyhow::Result<()> {
    let base = Base::CODING_AGENT;
    let name = args.bundle.as_deref().map_or_else(|| base.name.to_owned(), |path| path.display().to_string());
    let text = args.bundle.as_deref().map_or_else(|| Ok(base.empty_layer()), read_input)?;
    let checked = layer::expand(&name, &text, base.name).and_then(|text| Bundle::check(&text));
    let bundle = checked.map_err(|problems| validate::invalid_policy_error(&name, &problems))?;

    let roots = if args.paths.is_empty() { default_transcript_directories() } else { args.paths.clone() };
    let mut files = Vec::new();
    // A default directory is missing if its coding agent has never run.
    for root in roots.iter().filter(|root| !args.paths.is_empty() || root.is_dir()) {
        collect_transcripts(root, &mut files)?;
    }

    let detectors = bundle.detectors(&Detectors::new());
    let mut report = Report::default();
    let progress = output::progress_bar(files.len() as u64, "transcripts");
    for file in progress.wrap_iter(files.iter()) {
        report.replay(file, &detectors, &bundle);
    }
    progress.finish_and_clear();

    report.causes = group_by_cause(&report.interruptions);
    report.skipped.iter().for_each(|skipped| output::eprint_line(&output::sanitize(&format!("skipped {skipped}"))));
    if report.sessions == 0 {
        let searched: Vec<String> = roots.iter().map(|root| root.display().to_string()).collect();
        let message = format!(
            "there is nothing to preview: no Claude Code or Codex transcript with a tool call was found in {}. Use one \
             of these agents first, or run `nethical hook preview PATH` if your transcripts are elsewhere",
            searched.join(" or ")
        );
        return Err(exit_error(Exit::Failed, message));
    }
    format.print(&report, || report.print())
}

/// Returns the paths of the [`TRANSCRIPT_DIRECTORIES`], which may not exist.
fn default_transcript_directories() -> Vec<PathBuf> {
    let resolve = |(variable, default, subdirectory): (&str, &str, &str)| {
        let configured = std::env::var_os(variable).map(PathBuf::from);
        let agent_dir = configured.or_else(|| Some(std::env::home_dir()?.join(default)))?;
        Some(agent_dir.join(subdirectory))
    };
    TRANSCRIPT_DIRECTORIES.into_iter().filter_map(resolve).collect()
}

/// Adds `path` to `files` if it is a file. For a directory, recursively adds its `.jsonl` files in
/// sorted order, without following symbolic links to directories.
fn collect_transcripts(path: &Path, files: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    if !path.is_dir() {
        files.push(path.to_owned());
        return Ok(());
    }
    let entries = std::fs::read_dir(path).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut children: Vec<PathBuf> = entries.map_err(|error| output::unreadable_file_error(path, &error))?;
    children.retain(|path| {
        path.is_dir() && !path.is_symlink() || path.extension().is_some_and(|extension| extension == "jsonl")
    });
    children.sort();
    children.iter().try_for_each(|path| collect_transcripts(path, files))
}

/// Groups interruptions by cause, most frequent first.
fn group_by_cause(interruptions: &[Interruption]) -> Vec<Cause> {
    let mut files_by_cause: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for interruption in interruptions {
        files_by_cause.entry(&interruption.cause).or_default().push(&interruption.file);
    }
    let mut causes = Vec::new();
    for (cause, files) in files_by_cause {
        let sessions = files.iter().collect::<BTreeSet<_>>().len();
        causes.push(Cause { cause: cause.to_owned(), interruptions: files.len(), sessions });
    }
    causes.sort_by_key(|cause| Reverse(cause.interruptions));
    causes
}

/// Returns `true` if the action is an observation whose content an obligation would change.
fn is_redacted(action: &Action, evaluated: &Evaluated<'_>, detectors: &Detectors) -> bool {
    let policies = evaluated.obligations.iter().filter_map(|id| parse_obligation(id)?.ok()).map(|(policy, _)| policy);
    let changes_content = |policy: Redaction| {
        let (_, spans) = Redactor::new(detectors, policy, Mode::Mask).redact(&action.args_json, Form::Json);
        !spans.is_empty() || dotenv::masked_path(action).is_some()
    };
    action.kind == ActionKind::Observation && policies.max().is_some_and(changes_content)
}

/// Parses the next line of a transcript. Returns the actions of each hook event in it.
fn parse_actions(reader: &mut transcript::Reader, line: &str) -> anyhow::Result<Vec<Vec<Action>>> {
    let mut actions_by_event = Vec::new();
    for event in reader.parse_line(line)? {
        let json = event.to_string();
        actions_by_event.push(HookEvent::parse(&json)?.actions(Action::default()));
    }
    Ok(actions_by_event)
}

impl Report {
    /// Replays one transcript. Every call is assumed to have run, as it did in the transcript, even
    /// if the policy would have denied it.
    fn replay(&mut self, path: &Path, detectors: &Detectors, bundle: &Bundle) {
        let transcript = match read_input(path) {
            Ok(transcript) => transcript,
            Err(error) => return self.skipped.push(format!("{error:#}")),
        };
        let file = path.display().to_string();
        let calls_before = self.calls;
        let interruptions_before = self.interruptions.len();
        let mut reader = transcript::Reader::default();
        let mut session = OfflineSession::default();
        for (line, text) in (1..).zip(transcript.lines()).filter(|(_, text)| !text.trim().is_empty()) {
            let mut actions = match parse_actions(&mut reader, text) {
                Ok(actions) => actions,
                Err(error) => {
                    self.skipped.push(format!("{file}:{line}: {error}"));
                    continue;
                }
            };
            for action in actions.iter_mut().flatten() {
                // As in a node, the policy sees only references to the media in an action.
                Media::extract_from(action);
                let action = &*action;
                if action.kind == ActionKind::Observation {
                    self.results += 1;
                } else {
                    self.calls += 1;
                }

                let evaluated = session.evaluate(detectors, bundle, action);
                if !evaluated.evaluation.verdict.0.is_allowed() {
                    self.interruptions.push(Interruption::new(&file, line, action, &evaluated, detectors, bundle));
                } else if is_redacted(action, &evaluated, detectors) {
                    self.results_redacted += 1;
                }
            }
        }

        if !reader.is_transcript() {
            self.skipped.push(format!("{file}: the file contains no Claude Code or Codex messages"));
        }
        // A transcript without tool calls does not count as a session.
        if self.calls > calls_before {
            self.sessions += 1;
            self.sessions_interrupted += usize::from(self.interruptions.len() > interruptions_before);
        }
    }

    fn print(&self) -> anyhow::Result<()> {
        for Cause { cause, interruptions, sessions } in &self.causes {
            let heading = format!("{cause} (interruptions: {interruptions}, sessions: {sessions})");
            output::print_line(&output::sanitize(&heading))?;
            for Interruption { file, line, outcome, tool, excerpt, reason, .. } in
                self.interruptions.iter().filter(|interruption| interruption.cause == *cause)
            {
                output::print_line(&output::sanitize(&format!("  {outcome:<8}  {tool}: {excerpt}")))?;
                output::print_line(&output::sanitize(&format!("            {reason}")))?;
                output::print_line(&output::sanitize(&format!("            {file}:{line}")))?;
            }
            output::print_line("")?;
        }
        let count =
            |outcome: &str| self.interruptions.iter().filter(|interruption| interruption.outcome == outcome).count();
        let Self { sessions, sessions_interrupted, calls, results, results_redacted, .. } = self;
        output::print_line(&format!(
            "{sessions_interrupted} of {sessions} sessions would have been interrupted.\nOf {calls} tool calls, {} \
             would have needed your approval and {} would have been denied. Of {results} tool results, {} would have \
             been withheld from the model and {results_redacted} would have been redacted.",
            count("asked"),
            count("denied"),
            count("withheld"),
        ))
    }
}

impl Interruption {
    /// Describes an action that the policy did not allow, which is at `line` of the transcript
    /// `file`.
    fn new(
        file: &str,
        line: usize,
        action: &Action,
        evaluated: &Evaluated<'_>,
        detectors: &Detectors,
        bundle: &Bundle,
    ) -> Self {
        let Evaluated { analysis, evaluation, findings, reasons, .. } = evaluated;
        let outcome = match (action.kind, evaluation.verdict.0) {
            (ActionKind::Observation, _) => "withheld",
            (_, Verdict::Escalate) => "asked",
            _ => "denied",
        };

        // The excerpt shows the most severe prompt injection, or else the argument that best
        // describes the call.
        let injected_text =
            findings.spans().iter().filter(|span| span.detector == INJECTION).max_by_key(|span| span.severity);
        let injected_text = injected_text.and_then(|span| action.args_json.get(span.start..span.end));
        let descriptive_argument =
            DESCRIPTIVE_ARGUMENTS.iter().find_map(|name| analysis.args.get(name).and_then(Value::as_text));
        let mask = |text: &str| {
            Redactor::new(detectors, Redaction::Minimal, Mode::Mask).redact(text, Form::Plain).0.into_owned()
        };

        let rules = evaluation.rules.iter().filter_map(|rule| bundle.describe(*rule));
        let strictest_rule = rules.max_by_key(|rule| rule.verdict).map(|rule| rule.id.to_string()).unwrap_or_default();
        let cause = match analysis.footprint.worst_finding() {
            Some(worst) => format!("{strictest_rule}: {}", worst.danger.name()),
            None => strictest_rule,
        };

        let match_details = bundle.match_details(evaluation, analysis, false);
        let mut reason = mask(&if match_details.is_empty() { reasons.join("; ") } else { match_details.join("; ") });
        if analysis.footprint.is_missing_local_facts {
            reason.push_str(NO_LOCAL_FACTS);
        }

        Self {
            cause,
            file: file.to_owned(),
            line,
            outcome,
            tool: action.name.clone(),
            excerpt: display_text(&mask(injected_text.or(descriptive_argument).unwrap_or(&action.args_json))),
            dangers: analysis.footprint.findings.iter().map(|finding| finding.danger).collect(),
            rules: evaluation.rules.iter().filter_map(|rule| Some(bundle.describe(*rule)?.id.to_string())).collect(),
            reason,
        }
    }
}
