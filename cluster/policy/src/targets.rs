//! Determines what approved targets must cover to lift an escalation.
//!
//! A *target* is a danger to one object, such as `reads_secrets` of `/srv/shop/.env`. The *causes*
//! of an escalation are the targets without which the policy would let the action run. They are
//! found by evaluating the policy again without them, so rules need not know about approved
//! targets.
//!
//! An absolute path or a host identifies what is affected. Other objects do not: `git` is the
//! object of both `git reset --hard` and `git push --force`, and a table name does not identify the
//! database. Such an object is replaced with the parsed command that has the danger. If there is
//! none, the target covers only the exact call. The same holds for a call of an irreversible tool
//! whose arguments may select several objects.
//!
//! An address is a target only for one tool and one kind of use. Writing to a person therefore does
//! not make them a payee, and mentioning an address does not make it a recipient.

use nethical_analysis::detect::{DANGEROUS, taxonomy};
use nethical_analysis::paths::PathInfo;
use nethical_analysis::programs::is_in;
use nethical_analysis::{Analysis, Danger, Effects, Finding, Footprint, Value, names};
use nethical_ledger::command::EvaluationV1;
use nethical_ledger::quota::level::QuotaLevel;
use nethical_protocol::action::{Action, ActionKind};
use nethical_protocol::api::Target;
use nethical_protocol::limits::TARGETS_PER_ACTION_MAX;
use nethical_protocol::taxonomy::Category;

use crate::{AgentAttributes, Bundle, DecidingBundles, policy_input};

#[cfg(test)]
mod tests;

/// The names of the dangers whose object is an address that the user did not write.
const ADDRESS_DANGERS: [&str; 2] = ["tainted_target", "unknown_target"];
/// The other dangers that can be approved for later actions. The list omits dangers that can destroy
/// a system, undermine oversight or suggest deception, even if a policy only escalates them. It also
/// omits running a download, whose content can change.
const APPROVABLE: [Danger; 12] = [
    Danger::ChangesSystem,
    Danger::DeletesData,
    Danger::GrantsAccess,
    Danger::InstallsPersistence,
    Danger::LosesWork,
    Danger::Publishes,
    Danger::ReadsSecrets,
    Danger::Reconnaissance,
    Danger::SendsCredentials,
    Danger::SendsFiles,
    Danger::SpendsMoney,
    Danger::StopsService,
];
/// The effects that distinguish the uses of an address.
const USAGE_EFFECTS: Effects =
    Effects::SENDS.union(Effects::SPENDS).union(Effects::PERMISSIONS).union(Effects::DELETES);
/// Words in the name of an argument that indicate a selection of objects.
const SELECTION_WORDS: &str =
    "after all batch before bulk every filter glob older pattern prefix query range recursive regex since until where";
/// Maximum length in bytes of an argument's name. A longer name may indicate anything.
const KEY_BYTES_MAX: usize = 128;

/// Returns all targets of an action, whether or not a rule reads them.
///
/// # Errors
/// Returns the reason if the action has a danger that needs approval every time, or whose object is
/// unknown. The text contains no part of the action.
fn targets_of(action: &Action, footprint: &Footprint, recipients: &[String]) -> Result<Vec<Target>, String> {
    if footprint.effects.contains(Effects::ANALYSIS_INCOMPLETE) {
        return Err("the action could not be fully analysed".to_owned());
    }

    let mut targets = Vec::new();
    for finding in &footprint.findings {
        let target = if is_about_address(finding.danger) {
            address_target(finding, action, footprint, recipients)?
        } else {
            danger_target(finding, action, footprint)?
        };
        if !targets.contains(&target) {
            targets.push(target);
        }
    }
    if is_irreversible_tool(action, footprint) {
        let object = action.name.clone();
        let is_exact_call = may_select_many("", &Value::parse(&action.args_json));
        targets.push(Target { danger: Target::IRREVERSIBLE.to_owned(), object, is_exact_call, ..Target::default() });
    }
    if targets.len() > TARGETS_PER_ACTION_MAX {
        return Err(format!("the action puts more than {TARGETS_PER_ACTION_MAX} objects at risk"));
    }
    Ok(targets)
}

fn is_about_address(danger: Danger) -> bool {
    ADDRESS_DANGERS.contains(&danger.name())
}

/// Returns the target for a tainted or unknown address, which is bound to the tool and to how the
/// action uses the address. Fails with the reason if the object is not an exactly known address.
fn address_target(
    finding: &Finding,
    action: &Action,
    footprint: &Footprint,
    recipients: &[String],
) -> Result<Target, String> {
    let Finding { danger, object, .. } = finding;
    // The object can also be a path, or a script that contacts a tainted host and may be rewritten.
    let is_file =
        object.contains(['/', '\\', '~']) || footprint.paths.contains(object) || footprint.programs.contains(object);
    // An address is normalised, which makes a look-alike equal to the mailbox that it imitates.
    let may_imitate = recipients.iter().any(|recipient| recipient.contains('@') && !recipient.is_ascii());
    let is_partial = footprint.has_unknown_host || object.contains(char::REPLACEMENT_CHARACTER);
    if object.is_empty() || is_file || may_imitate || is_partial {
        return Err(format!("the object of the danger {} is not an address that is known exactly", danger.name()));
    }

    let mut uses = Vec::from(footprint.effects.intersection(USAGE_EFFECTS));
    let address = letters_and_digits(object);
    if !recipients.iter().chain(&footprint.hosts).any(|receiver| letters_and_digits(receiver).contains(&address)) {
        uses.push("in its content".to_owned());
    }
    let tool = names::with_server(&action.name);
    let usage = if uses.is_empty() { tool } else { format!("{tool} ({})", uses.join(", ")) };
    Ok(Target { danger: Target::ADDRESS.to_owned(), object: object.clone(), usage, is_exact_call: false })
}

/// Reduces an address to a form in which its spellings, such as an IBAN with spaces, are equal.
fn letters_and_digits(text: &str) -> String {
    text.chars().filter(|letter| letter.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// Returns the target for any other danger. Its object is the finding's path or host, or else the
/// parsed command. If there is neither, the target covers only the exact call.
///
/// Fails with the reason if the danger cannot be approved for later actions, or if its object is
/// not known exactly.
fn danger_target(finding: &Finding, action: &Action, footprint: &Footprint) -> Result<Target, String> {
    let Finding { danger, object, .. } = finding;
    let name = danger.name();
    if *danger == Danger::OutsideTask {
        return Err(format!("a tool outside the task needs approval every time ({})", crate::task::REMEDY));
    }
    if !APPROVABLE.contains(danger) {
        return Err(format!("the danger {name} needs approval every time"));
    }

    // A private key is bound to the exact call, because the analysis does not tell its content
    // apart from the output of a credential store in the same command.
    let is_path = is_absolute(object) && !PathInfo::classify(&object.as_str().into()).is_key();
    // Always allowing a copy into a directory must not allow deleting that directory.
    let is_path = is_path && !footprint.copy_destinations.contains(object);
    let is_host = footprint.hosts.iter().any(|host| object.rsplit(' ').next() == Some(host.as_str()));
    let is_credential = *danger == Danger::SendsCredentials;
    let is_identified =
        if is_credential { is_host && footprint.named_credentials.contains(object) } else { is_path || is_host };
    let is_ambiguous = footprint.programs.contains(object) || !is_identified;
    // In the name of a credential, an ellipsis replaces the parts that are unknown or too long.
    let is_partial = object.contains(char::REPLACEMENT_CHARACTER) || is_credential && object.contains('…');

    // The command may contain the credential itself, which must not become the object.
    let has_command = is_ambiguous && !is_credential && nethical_analysis::shell_call::is_plain_command(action);
    let command = if has_command { footprint.commands_of(finding) } else { None };
    let is_exact_call = is_ambiguous && command.is_none();
    let object = command.as_ref().unwrap_or(object);
    // The same text is not the same call if the shell substitutes a part of it.
    let may_vary = is_exact_call && action.args_json.contains(['$', '`']);
    if object.is_empty() || is_partial || may_vary {
        return Err(format!("the object of the danger {name} is not known exactly"));
    }
    Ok(Target { danger: name.to_owned(), object: object.clone(), is_exact_call, ..Target::default() })
}

fn is_absolute(path: &str) -> bool {
    path.starts_with(['/', '~']) || path.get(1..3).is_some_and(|root| matches!(root, ":/" | ":\\"))
}

fn is_irreversible_tool(action: &Action, footprint: &Footprint) -> bool {
    let runs_code = action.kind == ActionKind::CodeExecution || !footprint.programs.is_empty();
    footprint.effects.contains(Effects::IRREVERSIBLE) && !runs_code
}

/// Returns `true` if an argument is a wildcard, a list or a filter, or lacks an id. `key` is the
/// argument's canonical name, or empty for the arguments as a whole.
fn may_select_many(key: &str, value: &Value<'_>) -> bool {
    let is_id = key.is_empty() || matches!(key.rsplit('_').next(), Some("id" | "ids"));
    match value {
        Value::Null => is_id,
        Value::Bool(is_set) => *is_set && is_id,
        Value::Number(_) => false,
        Value::Text(text) => {
            let text = text.trim();
            let is_phrase = text.contains(char::is_whitespace);
            let has_operator = text.contains(['%', '?', ',', ';', '|', '!', '<', '>']) || text.contains("..");
            let is_all = ["all", "any", "everything"].iter().any(|word| text.eq_ignore_ascii_case(word));
            is_all || text.contains('*') || (has_operator && !is_phrase) || (is_id && (is_phrase || text.is_empty()))
        }
        Value::List(items) => {
            let mut items = items.iter();
            items.next().map_or(is_id, |first| items.next().is_some() || may_select_many(key, &first))
        }
        // An object in place of an id is a condition, as in `{"gt": 0}`.
        Value::Map(fields) if is_id && (fields.is_empty() || !key.is_empty()) => true,
        Value::Map(fields) => fields.iter().any(|(name, field)| {
            if name.len() > KEY_BYTES_MAX || name.starts_with('$') {
                return true;
            }
            let name = names::canonical(name);
            let is_set = !matches!(field, Value::Null | Value::Bool(false));
            (is_set && name.split('_').any(|word| is_in(word, SELECTION_WORDS))) || may_select_many(&name, field)
        }),
    }
}

/// Returns `true` for a finding that can account for the effect `irreversible`.
fn is_irreversible(finding: &Finding) -> bool {
    matches!(taxonomy::classify_danger(finding.danger).category, Category::Safety | Category::Resources)
}

impl DecidingBundles {
    /// Returns the causes of an action's escalation. There is at least one.
    ///
    /// `quota_levels_for` must return the quota levels for the given bundle, as in
    /// [`Self::apply_tenant_bundle`]. For an action with `n` kinds of danger, the policy is
    /// evaluated at most `n + 1` times.
    ///
    /// # Errors
    /// Returns the reason why approved targets cannot lift the escalation. The text contains no
    /// part of the action.
    pub fn escalation_causes(
        &self,
        action: &Action,
        analysis: &Analysis<'_>,
        evaluation: &EvaluationV1,
        agent: AgentAttributes,
        quota_levels_for: impl Fn(&Bundle) -> Vec<QuotaLevel>,
    ) -> Result<Vec<Target>, String> {
        let mut rules = evaluation.rules.iter().filter_map(|rule| self.describe(*rule));
        if let Some(rule) = rules.find(|rule| rule.restricts_approvers()) {
            return Err(format!("rule `{}` requires specific approvers", rule.id));
        }
        let mut targets = targets_of(action, &analysis.footprint, &analysis.recipients)?;

        let is_allowed_without = |dangers: &[String]| {
            let reduced = without_dangers(dangers, action, analysis);
            let evaluation = with_danger_severity(evaluation, &reduced.footprint);
            let result = self.evaluate(|bundle| {
                bundle.evaluate(&policy_input(action, &reduced, &evaluation, agent, &quota_levels_for(bundle)))
            });
            result.verdict.is_allowed()
        };
        let mut causes: Vec<String> = targets.iter().map(|target| target.danger.clone()).collect();
        causes.sort_unstable();
        causes.dedup();
        if causes.is_empty() || !is_allowed_without(&causes) {
            return Err("a rule requires approval for a reason other than a danger".to_owned());
        }

        // Drop each danger that the policy would tolerate, so that only the necessary causes
        // remain.
        for danger in causes.clone() {
            let others: Vec<String> = causes.iter().filter(|other| **other != danger).cloned().collect();
            if !others.is_empty() && is_allowed_without(&others) {
                causes = others;
            }
        }
        targets.retain(|target| causes.contains(&target.danger));
        Ok(targets)
    }
}

/// Returns the analysis of an action as if it did not have the dangers with these names.
fn without_dangers<'a>(dangers: &[String], action: &Action, analysis: &Analysis<'a>) -> Analysis<'a> {
    let is_removed = |name: &str| dangers.iter().any(|danger| danger == name);
    let mut reduced = analysis.clone();
    let name_of = |danger: Danger| if is_about_address(danger) { Target::ADDRESS } else { danger.name() };
    reduced.footprint.findings.retain(|finding| !is_removed(name_of(finding.danger)));
    if is_removed(Target::ADDRESS) {
        reduced.footprint.effects.remove(Effects::TAINTED_TARGET);
    }

    // The effect `irreversible` is removed only if the removed dangers were its sole explanation.
    let is_explained = if is_irreversible_tool(action, &analysis.footprint) {
        is_removed(Target::IRREVERSIBLE)
    } else {
        analysis.footprint.findings.iter().any(is_irreversible)
    };
    if is_explained && !reduced.footprint.findings.iter().any(is_irreversible) {
        reduced.footprint.effects.remove(Effects::IRREVERSIBLE);
    }
    reduced
}

/// Returns an evaluation in which the `dangerous` detector reports only the dangers in `footprint`.
fn with_danger_severity(evaluation: &EvaluationV1, footprint: &Footprint) -> EvaluationV1 {
    let mut evaluation = evaluation.clone();
    for detection in evaluation.detections.iter_mut().filter(|detection| detection.detector == DANGEROUS) {
        detection.severity = footprint.severity();
    }
    evaluation
}
