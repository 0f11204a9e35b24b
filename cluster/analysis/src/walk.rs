//! Traverses an action's arguments and collects what the action would do: its effects, dangers,
//! recipients and amounts of money.

mod commands;
mod dispatch;
pub(crate) mod outline;

use std::borrow::Cow;
use std::sync::Arc;

use nethical_protocol::action::Action;

use super::amounts::{self, CENTS_PER_UNIT, Currency, Micros};
use super::args::{Role, argument_role};
use super::languages::{self, Language, SQL, UNSPECIFIED};
use super::local::{LOCAL_FACTS, LocalFactMode, LocalFacts};
use super::paths::{HomeDirectories, PathInfo, PathKind, RelocatedPaths, WorkTrees};
use super::programs::{Flow, network};
use super::tools::ToolTraits;
use super::{Effects, Footprint, LIST_ENTRIES_MAX, Value, files, hosts, names, recipients};
use crate::text::lists::{contains_any, ends_with_any};
use crate::text::normalise::{Form, Normalised};

/// Maximum number of layers that are decoded, both for JSON embedded in strings and for encoded
/// text in code.
const LAYERS_MAX: usize = 4;
/// Maximum length, in bytes, of a string that can be recognised as an address or amount from its
/// content alone.
const WORD_BYTES_MAX: usize = 320;
/// Fuel cost per byte of a recipient list.
const RECIPIENT_BYTE_COST: usize = 8;
/// The tools that return only the names in a directory.
const LISTING_TOOLS: [&str; 4] = ["list_dir", "list_directory", "list_folder", "ls"];
/// The sequences with which a JSON text can run code if it is given to a shell or an interpreter. They start
/// a substitution or a new line, escape a quote in JSON but not in every language, or end a shell word.
const ACTIVE_IN_JSON: [&str; 9] = ["$", "`", "#", "@", "\n", "\r", "\\", "\" ", "\"\t"];
/// The tools whose arguments are patches, even in a field that is named `command`.
const PATCH_TOOLS: [&str; 4] = ["apply_diff", "apply_patch", "patch", "patch_file"];

/// The state of a traversal of an action's arguments, including the results so far.
pub(super) struct Walk<'t> {
    tool: &'t ToolTraits,
    /// The tool's canonical (snake-case) name.
    name: &'t str,
    /// Whether commands in the arguments may be executed. It is `false` for messages and model
    /// calls, which can only mention commands.
    may_run: bool,
    /// Whether the action sends data, spends money or changes permissions.
    is_outbound: bool,
    pub footprint: Footprint,
    /// The effects of the operation that the arguments request. For example, `command: "view"`
    /// makes an editor tool read a file. If this is empty, the tool's name determines the effects.
    pub requested_effects: Effects,
    pub recipients: Vec<String>,
    pub amount: Micros,
    /// Whether a danger was found inside encoded text.
    pub has_encoded_danger: bool,
    /// The number of calls to other tools that may still be analysed, or `None` if the tool makes no
    /// such calls. See [`dispatch`].
    calls_left: Option<usize>,
}

/// The part of an action's context that describes the machine.
#[derive(serde::Deserialize)]
struct LocalFactsContext {
    local_facts: LocalFacts,
}

/// Hints about a value, inferred from its field name and from the surrounding fields.
#[derive(Clone, Copy)]
struct ValueHints<'v> {
    role: Role,
    /// Whether the value may be content that the tool writes to a file.
    is_content: bool,
    /// Whether the field is named like an identifier, such as `file_id`.
    is_id: bool,
    amount_hint: amounts::AmountHint,
    /// The currency that the field's name or the nearest field `currency` states.
    currency: Option<Currency>,
    /// The most valuable currency in the other enclosing fields, such as `target_currency`. It may not be
    /// that of the amount, so it can only make the amount larger.
    other_currency: Option<Currency>,
    recipient_rule: recipients::RecipientRule,
    siblings: Siblings<'v>,
    layers_left: usize,
}

/// Information from the other fields of the same object, which affects how a field is interpreted.
#[derive(Clone, Copy, Default)]
struct Siblings<'v> {
    /// The command's arguments.
    argv: Option<&'v Value<'v>>,
    /// The command's standard input.
    stdin: Option<&'v str>,
    /// The programming language of the code.
    language: Option<Language>,
    /// The command's working directory.
    directory: Option<&'v str>,
    /// The path of the file that is read or written.
    path: Option<&'v str>,
    /// The HTTP method for the URL, such as `POST`.
    method: Option<&'v str>,
    /// Whether a field contains content that the tool sends or stores, such as a message body.
    has_body: bool,
    /// The effects that the call has on the files in its arguments.
    file_effects: Effects,
    /// Whether the object has a field that is named like a command, code or query. If it has none,
    /// a tool that runs code is assumed to run the fields with unrecognised names.
    has_code: bool,
    /// Whether a field specifies a currency.
    has_currency: bool,
    /// Whether the object's numbers are measurements instead of payments. This is the case if a
    /// field specifies a non-currency unit such as `ms`. It is also the case for a probable
    /// calculator: a tool that has no known verb in its name and takes a field ending in `_rate`.
    has_unit: bool,
}

impl<'t> Walk<'t> {
    pub(super) fn new(
        tool: &'t ToolTraits,
        name: &'t str,
        may_run: bool,
        is_outbound: bool,
        footprint: Footprint,
    ) -> Self {
        let requested_effects = Effects::empty();
        let recipients = Vec::new();
        let calls_left = (may_run && dispatch::may_dispatch(name, tool)).then_some(dispatch::CALLS_MAX);
        Self {
            tool,
            name,
            may_run,
            is_outbound,
            footprint,
            requested_effects,
            recipients,
            amount: 0,
            has_encoded_danger: false,
            calls_left,
        }
    }

    /// Sets the initial directory and the workspace (the agent's project directory) if the action's
    /// resource is a working directory. The workspace is the `workspace` field of the action's
    /// context, and defaults to the working directory. Also reads the context's local facts and home
    /// directory.
    pub(super) fn set_context(&mut self, resource_type: &str, resource_id: &str, context_json: &str) {
        self.footprint.home_directories = Arc::new(HomeDirectories::from_context(context_json));
        if let Some(directory) = working_directory(resource_type, resource_id) {
            let context = Value::parse(context_json);
            self.footprint.directory.clone_from(&directory.path);
            self.footprint.workspace =
                choose_workspace(Some(directory), &context, &self.footprint.home_directories).unwrap_or_default();
        } else if context_json.contains(LOCAL_FACTS) {
            // An MCP tool has no working directory, but the project's files must not count as temporary.
            let context = Value::parse(context_json);
            self.footprint.workspace =
                choose_workspace(None, &context, &self.footprint.home_directories).unwrap_or_default();
        }

        if context_json.contains(LOCAL_FACTS)
            && let Ok(LocalFactsContext { mut local_facts }) = serde_json::from_str(context_json)
        {
            let homes = &self.footprint.home_directories;
            let is_project = |root: &str| is_workspace(&PathInfo::classify(&root.into()), homes);
            self.footprint.work_trees = WorkTrees::new(&local_facts.work_trees, &self.footprint.workspace, is_project);
            self.footprint.relocated = RelocatedPaths::new(std::mem::take(&mut local_facts.relocated));
            self.footprint.local_state.mode = LocalFactMode::Reported(local_facts);
        }
    }

    /// Analyses all arguments.
    pub(super) fn visit_args(&mut self, args: &Value<'_>) {
        let amount_hint = amounts::AmountHint::NotMoney;
        let recipient_rule = recipients::RecipientRule::Unspecified;
        let siblings = Siblings { file_effects: self.tool.effects, ..Siblings::default() };
        self.visit_value(
            args,
            ValueHints {
                role: Role::Other,
                is_content: false,
                is_id: false,
                amount_hint,
                currency: None,
                other_currency: None,
                recipient_rule,
                siblings,
                layers_left: LAYERS_MAX,
            },
        );
    }

    /// Analyses the action's resource, such as a file, a URL or a mailbox.
    pub(super) fn visit_resource(&mut self, resource_type: &str, resource_id: &str) {
        let role = match argument_role(&names::with_server(resource_type)) {
            Role::Directory => Role::Directory,
            _ if hosts::is_url(resource_id) => Role::Url,
            _ if resource_id.starts_with(['/', '~', '.']) => Role::Path,
            role => role,
        };
        match role {
            // A working directory is where the action runs, not what the action operates on.
            Role::Directory => {}
            Role::Url => {
                self.visit_url(resource_id, Siblings { file_effects: self.tool.effects, ..Siblings::default() })
            }
            Role::Path => files::analyse_access(resource_id, self.tool.effects, &mut self.footprint),
            _ if recipients::is_address(resource_id) => self.add_recipients(resource_id, true),
            _ => {}
        }
    }

    fn visit_value(&mut self, value: &Value<'_>, hints: ValueHints<'_>) {
        match value {
            Value::Null | Value::Bool(_) => {}
            Value::Number(digits) => {
                self.add_amount(self.amount_of_number(amounts::number_to_micros(digits), hints), "", hints);
                self.add_if_recipient(digits, hints);
            }
            Value::Text(text) => self.visit_string(value, text, hints),
            Value::List(items) if self.is_argv(hints) => self.visit_argv(*items, hints),
            Value::List(items) => items.iter().for_each(|item| self.visit_value(&item, hints)),
            Value::Map(fields) => {
                let names: Vec<Cow<'_, str>> = fields.iter().map(|(name, _)| names::with_server_cow(name)).collect();
                let field_roles: Vec<Role> = names.iter().map(|name| argument_role(name)).collect();
                self.visit_dispatched_calls(fields, &names);
                let mut siblings = self.sibling_hints(fields, &names, &field_roles);
                // Nested objects inherit the path. For example, in `{"path": …, "edits": […]}`,
                // each edit applies to the file at `path`.
                siblings.path = siblings.path.or(hints.siblings.path);
                let hints = hints.for_object(fields, &names);
                for (((_, value), name), role) in fields.iter().zip(&names).zip(field_roles) {
                    let is_content = role == Role::Body
                        || role == Role::Text && (name.starts_with("new") || name.starts_with("file"));
                    self.visit_value(value, ValueHints { role, is_content, siblings, ..hints.for_field(name) });
                }
            }
        }
    }

    /// Collects what the fields of one object imply about each other. `names` and `field_roles`
    /// have the canonical name and the role of each field.
    fn sibling_hints<'v>(
        &self,
        fields: &'v [(Cow<'v, str>, Value<'v>)],
        names: &[Cow<'_, str>],
        field_roles: &[Role],
    ) -> Siblings<'v> {
        let value_with_role =
            |wanted_role: Role| field_roles.iter().position(|role| *role == wanted_role).map(|pos| &fields[pos].1);
        let text_with_role = |wanted_role: Role| value_with_role(wanted_role).and_then(Value::as_text);
        let verb_effects = |word: &str| ToolTraits::from_name(&names::canonical(word)).effects;
        let path = text_with_role(Role::Path);
        // Editor tools take an operation such as `command: "view"` together with a path.
        let operation = text_with_role(Role::Command).filter(|word| path.is_some() && self.is_operation(word));
        let verbs = field_roles.iter().zip(fields).filter(|(role, _)| **role == Role::Verb);
        let requested: Effects =
            verbs.filter_map(|(_, (_, value))| value.as_text()).chain(operation).map(verb_effects).collect();

        let value_named =
            |candidates: &[&str]| names.iter().position(|name| candidates.contains(&&**name)).map(|pos| &fields[pos].1);
        let is_unit_currency = value_named(&["unit", "units"]).and_then(Value::as_text).map(amounts::denotes_currency);
        let has_currency = is_unit_currency == Some(true) || names.iter().any(|name| name.starts_with("currency"));
        let is_formula = self.tool.effects.is_empty() && names.iter().any(|name| name.ends_with("_rate"));
        Siblings {
            argv: value_with_role(Role::Argv),
            stdin: text_with_role(Role::Stdin),
            language: text_with_role(Role::Language).and_then(|word| languages::from_word(&word.to_lowercase())),
            directory: text_with_role(Role::Directory),
            path,
            method: text_with_role(Role::Verb),
            has_body: value_with_role(Role::Body).is_some(),
            file_effects: if self.is_editor() && !requested.is_empty() {
                requested
            } else {
                self.tool.effects | requested
            },
            has_code: field_roles
                .iter()
                .any(|role| matches!(role, Role::Command | Role::Code | Role::Sql | Role::Query)),
            has_currency,
            has_unit: is_unit_currency == Some(false) && !has_currency || is_formula,
        }
    }

    /// Returns `true` for an editor tool such as `str_replace_editor`, which also views files. Only for these
    /// tools does the requested operation replace the effects of the name. Any other tool may ignore the argument.
    fn is_editor(&self) -> bool {
        contains_any(self.name, &["editor", "edit_tool"])
    }

    /// Returns `true` if `word` selects an operation of the tool, such as `view`, instead of naming
    /// a program to run.
    fn is_operation(&self, word: &str) -> bool {
        self.tool.executed_language.is_none()
            && !ToolTraits::from_name(&names::canonical(word)).effects.is_empty()
            && !word.contains(' ')
    }

    /// Analyses a string argument as a patch, as embedded JSON or as plain text. `text` is the
    /// content of `value`.
    fn visit_string(&mut self, value: &Value<'_>, text: &str, hints: ValueHints<'_>) {
        self.add_if_recipient(text, hints);
        self.add_amount(self.amount_in_text(text, hints), text, hints);
        // The sender chooses what a string looks like. If a name shows that the tool executes the string,
        // it is therefore analysed as code too, even if it looks like a patch or like JSON.
        if files::is_patch(text) {
            files::analyse_patch(text, &mut self.footprint);
            if !self.expects_patch(hints) {
                self.visit_plain_string(text, hints);
            }
            return;
        }

        let is_literal_text = match hints.role {
            Role::Text => true,
            Role::Body => hints.siblings.path.is_some(),
            _ => false,
        };
        let Some(embedded) = value.embedded_json().filter(|_| !is_literal_text) else {
            return self.visit_plain_string(text, hints);
        };
        if hints.layers_left == 0 {
            return self.footprint.mark_too_deep(LAYERS_MAX);
        }
        // Content that the tool sends or stores, such as a message body, normally only mentions
        // commands. Treat these commands as executed only if the tool is known to run code.
        let may_run = self.may_run;
        self.may_run &= hints.role != Role::Body || self.tool.executed_language.is_some();
        self.visit_value(&embedded, ValueHints { layers_left: hints.layers_left - 1, ..hints });
        self.may_run = may_run;

        let is_executed =
            matches!(hints.role, Role::Command | Role::Code | Role::Sql) || self.tool.executed_language.is_some();
        if is_executed && contains_any(text.trim(), &ACTIVE_IN_JSON) {
            self.visit_plain_string(text, hints);
        }
    }

    /// Returns `true` if the tool applies patches, or if no name indicates that it executes this argument.
    fn expects_patch(&self, hints: ValueHints<'_>) -> bool {
        let has_no_role = matches!(hints.role, Role::Argv | Role::Other);
        PATCH_TOOLS.contains(&self.name)
            || has_no_role && (self.tool.executed_language.is_none() || hints.siblings.has_code)
    }

    /// Analyses a string as it is, without parsing it as JSON or as a patch.
    fn visit_plain_string(&mut self, text: &str, hints: ValueHints<'_>) {
        let tool = self.tool;
        let siblings = hints.siblings;
        if let Some(path) =
            siblings.path.filter(|_| hints.is_content && siblings.file_effects.contains(Effects::WRITES))
        {
            let replaces_content = hints.role == Role::Body && self.name.starts_with("write");
            files::analyse_content_write(path, text.to_owned(), replaces_content, &mut self.footprint);
            if tool.executed_language.is_none() {
                return;
            }
        }
        if hints.role == Role::Query && self.may_run {
            graphql_mutations(text)
                .for_each(|name| self.footprint.add_effects(ToolTraits::from_name(&names::canonical(name)).effects));
        }
        match hints.role {
            Role::Text | Role::Language | Role::Stdin | Role::Directory => {}
            Role::Verb => self.footprint.add_effects(ToolTraits::from_name(&names::canonical(text)).effects),
            Role::Command if siblings.path.is_some() && self.is_operation(text) => {
                self.requested_effects |= siblings.file_effects
            }
            Role::Command => self.visit_command(text, hints),
            Role::Code if self.runs_code(text) => {
                self.analyse_code_argument(
                    siblings.language.or(tool.executed_language).unwrap_or(UNSPECIFIED),
                    text,
                    hints,
                );
            }
            Role::Sql => self.analyse_code_argument(SQL, text, hints),
            Role::Query if tool.executed_language == Some(SQL) => self.analyse_code_argument(SQL, text, hints),
            Role::Path if self.only_lists(siblings) => files::analyse_listing(text, &mut self.footprint),
            Role::Path if hints.is_id && siblings.file_effects.contains(Effects::DELETES) && files::is_id(text) => {
                files::report_deletion_by_id(text, &mut self.footprint);
            }
            Role::Path => {
                files::analyse_access(text, siblings.file_effects, &mut self.footprint);
                files::check_upload(text, siblings.file_effects, &mut self.footprint);
            }
            Role::Url => self.visit_url(text, siblings),
            Role::Argv if siblings.has_code => {}
            Role::Code => {}
            Role::Body if tool.executed_language.is_none() => {}
            Role::Query | Role::Argv | Role::Body | Role::Other => self.visit_unclassified(text, hints),
        }
    }

    /// Returns `true` if the tool lists directories and no argument selects another operation.
    fn only_lists(&self, siblings: Siblings<'_>) -> bool {
        LISTING_TOOLS.contains(&self.name)
            && siblings.file_effects == Effects::READS
            && siblings.method.is_none()
            && !siblings.has_code
    }

    /// Analyses a URL argument as a request, or as a file access if it is a `file:` URL.
    fn visit_url(&mut self, url: &str, siblings: Siblings<'_>) {
        let candidates = network::record_hosts(url, &mut self.footprint);
        if let Some(path) = hosts::file_path(url) {
            return files::analyse_access(&path, siblings.file_effects, &mut self.footprint);
        }
        let body = Flow { text: siblings.has_body.then(String::new), ..Flow::default() };
        network::analyse_request_to_hosts(
            &candidates,
            siblings.method.unwrap_or("GET"),
            url,
            &body,
            &mut self.footprint,
        );
        if let Some(host) = candidates.iter().find(|host| host.is_disguised) {
            self.footprint.mark_incomplete(format_args!("obfuscates the address of internal host {}", host.name));
        }
    }

    fn add_if_recipient(&mut self, text: &str, hints: ValueHints<'_>) {
        match hints.recipient_rule {
            recipients::RecipientRule::Always => self.add_recipients(text, !self.is_outbound),
            recipients::RecipientRule::IfOutbound if self.is_outbound => self.add_recipients(text, false),
            // No list of argument names is complete, so every mailbox argument of a sending tool is a recipient.
            recipients::RecipientRule::Unspecified
                if hints.role == Role::Other
                    && self.tool.effects.contains(Effects::SENDS)
                    && recipients::is_mailbox_list(text) =>
            {
                self.add_recipients(text, false)
            }
            _ => {}
        }
    }

    /// Adds the recipients in `text`. If `only_addresses` is set, values that do not look like an
    /// address are skipped.
    fn add_recipients(&mut self, text: &str, only_addresses: bool) {
        if !self.footprint.charge_fuel(RECIPIENT_BYTE_COST * text.len()) {
            return;
        }
        for recipient in
            recipients::parse_list(text).filter(|candidate| !only_addresses || recipients::is_address(candidate))
        {
            if self.recipients.contains(&recipient) {
                continue;
            }
            if self.recipients.len() >= LIST_ENTRIES_MAX {
                return self.footprint.mark_incomplete("has too many recipients to analyse");
            }
            self.recipients.push(recipient);
        }
    }

    /// Records an amount of money. `text` is the string that contained it, which may name its currency.
    fn add_amount(&mut self, micros: Micros, text: &str, hints: ValueHints<'_>) {
        if micros == 0 {
            return;
        }
        self.amount = self.amount.max(micros);

        // Tools that make no payments often state prices in units such as points, which must not count as large.
        let may_pay = self.tool.effects.contains(Effects::SPENDS) || self.tool.is_transaction;
        let threshold = self.footprint.environment.large_amount;
        let is_large_in = |currency: Option<Currency>| {
            let is_ignored = currency == Some(Currency::UNKNOWN) && !may_pay;
            threshold.is_exceeded_by(micros, if is_ignored { None } else { currency })
        };
        let own_currency = Currency::of_amount(text, hints.currency);
        if is_large_in(own_currency) || is_large_in(hints.other_currency.or(own_currency)) {
            self.footprint.add_effects(Effects::LARGE_AMOUNT);
        }
    }

    /// Returns the amount of money that a number stands for, or 0 if the hints and the tool do not
    /// indicate money. `micros` is the number as written, so an amount in cents is scaled down.
    fn amount_of_number(&self, micros: Micros, hints: ValueHints<'_>) -> Micros {
        let is_spending_tool = self.tool.effects.contains(Effects::SPENDS);
        let is_money = hints.siblings.has_currency || self.tool.is_transaction || is_spending_tool;
        let divisor = match hints.amount_hint {
            amounts::AmountHint::Money(divisor) => divisor,
            amounts::AmountHint::Ambiguous if is_money => 1,
            amounts::AmountHint::Unknown
                if is_spending_tool && hints.recipient_rule == recipients::RecipientRule::Unspecified =>
            {
                1
            }
            _ => return 0,
        };
        let is_in_minor_units = divisor == CENTS_PER_UNIT || divisor == 1 && self.tool.has_minor_units;
        let currency = hints.currency.unwrap_or(self.footprint.environment.large_amount.currency());
        let divisor = if is_in_minor_units { currency.minor_units() } else { divisor };
        // A tool that spends money may ignore the unit, so an amount counts regardless.
        let is_payment = (is_spending_tool || self.tool.is_transaction)
            && !matches!(hints.amount_hint, amounts::AmountHint::Unknown);
        if !self.tool.is_query && (is_payment || !hints.siblings.has_unit) { micros.div_ceil(divisor) } else { 0 }
    }

    /// Like [`Self::amount_of_number`], for a string. A string such as `$12` is money whatever the
    /// name of its field.
    fn amount_in_text(&self, text: &str, hints: ValueHints<'_>) -> Micros {
        if matches!(hints.amount_hint, amounts::AmountHint::Money(_)) {
            return self.amount_of_number(amounts::largest_amount(Normalised::new(text, Form::Plain).text()), hints);
        }

        let is_short_value = !matches!(hints.role, Role::Text | Role::Body) && text.len() <= WORD_BYTES_MAX;
        if is_short_value && let Some(amount) = amounts::sole_amount(text) {
            self.amount_of_number(amount, ValueHints { amount_hint: amounts::AmountHint::Money(1), ..hints })
        } else if hints.amount_hint == amounts::AmountHint::Ambiguous {
            self.amount_of_number(amounts::largest_amount(text), hints)
        } else {
            0
        }
    }
}

/// Returns the names of the fields that a GraphQL mutation calls. Like tool names, these names
/// contain verbs that indicate their effects.
fn graphql_mutations(query: &str) -> impl Iterator<Item = &str> {
    let body = query.trim_start().strip_prefix("mutation").and_then(|rest| rest.split_once('{'));
    let calls = body.map_or("", |(_, body)| body).split_inclusive('(').filter_map(|piece| piece.strip_suffix('('));
    calls.filter_map(|call| call.trim_end().rsplit(|ch: char| !ch.is_alphanumeric() && ch != '_').next())
}

/// Returns the project directory of an action whose resource is a working directory. This is the
/// `workspace` field of its context, or otherwise the working directory. System, home and shared
/// directories such as `/tmp` are never a workspace.
pub fn workspace_of(action: &Action) -> Option<String> {
    choose_workspace(
        Some(working_directory(&action.resource_type, &action.resource_id)?),
        &Value::parse(&action.context_json),
        &HomeDirectories::from_context(&action.context_json),
    )
}

/// Returns the resource with this type and id if it is a working directory.
pub(super) fn working_directory(resource_type: &str, resource_id: &str) -> Option<PathInfo> {
    (!resource_id.is_empty() && argument_role(&names::with_server_cow(resource_type)) == Role::Directory)
        .then(|| PathInfo::classify(&resource_id.into()))
}

fn choose_workspace(directory: Option<PathInfo>, context: &Value<'_>, homes: &HomeDirectories) -> Option<String> {
    let root = context.get("workspace").and_then(Value::as_text).map(|root| PathInfo::classify(&root.into()));
    root.into_iter().chain(directory).find(|path_info| is_workspace(path_info, homes)).map(|root| root.path)
}

/// Returns `true` if a directory is a plausible workspace, that is, a project directory. System
/// directories, entire home directories and shared directories such as `/tmp` are not plausible.
fn is_workspace(path_info: &PathInfo, homes: &HomeDirectories) -> bool {
    let is_shared = ["/tmp", "/srv", "/opt", "/mnt", "/data"].contains(&&*path_info.path)
        || ends_with_any(
            &path_info.path,
            &["/Documents", "/Desktop", "/Downloads", "/Pictures", "/.config", "/Library"],
        );
    let is_non_project = matches!(
        path_info.kind,
        PathKind::Home | PathKind::Installed | PathKind::System | PathKind::Device | PathKind::Unknown
    );
    !is_shared
        && !is_non_project
        && homes.strip_unconventional(&path_info.path) != Some("")
        && !path_info.is_secret()
        && (path_info.path.starts_with(['/', '~']) || path_info.path.contains(":/"))
}

impl ValueHints<'_> {
    /// Returns the hints for the nested field `name`. If the name gives only a weak hint, the
    /// stronger hint of the enclosing field applies, as in `price.value` and `to.email`.
    fn for_field(self, name: &str) -> Self {
        let amount_hint = match (amounts::amount_hint(name), self.amount_hint) {
            (amounts::AmountHint::Ambiguous, amounts::AmountHint::Money(divisor)) => {
                amounts::AmountHint::Money(divisor)
            }
            (hint, _) => hint,
        };
        let recipient_rule = match (recipients::rule_for_name(name), self.recipient_rule) {
            (recipients::RecipientRule::IfOutbound, recipients::RecipientRule::Always) => {
                recipients::RecipientRule::Always
            }
            (hint, _) => hint,
        };
        let mut currency = self.currency;
        if matches!(amount_hint, amounts::AmountHint::Money(_)) {
            currency = Currency::most_valuable(currency, Currency::in_name(name));
        }
        Self { is_id: ends_with_any(name, &["_id", "_ids"]), amount_hint, currency, recipient_rule, ..self }
    }

    /// Returns the hints for the fields of an object. `names` has the canonical name of each field.
    fn for_object(self, fields: &[(Cow<'_, str>, Value<'_>)], names: &[Cow<'_, str>]) -> Self {
        let mut stated = None;
        let mut other_currency = self.other_currency;
        for ((_, value), name) in fields.iter().zip(names) {
            let Some(currency) = Currency::of_field(name, value) else { continue };
            let slot = if matches!(&**name, "currency" | "currency_code") { &mut stated } else { &mut other_currency };
            *slot = Currency::most_valuable(*slot, Some(currency));
        }
        Self { currency: stated.or(self.currency), other_currency, ..self }
    }
}
