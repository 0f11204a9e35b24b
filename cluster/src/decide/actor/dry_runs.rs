//! Bounds the dry runs that a leader works on, for each tenant: a dry run costs as much time as a
//! decision, and no limit charges it.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use nethical_protocol::error::{Code, Problem};
use nethical_protocol::limits::DRY_RUNS_PER_TENANT_MAX;

/// Dry runs that one leader works on, by tenant.
#[derive(Debug, Default)]
pub struct DryRuns(Arc<Mutex<BTreeMap<String, usize>>>);

/// Permit of one dry run. Dropping it frees the permit.
#[derive(Debug)]
pub struct DryRunPermit {
    all: Arc<Mutex<BTreeMap<String, usize>>>,
    tenant: String,
}

impl DryRuns {
    /// Takes a permit for a dry run.
    ///
    /// # Errors
    /// `overloaded` if the tenant has no permit left.
    pub fn enter(&self, tenant: &str) -> Result<DryRunPermit, Problem> {
        let mut held = self.0.lock();
        let count = held.entry(tenant.to_owned()).or_default();
        if *count >= DRY_RUNS_PER_TENANT_MAX {
            let detail = format!("{DRY_RUNS_PER_TENANT_MAX} dry runs of this tenant are waiting");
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
    fn a_tenant_takes_its_own_places_alone_and_gives_them_back() {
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
