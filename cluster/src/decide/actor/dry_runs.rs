//! Limits the number of concurrent dry runs per tenant on a leader. A dry run takes as much time as
//! a decision, but is not charged to any rate limit or budget.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use nethical_protocol::error::{Code, Problem};
use nethical_protocol::limits::DRY_RUNS_PER_TENANT_MAX;

/// Number of dry runs in progress on one leader, per tenant.
#[derive(Debug, Default)]
pub struct DryRuns(Arc<Mutex<BTreeMap<String, usize>>>);

/// Permit for one dry run. It is released when dropped.
#[derive(Debug)]
pub struct DryRunPermit {
    all: Arc<Mutex<BTreeMap<String, usize>>>,
    tenant: String,
}

impl DryRuns {
    /// Acquires a permit for a dry run.
    ///
    /// # Errors
    /// Returns `overloaded` if the tenant already has `DRY_RUNS_PER_TENANT_MAX` dry runs in
    /// progress.
    pub fn enter(&self, tenant: &str) -> Result<DryRunPermit, Problem> {
        let mut held = self.0.lock();
        let count = held.entry(tenant.to_owned()).or_default();
        if *count >= DRY_RUNS_PER_TENANT_MAX {
            let detail = format!(
                "this tenant already has {DRY_RUNS_PER_TENANT_MAX} dry runs in progress; try again \
                when one has finished"
            );
            return Err(Problem::new(Code::Overloaded, detail).retry_after_ms(200));
        }
        *count += 1;
        Ok(DryRunPermit { all: self.0.clone(), tenant: tenant.to_owned() })
    }
}

impl Drop for DryRunPermit {
    fn drop(&mut self) {
        let mut held = self.all.lock();
        if let Some(count) = held.get_mut(&self.tenant) {
            *count -= 1;
            if *count == 0 {
                held.remove(&self.tenant);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_are_counted_per_tenant_and_released_on_drop() {
        let dry_runs = DryRuns::default();
        let held: Vec<DryRunPermit> =
            (0..DRY_RUNS_PER_TENANT_MAX).map(|_| dry_runs.enter("a").expect("a permit")).collect();
        assert_eq!(dry_runs.enter("a").expect_err("it is full").code, Code::Overloaded);
        assert!(dry_runs.enter("b").is_ok());
        drop(held);
        assert!(dry_runs.0.lock().is_empty());
        assert!(dry_runs.enter("a").is_ok());
    }
}
