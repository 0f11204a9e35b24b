//! A tenant as nodes know it: its settings, and the keys for its ids.

use nethical_analysis::detect::{self, DetectorSet};
use nethical_analysis::names::with_server;
use nethical_audit::keys::TenantKeys;
use nethical_protocol::action::Action;
use nethical_protocol::control::{Redaction, TenantSpec};
use nethical_protocol::fields::JsonFields;
use nethical_protocol::ids::KeyedId;
use nethical_protocol::request::object;
use nethical_protocol::settings::model::ModelBlending;
use nethical_protocol::settings::privacy::PrivacyMode;
use nethical_protocol::settings::retention::RetentionAges;
use nethical_protocol::settings::sla::SlaTargets;
use nethical_protocol::settings::tiers::TierAges;

use crate::rules::tools::alias_target;

/// Member of the context that keeps the alias by which a tool was called.
const CALLED_AS: &str = "called_as";

/// A tenant with its keys.
pub struct Tenant {
    /// Specification as requested.
    pub spec: TenantSpec,
    /// Keys for ids and digests.
    pub keys: TenantKeys,
    /// Keyed id of the tenant.
    pub id: KeyedId,
}

impl Tenant {
    /// Renames an action that calls a tool by an alias. Its context keeps the alias.
    pub fn resolve_alias(&self, action: &mut Action) {
        let Some(tool) = self.spec.tool_aliases.as_ref().and_then(|aliases| alias_target(aliases, &action.name)) else {
            return;
        };
        let alias = serde_json::value::to_raw_value(&std::mem::replace(&mut action.name, tool.clone()));
        let context = if action.context_json.is_empty() { "{}" } else { &action.context_json };
        if let (Ok(alias), Ok(mut fields)) = (alias, JsonFields::of("context", context)) {
            fields.take(CALLED_AS);
            action.context_json = object(&[fields.left(), &[(CALLED_AS.into(), &*alias)]].concat());
        }
    }

    /// True if [`Tenant::resolve_alias`] changes an action with this name.
    pub fn is_alias(&self, name: &str) -> bool {
        self.spec.tool_aliases.as_ref().is_some_and(|aliases| alias_target(aliases, name).is_some())
    }

    /// Aliases that mean this tool.
    pub(super) fn aliases_of(&self, name: &str) -> impl Iterator<Item = &String> {
        let aliases = self.spec.tool_aliases.iter().flatten();
        let name = with_server(name);
        aliases.filter(move |(_, tool)| with_server(tool) == name).map(|(alias, _)| alias)
    }

    /// Detectors that the tenant has switched off. Ignores names from later releases.
    pub fn detectors_off(&self) -> DetectorSet {
        let names = self.spec.detectors_off.iter().flatten();
        DetectorSet::of(&names.filter_map(|name| detect::number_of_text(name)).collect::<Vec<u8>>())
    }

    /// Redaction applied to actions before they are sealed.
    pub fn storage_redaction(&self) -> Redaction {
        self.spec.storage_redaction.unwrap_or_default()
    }

    /// Setting for blending scores of callers' models.
    pub fn model_blending(&self) -> ModelBlending {
        self.spec.model_blending.unwrap_or_default()
    }

    /// Time zone of its clocks, by its IANA name.
    pub fn time_zone(&self) -> &str {
        self.spec.time_zone.as_deref().unwrap_or("UTC")
    }

    /// True if the words of its bodies are indexed.
    pub fn text_search(&self) -> bool {
        self.spec.text_search.unwrap_or_default()
    }

    /// Ages at which its records move to the next tier.
    pub fn tier_ages(&self) -> TierAges {
        self.spec.tier_ages.unwrap_or_default()
    }

    /// Retention periods of its bodies.
    pub fn retention(&self) -> RetentionAges {
        self.spec.retention.unwrap_or_default().ages()
    }

    /// Privacy mode of its statistics.
    pub fn privacy_mode(&self) -> PrivacyMode {
        self.spec.privacy_mode.unwrap_or_default()
    }

    /// Promised service levels.
    pub fn sla(&self) -> SlaTargets {
        self.spec.sla.unwrap_or_default()
    }
}
