//! Computes the changes that make the cluster match a configuration. Each change is tried on a copy of the
//! control state, so it is validated by the same code as when it is committed.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Serialize;
use serde_json::Value;

use nethical_policy::layer::Layered;
use nethical_protocol::api::{ApplyRequest, ChannelRequest, ItemChange, ItemState, PolicySpec, PriceChange};
use nethical_protocol::control::caller::Caller;
use nethical_protocol::control::{Author, EVERY_TENANT, LimitEdit, LimitSpec, TenantSpec};
use nethical_protocol::decision::EnforcementMode;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::settings::quarantine::QuarantineSpec;
use nethical_protocol::topology::Topology;

use super::{Configurations, export};
use crate::auth::check_issuer;
use crate::control::messages::ChangeRulesV1;
use crate::notifications::channels;
use crate::policy::layering::{active_text, expand_under};
use crate::policy::{Candidate, assess};
use crate::quota::timezone;
use crate::rules::compiled::Owner;
use crate::rules::credentials::cascade::issuer_prefix;
use crate::rules::signing_keys::EventPosition;
use crate::rules::tenant_policies::BundleChangeV1;
use crate::rules::validation::refusal;
use crate::rules::view::ControlView;
use crate::rules::{ChangeResult, ChangeV1, ControlCommandV1, ControlState, homes, invalid};

/// One change and the command that makes it.
pub(super) struct Step {
    pub change: ItemChange,
    pub command: ChangeRulesV1,
    /// The signing secret that was generated for a new webhook.
    pub secret: Option<String>,
}

struct Planner<'a> {
    features: &'a Configurations,
    by: &'a Caller,
    request: &'a ApplyRequest,
    topology: Arc<Topology>,
    /// The configuration before the first change.
    view: Arc<ControlView>,
    /// The configuration after the steps so far, except for policies.
    trial: ControlState,
    /// The names of the items that the request has declared so far.
    declared: BTreeSet<String>,
    steps: Vec<Step>,
    kept: Vec<String>,
}

/// Returns the steps, and the names of the items that are kept although the request lacks them.
///
/// # Errors
/// Fails at the first invalid item, and names it.
pub(super) async fn plan(
    features: &Configurations,
    by: &Caller,
    topology: Arc<Topology>,
    request: &ApplyRequest,
) -> Result<(Vec<Step>, Vec<String>), Problem> {
    let view = features.control.rules.view();
    let trial = ControlState::trial((**view).clone());
    let declared = BTreeSet::new();
    let mut planner =
        Planner { features, by, request, topology, view, trial, declared, steps: Vec::new(), kept: Vec::new() };

    planner.tenants()?;
    planner.prices()?;
    planner.limits()?;
    planner.quarantine()?;
    planner.policies().await?;
    planner.channels().await?;
    // Issuers come last, because the caller may have logged in with one of them.
    planner.issuers()?;
    Ok((planner.steps, planner.kept))
}

/// Names an item that belongs to a tenant, or to the cluster if `tenant` is empty.
pub(super) fn named(item: &str, tenant: &str) -> String {
    match tenant {
        "" => format!("{item} of the cluster"),
        EVERY_TENANT => format!("{item} of all tenants"),
        _ => format!("{item} of tenant {tenant}"),
    }
}

/// Returns a function that names `item` in an error.
fn about(item: &str) -> impl Fn(Problem) -> Problem {
    move |mut problem| {
        problem.detail = format!("{item}: {}", problem.detail);
        // The usual advice for this code names an option that `nethical apply` does not have.
        if problem.code == Code::UsageWouldReset {
            return invalid(format!("{}; use --force to accept that", problem.detail));
        }
        problem
    }
}

/// Formats an object as one `name = value` line per field that is not empty.
fn lines(item: &impl Serialize) -> String {
    let value: Value = serde_json::to_string(item).and_then(|json| serde_json::from_str(&json)).unwrap_or_default();
    let fields = value.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null() && *value != "");
    fields.map(|(name, value)| format!("{name} = {value}\n")).collect()
}

impl Planner<'_> {
    fn declare(&mut self, item: &str) -> Result<(), Problem> {
        if self.declared.insert(item.to_owned()) { Ok(()) } else { Err(invalid(format!("{item} is listed twice"))) }
    }

    /// Decides about an existing item of `tenant`. Returns `true` if it must be removed. The items of a tenant
    /// that the request does not list are not its concern.
    fn prunes(&mut self, item: &str, tenant: &str) -> bool {
        let is_managed = ["", EVERY_TENANT].contains(&tenant) || self.declared.contains(&format!("tenant {tenant}"));
        let is_extra = is_managed && !self.declared.contains(item);
        if is_extra && !self.request.prune {
            self.kept.push(item.to_owned());
        }
        is_extra && self.request.prune
    }

    fn try_out(&mut self, item: &str, change: ControlCommandV1) -> Result<(), Problem> {
        let now_ns = self.features.control.env.clock.wall_ns();
        match self.trial.apply(&ChangeV1 { now_ns, by: Author::cluster(), change }, EventPosition::default()) {
            ChangeResult::Refused(problem) => Err(about(item)(problem)),
            ChangeResult::Revision(_) | ChangeResult::Unchanged(_) => Ok(()),
        }
    }

    /// Adds a step and returns it, unless the item would stay the same.
    fn add(
        &mut self,
        item: &str,
        before: Option<String>,
        after: Option<String>,
        command: impl Into<ChangeRulesV1>,
    ) -> Option<&mut Step> {
        if before == after {
            return None;
        }
        let change =
            ItemChange { item: item.to_owned(), before, after, state: ItemState::Planned, message: String::new() };
        self.steps.push(Step { change, command: command.into(), secret: None });
        self.steps.last_mut()
    }

    /// Tries a command, and adds a step if it changes the text that `show` returns for the item.
    fn change(
        &mut self,
        item: &str,
        command: ControlCommandV1,
        show: impl Fn(&ControlState) -> Option<String>,
    ) -> Result<Option<&mut Step>, Problem> {
        let before = show(&self.trial);
        self.try_out(item, command.clone())?;
        let after = show(&self.trial);
        Ok(self.add(item, before, after, command))
    }

    fn tenants(&mut self) -> Result<(), Problem> {
        for spec in &self.request.configuration.tenants {
            self.tenant(spec.clone())?;
        }
        let existing = self.view.tenants().map(|tenant| format!("tenant {}", tenant.spec.tenant));
        self.kept.extend(existing.filter(|item| !self.declared.contains(item)));
        Ok(())
    }

    fn tenant(&mut self, mut spec: TenantSpec) -> Result<(), Problem> {
        let item = format!("tenant {}", spec.tenant);
        self.declare(&item)?;
        let old = self.trial.stored_tenant(&spec.tenant).map(|old| export::tenant(&old.spec));
        if let Some(old) = &old {
            self.reset_omitted(&mut spec, old);
        }

        let options = &self.features.control.options;
        if !options.open_tenants {
            homes::check_choice(&spec, &self.trial, &self.topology).map_err(about(&item))?;
        }
        homes::complete(&mut spec, &self.trial, &self.topology, options.node).map_err(about(&item))?;
        self.try_out(&item, ControlCommandV1::PutTenant { spec: spec.clone(), wrapped_key: Vec::new() })?;
        let after = self.trial.stored_tenant(&spec.tenant).map(|new| lines(&export::tenant(&new.spec)));
        self.add(&item, old.as_ref().map(lines), after, ChangeRulesV1::PutTenant(spec));
        Ok(())
    }

    /// Prunes the settings that `spec` omits, by setting them to their defaults. Retention, storage tiers,
    /// homes and the privacy mode always stay, because resetting them could destroy or expose data.
    fn reset_omitted(&mut self, spec: &mut TenantSpec, old: &TenantSpec) {
        macro_rules! reset {
            ($($setting:ident = $default:expr;)+) => {$(
                let item = named(concat!("setting ", stringify!($setting)), &spec.tenant);
                if spec.$setting.is_none() && old.$setting.is_some() && self.prunes(&item, &spec.tenant) {
                    spec.$setting = Some($default);
                }
            )+};
        }
        reset! {
            storage_redaction = Default::default();
            detectors_off = Vec::new();
            sla = Default::default();
            text_search = false;
            time_zone = export::UTC.to_owned();
            tool_aliases = Default::default();
        }
        if old.mode == Some(EnforcementMode::Observe) {
            reset! { mode = EnforcementMode::Enforce; }
        }
    }

    fn prices(&mut self) -> Result<(), Problem> {
        let set = self.request.configuration.prices.clone();
        let mut remove: Vec<String> = self.trial.prices().table.keys().cloned().collect();
        remove.retain(|model| !set.contains_key(model));
        if !remove.is_empty() && !self.prunes(&format!("prices of {} models", remove.len()), "") {
            remove.clear();
        }
        let command = ControlCommandV1::ChangePrices(PriceChange { set, remove });
        self.change("prices", command, |state| Some(lines(&state.prices().table))).map(drop)
    }

    fn limits(&mut self) -> Result<(), Problem> {
        let name_of = |spec: &LimitSpec| named(&format!("limit {}", spec.id), &spec.tenant);
        let show = |spec: &LimitSpec| {
            let LimitSpec { tenant, id, .. } = spec.clone();
            move |state: &ControlState| state.limit_named(&tenant, &id).map(|spec| lines(&export::limit(spec)))
        };
        for (number, request) in (1..).zip(&self.request.configuration.limits) {
            let mut spec = request.spec().map_err(about(&format!("limit number {number}")))?;
            let item = name_of(&spec);
            if serde_json::to_value(request).is_ok_and(|fields| fields["owner"] == "tenant") {
                return Err(invalid(format!("{item}: remove `owner`; only a limit that a tenant sets belongs to it")));
            }
            self.declare(&item)?;
            let zone = self.trial.stored_tenant(&spec.tenant).and_then(|tenant| tenant.spec.time_zone.clone());
            timezone::resolve(&mut spec, zone, self.features.control.env.clock.wall_ns()).map_err(about(&item))?;
            let edit = LimitEdit { create_only: false, reset_usage: self.request.force };
            self.change(&item, ControlCommandV1::PutLimit(spec.clone(), edit), show(&spec))?;
        }

        // New limits come first, so that renaming a limit never leaves the agents without one.
        for (_, spec) in self.view.clone().limits() {
            if self.prunes(&name_of(spec), &spec.tenant) {
                let command = ControlCommandV1::RemoveLimit { tenant: spec.tenant.clone(), id: spec.id.clone() };
                self.change(&name_of(spec), command, show(spec))?;
            }
        }
        Ok(())
    }

    fn quarantine(&mut self) -> Result<(), Problem> {
        let name_of = |spec: &QuarantineSpec| named("quarantine rules", &spec.tenant);
        let mut wanted = self.request.configuration.quarantine.clone();
        wanted.iter().try_for_each(|spec| self.declare(&name_of(spec)))?;
        for old in self.view.clone().quarantine().iter() {
            if self.prunes(&name_of(old), &old.tenant) {
                wanted.push(QuarantineSpec { tenant: old.tenant.clone(), rules: Vec::new() });
            }
        }

        for spec in wanted {
            let show = |state: &ControlState| {
                let rules = state.quarantine().of(&spec.tenant);
                (!rules.is_empty()).then(|| rules.iter().map(lines).collect::<Vec<_>>().join("\n"))
            };
            self.change(&name_of(&spec), ControlCommandV1::PutQuarantine(spec.clone()), show)?;
        }
        Ok(())
    }

    async fn policies(&mut self) -> Result<(), Problem> {
        let view = self.view.clone();
        let mut wanted: Vec<&PolicySpec> = self.request.configuration.policies.iter().collect();
        // The tenants' policies are layered under the cluster's new policy, so that one comes first.
        wanted.sort_by_key(|policy| &policy.tenant);
        let mut cluster = view.policy_text().to_owned();
        for PolicySpec { tenant, text } in wanted {
            let item = named("policy", tenant);
            self.declare(&item)?;
            let owner = Some(tenant.as_str()).filter(|tenant| !tenant.is_empty());
            let bundle = self.policy(&item, &cluster, owner, text).await.map_err(about(&item))?;
            if owner.is_none() {
                cluster = bundle;
            }
        }

        for tenant in view.tenants().map(|tenant| tenant.spec.tenant.as_str()) {
            let item = named("policy", tenant);
            let active = active_text(&view, Some(tenant));
            if !active.is_empty() && self.prunes(&item, tenant) {
                let command = ChangeRulesV1::TenantPolicy(tenant.to_owned(), BundleChangeV1::Deactivate);
                self.add(&item, Some(show_policy(active)), None, command);
            }
        }
        Ok(())
    }

    /// Plans one policy, and returns the text of its bundle.
    async fn policy(
        &mut self,
        item: &str,
        cluster: &str,
        tenant: Option<&str>,
        layer: &str,
    ) -> Result<String, Problem> {
        if layer.trim().is_empty() {
            return Err(Problem::new(Code::InvalidPolicy, "the text is empty"));
        }
        if let Some(name) = tenant.filter(|name| self.trial.stored_tenant(name).is_none()) {
            return Err(Problem::new(Code::UnknownTenant, format!("there is no tenant {name:?}")));
        }
        let view = self.view.clone();
        let active = active_text(&view, tenant);
        let bundle = expand_under(&view, cluster, tenant, layer).map_err(|problems| refusal(&problems))?;
        if bundle == active {
            return Ok(bundle);
        }

        self.features.control.validator().validate(Owner::of(tenant), &bundle).await?;
        // The safety checks protect existing agents, which a new tenant and an empty cluster do not have.
        let has_agents = tenant.map_or(view.tenant_count() > 0, |name| view.tenant(name).is_some());
        let mut message = String::new();
        if has_agents {
            let effects = assess(&self.features.policy, tenant, Candidate::Text(&bundle), self.request.force);
            message = effects.await?.message;
        }

        let command = match tenant {
            Some(name) => ChangeRulesV1::TenantPolicy(name.to_owned(), BundleChangeV1::Put(bundle.clone())),
            None => ChangeRulesV1::PutPolicy(bundle.clone()),
        };
        let mut texts = [active, &bundle].map(show_policy);
        if texts[0] == texts[1] {
            // Only the rules that the policy inherits have changed.
            texts = [active.to_owned(), bundle.clone()];
        }
        let [before, after] = texts.map(|text| Some(text).filter(|text| !text.is_empty()));
        if let Some(step) = self.add(item, before, after, command) {
            step.change.message = message;
        }
        Ok(bundle)
    }

    async fn channels(&mut self) -> Result<(), Problem> {
        let notifications = &self.features.notifications;
        let show = |channel: &_| channels::export(notifications, channel).map(|request| lines(&request));
        for request in &self.request.configuration.channels {
            let ChannelRequest { tenant, name, .. } = request;
            let tenant = tenant.as_deref().unwrap_or_default();
            let item = named(&format!("channel {name}"), tenant);
            self.declare(&item)?;
            let prepared = channels::prepare(notifications, request.clone()).await.map_err(about(&item))?;

            let before = self.view.channels().get(tenant, name).ok().map(|old| show(old)).transpose()?;
            let mut after = show(&prepared.channel)?;
            after.extend(prepared.changed_secrets.iter().map(|field| format!("{field} = (a new value)\n")));
            let command = ControlCommandV1::PutChannel(prepared.channel);
            self.try_out(&item, command.clone())?;
            if let Some(step) = self.add(&item, before, Some(after), command) {
                step.change.message = prepared.warnings.join("\n");
                step.secret = prepared.secret;
            }
        }

        for channel in self.view.clone().channels().all() {
            let tenant = channel.spec.tenant.clone();
            let item = named(&format!("channel {}", channel.spec.name), &tenant);
            if self.prunes(&item, &tenant) {
                let command = ControlCommandV1::RemoveChannel { tenant, name: channel.spec.name.clone() };
                self.add(&item, Some(show(channel)?), None, command);
            }
        }
        Ok(())
    }

    fn issuers(&mut self) -> Result<(), Problem> {
        let wanted = &self.request.configuration.issuers;
        let name_of = |name: &str| format!("issuer {name}");
        let show = |name: &str| {
            let name = name.to_owned();
            move |state: &ControlState| state.issuers().get(&name).map(|issuer| lines(&issuer.spec))
        };
        wanted.iter().try_for_each(|spec| self.declare(&name_of(&spec.name)))?;

        // Removals come first, because two issuers cannot have the same URL.
        for name in self.view.clone().issuers().all().map(|issuer| &issuer.spec.name) {
            if !self.prunes(&name_of(name), "") {
                continue;
            }
            if self.by.credential.starts_with(&issuer_prefix(name)) {
                return Err(invalid(format!("you are logged in with issuer {name}; use the admin token to remove it")));
            }
            let command = ControlCommandV1::RemoveIssuer { name: name.clone(), keep_children: false };
            if let Some(step) = self.change(&name_of(name), command, show(name))? {
                step.change.message = "this also revokes the API keys that the issuer's users have created".to_owned();
            }
        }
        for spec in wanted {
            let item = name_of(&spec.name);
            if self.change(&item, ControlCommandV1::PutIssuer(spec.clone()), show(&spec.name))?.is_some() {
                check_issuer(&self.features.auth, self.by, spec).map_err(about(&item))?;
            }
        }
        Ok(())
    }
}

/// Returns the part of a bundle that its author wrote.
fn show_policy(bundle: &str) -> String {
    Layered::of(bundle).layer.to_owned()
}
