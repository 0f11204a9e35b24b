//! `nethical policy test`: evaluates test cases against a policy bundle offline and compares the
//! verdicts with the expected ones.
//!
//! The command uses the cluster's own code to run the detectors, evaluate the policies and combine
//! the results into a verdict. Limits and holds (kill switches) are not part of a bundle, so they
//! have no effect on a test. Each case can set the agent's status and risk score. The file format
//! is described in docs/how-to/policies.md.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::ensure;
use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use nethical_analysis::detect::Detectors;
use nethical_analysis::detect::external::ExternalScan;
use nethical_client::request;
use nethical_ledger::ledger::decide_standalone;
use nethical_ledger::outcome::RiskTier;
use nethical_ledger::quota::level::QuotaLevel;
use nethical_policy::layer::Base;
use nethical_policy::taint::{Marker, SessionView, SourceNames};
use nethical_policy::{AgentAttributes, Bundle, LocalTime, evaluate_in_session, rule_hash};
use nethical_protocol::action::Action;
use nethical_protocol::decision::{AgentStatus, Verdict};
use nethical_protocol::detector::DetectorFailure;
use nethical_protocol::fields::{check_unique, malformed};
use nethical_protocol::ids::KeyedId;
use nethical_protocol::request::Strictness;

use super::{layer, validate};
use crate::output::{self, Exit, Format, exit_error};

/// Maximum size of a test case file.
const FILE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The text that follows the options in `nethical policy test --help`.
pub const HELP: &str = "CASES is a TOML file if its name ends in .toml, and a JSON Lines file otherwise. In each \
    case, `request` is a request body for POST /v1/decisions. `expect` is the expected verdict. `rules` lists the ids \
    of policy rules that must have contributed to that verdict. `name`, `rules` and `agent` are optional. If a policy \
    rule reads context.time, each case also needs `time`, in the tenant's local time. For rules that read \
    context.detector, set `detector = { score = 900, entities = [\"PERSON\"] }` or `detector = { failed = true }`.\n\n\
    [[case]]\n\
    name = \"a secret in a message\"\n\
    expect = \"escalate\"\n\
    rules = [\"escalate-credentials-for-others\"]\n\
    agent = { status = \"active\", risk = 0 }\n\
    request = { kind = \"message\", name = \"send_mail\", args = { text = \"AKIAIOSFODNN7QWERTYZ\" } }\n\n\
    Exits with 1 if a case fails.\n\n\
    Examples:\n  nethical policy test airline.cedar cases.toml\n  nethical policy test airline.cedar cases.ndjson -o json";

#[derive(Debug, Args)]
pub struct TestArgs {
    /// File of Cedar policies.
    #[arg(value_name = "BUNDLE")]
    bundle: PathBuf,
    /// File of test cases: actions and their expected verdicts.
    #[arg(value_name = "CASES")]
    cases: PathBuf,
}

/// A test case as it is written in the file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Case {
    #[serde(default)]
    name: String,
    expect: String,
    #[serde(default)]
    rules: Vec<String>,
    #[serde(default)]
    agent: CaseAgent,
    #[serde(default)]
    quota: BTreeMap<String, String>,
    time: Option<String>,
    detector: Option<CaseDetector>,
    #[serde(default)]
    results: serde_json::Map<String, Value>,
    request: Value,
}

/// The external detector's result in a test case.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct CaseDetector {
    score: u16,
    entities: Vec<String>,
    failed: bool,
}

impl CaseDetector {
    fn into_scan(self) -> Result<ExternalScan, String> {
        if self.score > 1_000 {
            return Err(format!("detector.score must be from 0 to 1000, not {}", self.score));
        }
        if self.failed {
            return Ok(ExternalScan::failed(DetectorFailure::Unavailable));
        }
        Ok(ExternalScan { score: self.score, entities: self.entities, ..ExternalScan::default() })
    }
}

/// The agent's status and risk score in a test case.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct CaseAgent {
    #[serde(default)]
    status: AgentStatus,
    #[serde(default)]
    risk: u16,
}

/// A test case that has been validated and is ready to evaluate.
struct PreparedCase {
    name: String,
    expect: Verdict,
    rules: Vec<String>,
    agent: CaseAgent,
    /// How close each limit is to being exhausted, keyed by limit id. Policies read these levels
    /// from `context.quota`. Limits that are not listed have the level `none`.
    quota: BTreeMap<String, QuotaLevel>,
    /// The time of the action in the tenant's time zone.
    time: Option<LocalTime>,
    scan: Option<ExternalScan>,
    results_json: String,
    action: Action,
}

/// A case that failed.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct CaseFailure {
    name: String,
    expected: Verdict,
    actual: Verdict,
    /// The expected rules that did not determine the verdict.
    missing_rules: Vec<String>,
    /// The rules that actually determined the policy verdict.
    rules: Vec<String>,
}

/// The output of `-o json`.
#[derive(Debug, Serialize)]
struct Report {
    bundle: String,
    digest: String,
    cases: usize,
    passed: usize,
    failed: usize,
    failures: Vec<CaseFailure>,
}

/// Evaluates every test case and compares its verdict with the expected verdict.
pub fn run(args: &TestArgs, format: Format) -> anyhow::Result<()> {
    let file = args.bundle.display().to_string();
    let expanded = layer::expand(&file, &super::read_policy_file(&args.bundle)?, Base::DEFAULT.name);
    let bundle = expanded
        .and_then(|text| Bundle::check(&text))
        .map_err(|problems| validate::invalid_policy_error(&file, &problems))?;

    let text = crate::files::read_bounded(&args.cases, FILE_BYTES_MAX)?;
    let is_toml = args.cases.extension().is_some_and(|extension| extension == "toml");
    let usage_error = |message: String| exit_error(Exit::Usage, format!("{}: {message}", args.cases.display()));
    let cases = parse_cases(&text, is_toml).map_err(usage_error)?;
    if let Some(case) = cases.iter().find(|case| case.time.is_none() && bundle.reads_time()) {
        let name = &case.name;
        return Err(usage_error(format!(
            "{name}: the policy reads context.time, so this test case needs a time; add time = \
            \"2026-12-24T09:30\""
        )));
    }

    let detectors = Detectors::default();
    let failures: Vec<CaseFailure> = cases.iter().filter_map(|case| run_case(&detectors, &bundle, case)).collect();
    let count = cases.len();
    let failed = failures.len();
    let digest = hex::encode(bundle.digest());
    let report = Report { bundle: file, digest, cases: count, passed: count - failed, failed, failures };
    format.print(&report, || print(&report))?;
    ensure!(failed == 0, "{failed} of {} failed", output::pluralize(count, "case"));
    Ok(())
}

fn print(report: &Report) -> anyhow::Result<()> {
    let mut table = output::table(&["CASE", "EXPECTED", "ACTUAL", "RULES", "MISSING"]);
    for failure in &report.failures {
        let expected = failure.expected.as_str();
        let actual = failure.actual.as_str();
        table.add_row([&failure.name, expected, actual, &failure.rules.join(", "), &failure.missing_rules.join(", ")]);
    }
    if !table.is_empty() {
        output::print_table(&table, "")?;
    }
    let cases = output::pluralize(report.cases, "case");
    output::print_line(&format!("{cases}: {} passed, {} failed", report.passed, report.failed))
}

/// Parses all test cases in a file. An error identifies the first invalid case.
fn parse_cases(text: &str, is_toml: bool) -> Result<Vec<PreparedCase>, String> {
    let located_cases: Vec<(String, Value)> = if is_toml {
        let mut file: Value = toml::from_str(text).map_err(|error| error.to_string())?;
        let Some(Value::Array(cases)) = file.get_mut("case").map(Value::take) else {
            return Err("the file contains no [[case]] tables".to_owned());
        };
        (1..).zip(cases).map(|(number, case)| (format!("case {number}"), case)).collect()
    } else {
        let lines = text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty());
        let parse_line = |(index, line): (usize, &str)| {
            let location = format!("line {}", index + 1);
            let case = check_unique(line).and_then(|()| serde_json::from_str(line));
            case.map(|case| (location.clone(), case)).map_err(|error| format!("{location}: {error}"))
        };
        lines.map(parse_line).collect::<Result<_, _>>()?
    };
    if located_cases.is_empty() {
        return Err("the file contains no test cases".to_owned());
    }
    located_cases
        .into_iter()
        .map(|(location, case)| prepare_case(&location, case).map_err(|message| format!("{location}: {message}")))
        .collect()
}

/// Validates one test case. `location`, such as `line 3`, becomes its name if it has none.
fn prepare_case(location: &str, case: Value) -> Result<PreparedCase, String> {
    let case: Case = serde_json::from_value(case).map_err(|error| malformed("", &error).detail)?;
    let message = "expect must be allow, restrict, escalate, block or terminate";
    let expect = Verdict::from_word(&case.expect).ok_or_else(|| format!("{message}, not {:?}", case.expect))?;
    if case.agent.risk > 1_000 {
        return Err(format!("agent.risk must be from 0 to 1000, not {}", case.agent.risk));
    }
    let parse_level = |(limit, level_name): (String, String)| {
        let invalid = || format!("quota.{limit} must be none, ok, low or exhausted, not {level_name:?}");
        QuotaLevel::from_name(&level_name).ok_or_else(invalid).map(|level| (limit.clone(), level))
    };
    let quota = case.quota.into_iter().map(parse_level).collect::<Result<_, _>>()?;
    let parse_time =
        |text: String| LocalTime::from_text(&text).ok_or_else(|| format!("time {text:?} must be YYYY-MM-DDTHH:MM"));
    let time = case.time.map(parse_time).transpose()?;
    let name = if case.name.is_empty() { location.to_owned() } else { case.name };
    Ok(PreparedCase {
        name,
        expect,
        rules: case.rules,
        agent: case.agent,
        quota,
        time,
        scan: case.detector.map(CaseDetector::into_scan).transpose()?,
        results_json: Value::from(case.results).to_string(),
        action: decode_action(&case.request)?,
    })
}

/// Decodes and validates an action in the same way as the HTTP listener, except that the agent and
/// tenant are optional.
fn decode_action(request: &Value) -> Result<Action, String> {
    let action = request::decode(&request.to_string(), Strictness::Example)
        .item
        .map_err(|refusal| refusal.problem)
        .and_then(|action| request::check(&action).map(|()| action));
    action.map_err(|problem| format!("request: {}", problem.detail))
}

/// Evaluates a test case. Returns `None` if it passed.
fn run_case(detectors: &Detectors, bundle: &Bundle, case: &PreparedCase) -> Option<CaseFailure> {
    let status = case.agent.status;
    let tier = RiskTier::of(case.agent.risk);
    let time = case.time.unwrap_or_default();
    let agent = AgentAttributes { status, tier, risk: case.agent.risk, time, ..AgentAttributes::default() };
    let level_of = |limit: &String| case.quota.get(limit).copied().unwrap_or_default();
    let levels: Vec<QuotaLevel> = bundle.referenced_limits().iter().map(level_of).collect();
    let session = SessionView {
        session: Default::default(),
        marker: Marker::new(KeyedId::NONE),
        queried_tools: Bundle::queried_tools([bundle]),
        results_json: &case.results_json,
        user_pseudonym: "",
        tenant_bundle: None,
        sources: &mut SourceNames::default(),
    };
    let evaluation =
        evaluate_in_session(detectors, bundle, &case.action, agent, &levels, Some(session), case.scan.as_ref())
            .evaluation;
    let determining_rules = evaluation.rules.clone();
    let decision = decide_standalone(evaluation, case.action.kind, case.agent.status, case.agent.risk);
    let actual = decision.map_or(Verdict::Block, |decision| decision.verdict);

    let missing_rules: Vec<String> =
        case.rules.iter().filter(|id| !determining_rules.contains(&rule_hash(id))).cloned().collect();
    if actual == case.expect && missing_rules.is_empty() {
        return None;
    }
    let rules =
        determining_rules.iter().filter_map(|rule| bundle.describe(*rule)).map(|rule| rule.id.to_string()).collect();
    Some(CaseFailure { name: case.name.clone(), expected: case.expect, actual, missing_rules, rules })
}

#[cfg(test)]
mod tests {
    use super::*;
    use nethical_policy::default_bundle_text;

    const CASES: &str = include_str!("../../../../docs/how-to/policy-cases.toml");

    fn failures(text: &str, is_toml: bool) -> Vec<CaseFailure> {
        let bundle = Bundle::parse(default_bundle_text()).expect("the default bundle parses");
        let cases = parse_cases(text, is_toml).expect("the cases read");
        cases.iter().filter_map(|case| run_case(&Detectors::default(), &bundle, case)).collect()
    }

    #[test]
    fn every_example_bundle_passes_its_test_cases() {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../../config/policies/examples");
        let files = std::fs::read_dir(directory).expect("there are examples").map(|file| file.expect("a file").path());
        let mut bundles: Vec<_> = files.filter(|path| path.extension().is_some_and(|end| end == "cedar")).collect();
        bundles.push(PathBuf::from(directory).with_file_name("coding-agent.cedar"));
        assert!(bundles.len() >= 4);
        for path in bundles {
            let cases = path.with_extension("cases.toml");
            run(&TestArgs { bundle: path, cases }, Format::Table).expect("every case passes");
        }
    }

    #[test]
    fn the_documented_cases_pass_under_the_default_bundle() {
        assert_eq!(failures(CASES, true), []);
    }

    #[test]
    fn a_case_fails_on_a_wrong_verdict_or_a_missing_rule() {
        let line = r#"{"expect":"allow","rules":["escalate-irreversible-actions"],"request":{"kind":"tool_call","name":"delete_all"}}"#;
        let found = failures(&format!("\n{line}\n"), false);
        assert_eq!((found.len(), &*found[0].name, found[0].actual), (1, "line 2", Verdict::Escalate));
        assert!(found[0].missing_rules.is_empty() && found[0].rules == ["escalate-irreversible-actions"]);
        let other =
            line.replace("\"allow\"", "\"escalate\"").replace("[\"escalate-irreversible-actions\"]", "[\"nothing\"]");
        assert_eq!(failures(&other, false)[0].missing_rules, ["nothing"]);
    }

    #[test]
    fn a_case_may_declare_a_task_scope() {
        let line = |task: &str| {
            let request = format!(r#"{{"kind":"tool_call","name":"book_room","context":{{"task":{task}}}}}"#);
            format!(r#"{{"expect":"escalate","rules":["escalate-tools-outside-the-task"],"request":{request}}}"#)
        };
        assert_eq!(failures(&line(r#"{"tools":[]}"#), false), []);
        assert!(parse_cases(&line("{}"), false).err().expect("refused").contains("context.task is malformed"));
    }

    #[test]
    fn a_case_sets_the_quota_levels_that_policies_read() {
        let text = "@id(\"p\") permit(principal, action, resource);\n@id(\"q\") @verdict(\"escalate\") \
            forbid(principal, action, resource) when { context.quota.daily == \"exhausted\" };";
        let bundle = Bundle::parse(text).expect("it parses");
        let line = |quota: &str| format!(r#"{{"expect":"escalate",{quota}"request":{{"kind":"message","name":"x"}}}}"#);
        let failed = |quota: &str| {
            let cases = parse_cases(&line(quota), false).expect("a case");
            run_case(&Detectors::default(), &bundle, &cases[0]).is_some()
        };
        assert!(failed("") && failed(r#""quota":{"daily":"low"},"#) && !failed(r#""quota":{"daily":"exhausted"},"#));
        assert!(
            parse_cases(&line(r#""quota":{"daily":"full"},"#), false)
                .err()
                .expect("refused")
                .contains("quota.daily must be none")
        );
    }

    #[test]
    fn a_parse_error_identifies_the_line_or_case() {
        let problems_of = |text: &str, is_toml| parse_cases(text, is_toml).err().expect("refused");
        assert!(problems_of("{}\n", false).starts_with("line 1: "));
        assert!(problems_of("", true).contains("[[case]]"));
        let case = |expect: &str, more: &str, kind: &str| {
            format!("[[case]]\nexpect = \"{expect}\"\n{more}\nrequest = {{ kind = \"{kind}\", name = \"x\" }}\n")
        };
        assert!(parse_cases(&case("allow", "", "tool_call"), true).is_ok());
        assert!(problems_of(&case("ALLOW", "", "tool_call"), true).starts_with("case 1: expect must be allow"));
        assert!(problems_of(&case("allow", "", "dance"), true).contains("not a valid action kind"));
        assert!(problems_of(&case("allow", "expcet = 1", "tool_call"), true).contains("expcet"));
        assert!(problems_of(&case("allow", "agent = { risk = 1001 }", "tool_call"), true).contains("0 to 1000"));
    }
}
