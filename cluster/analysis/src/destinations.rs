//! Lists the external hosts and recipients of an action.

use nethical_protocol::action::{Action, ActionKind};

use super::hosts::{Host, HostScope};
use super::knowledge::Knowledge;
use super::{Analysis, Effects, names, recipients};

impl Analysis<'_> {
    /// Returns the external hosts and recipients of the analysed action, or `None` if it may have a
    /// destination that the analysis could not identify. `own` defines the internal network.
    ///
    /// A recipient that is not an address, such as `#sales`, is prefixed with the tool's name,
    /// because another tool may resolve it to a different party. Model calls and observations only
    /// mention addresses, so they have no destinations.
    pub fn destinations(&self, action: &Action, own: Option<&Knowledge>) -> Option<Vec<String>> {
        let found = &self.found;
        if matches!(action.kind, ActionKind::ModelCall | ActionKind::Observation) {
            return Some(Vec::new());
        }
        if found.effects.contains(Effects::ANALYSIS_INCOMPLETE)
            || found.has_unknown_host
            || found.has_implicit_destination
        {
            return None;
        }
        if !found.effects.contains(Effects::EXTERNAL) {
            return Some(Vec::new());
        }

        let tool = names::with_server(&action.name);
        let mut all: Vec<String> = found.hosts.iter().filter(|host| !is_internal(host, own)).cloned().collect();
        for recipient in &self.recipients {
            if !recipients::is_address(recipient) {
                all.push(format!("{tool}\n{recipient}"));
            } else if !is_internal(recipient, own) {
                all.push(recipient.clone());
            }
        }
        // A message or delegation needs no recipient, because its name identifies the channel or
        // the other agent.
        if all.is_empty() && matches!(action.kind, ActionKind::Message | ActionKind::Delegation) {
            all.push(format!("{tool}\n"));
        }
        (!all.is_empty()).then_some(all)
    }
}

/// Returns `true` if a host name or address certainly belongs to the internal network.
pub(super) fn is_internal(name: &str, own: Option<&Knowledge>) -> bool {
    let is_inside =
        |host: &Host| host.scope == HostScope::Inside || own.is_some_and(|own| own.is_internal_host(&host.name));
    let hosts = Host::candidates(name);
    !hosts.is_empty() && hosts.iter().all(is_inside)
}
