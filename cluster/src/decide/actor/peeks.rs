//! Bounds the peeks that a leader works on, for each tenant: a peek costs as much time as a
//! decision, and no limit charges it.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use nethical_protocol::error::{Code, Problem};
use nethical_protocol::limits::PEEKS_PER_TENANT_MAX;

/// Peeks that one leader works on, by tenant.
#[derive(Debug, Default)]
pub struct Peeks(Arc<Mutex<BTreeMap<String, usize>>>);

/// Place of one peek. Dropping it frees the place.
#[derive(Debug)]
pub struct PeekPermit {
    all: Arc<Mutex<BTreeMap<String, usize>>>,
    tenant: String,
}

impl Peeks {
    /// Takes a place for a peek.
    ///
    /// # Errors
    /// `overloaded` if the tenant has no place left.
    pub fn enter(&self, tenant: &str) -> Result<PeekPermit, Problem> {
        let mut held = self.0.lock();
        let count = held.entry(tenant.to_owned()).or_default();
        if *count >= PEEKS_PER_TENANT_MAX {
            let detail = format!("{PEEKS_PER_TENANT_MAX} peeks of this tenant are waiting");
            return Err(Problem::new(Code::Overloaded, detail).retry_after_ms(200));
        }
        *count += 1;
        Ok(PeekPermit { all: self.0.clone(), tenant: tenant.to_owned() })
    }
}

impl Drop for PeekPermit {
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
        let peeks = Peeks::default();
        let held: Vec<PeekPermit> = (0..PEEKS_PER_TENANT_MAX).map(|_| peeks.enter("a").expect("a place")).collect();
        assert_eq!(peeks.enter("a").expect_err("it is full").code, Code::Overloaded);
        assert!(peeks.enter("b").is_ok());
        drop(held);
        assert!(peeks.0.lock().is_empty());
        assert!(peeks.enter("a").is_ok());
    }
}
