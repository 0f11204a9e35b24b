//! Limits the number of concurrent dry runs per tenant and per agent on a leader. A dry run takes as
//! much time as a decision, but is not charged to any rate limit or budget.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use nethical_protocol::action::Action;
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::limits::DRY_RUNS_PER_TENANT_MAX;

/// Maximum number of concurrent dry runs per agent. It leaves half of a tenant's permits for other agents.
const DRY_RUNS_PER_AGENT_MAX: usize = DRY_RUNS_PER_TENANT_MAX / 2;

/// A tenant, or one of its agents.
type Owner = (String, Option<String>);

/// The number of dry runs in progress on one leader.
#[derive(Debug, Default, Clone)]
pub struct DryRuns(Arc<Mutex<BTreeMap<Owner, usize>>>);

/// Permit for one dry run. It is released when dropped.
#[derive(Debug)]
pub struct DryRunPermit {
    dry_runs: DryRuns,
    owners: [Owner; 2],
}

impl DryRuns {
    /// Acquires a permit for a dry run.
    ///
    /// # Errors
    /// Returns `overloaded` if the action's tenant or agent has the maximum number of dry runs in progress.
    pub fn acquire(&self, action: &Action) -> Result<DryRunPermit, Problem> {
        let tenant = (action.tenant.clone(), None);
        let agent = (action.tenant.clone(), Some(action.agent.clone()));
        let mut counts = self.0.lock();
        for (owner, kind, max) in
            [(&tenant, "tenant", DRY_RUNS_PER_TENANT_MAX), (&agent, "agent", DRY_RUNS_PER_AGENT_MAX)]
        {
            if counts.get(owner) >= Some(&max) {
                let detail =
                    format!("this {kind} already has {max} dry runs in progress; try again when one has finished");
                return Err(Problem::new(Code::Overloaded, detail).retry_after_ms(200));
            }
        }

        let owners = [tenant, agent];
        for owner in &owners {
            *counts.entry(owner.clone()).or_default() += 1;
        }
        Ok(DryRunPermit { dry_runs: self.clone(), owners })
    }
}

impl Drop for DryRunPermit {
    fn drop(&mut self) {
        let mut counts = self.dry_runs.0.lock();
        for owner in &self.owners {
            match counts.get_mut(owner) {
                Some(count) if *count > 1 => *count -= 1,
                _ => {
                    counts.remove(owner);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_are_counted_per_tenant_and_agent_and_released_on_drop() {
        let dry_runs = DryRuns::default();
        let take_all = |(tenant, agent): (&str, &str)| {
            let action = Action { tenant: tenant.to_owned(), agent: agent.to_owned(), ..Action::default() };
            std::iter::from_fn(|| dry_runs.acquire(&action).ok()).collect::<Vec<_>>()
        };

        let permits = [("shop", "a"), ("shop", "b"), ("shop", "c"), ("bank", "a")].map(take_all);
        assert_eq!(permits.each_ref().map(Vec::len), [1_000, 1_000, 0, 1_000]);
        drop(permits);
        assert!(dry_runs.0.lock().is_empty());
    }
}
