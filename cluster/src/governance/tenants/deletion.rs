//! Completes tenant deletion by removing the key of the tenant's pseudonyms from the control state.
//!
//! Each partition destroys the tenant's encryption key when it applies the deletion, as in any other
//! erasure. The pseudonym key is needed until then, to translate the tenant's last changes for the
//! partitions. The leader of the control group removes it once all of them have applied the deletion.
//!
//! While the backup has a lost partition, a restore can bring that partition back. The removal is then
//! withheld, because it also makes every partition apply the deletion again.

use std::sync::Arc;
use std::time::Duration;

use nethical_protocol::sometimes;

use crate::control::state::ControlCommandV1;
use crate::control::state::deleted_tenants::TenantErasedV1;
use crate::governance::erasure::erase;
use crate::governance::tenants::Tenants;
use crate::replicas::control_sync::change::submit_change;
use crate::replicas::leaders::local_control_leader;

/// Interval between checks for deleted tenants.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Completes pending tenant deletions whenever this node leads the control group. Runs until the
/// node stops.
pub async fn run(tenants: Arc<Tenants>) {
    loop {
        tenants.env.clock.tick(POLL_INTERVAL).await;
        let view = tenants.control_cache.view();
        let unfinished = view.unfinished_deletions();
        if unfinished.is_empty() || local_control_leader(&tenants.replicas).is_none() {
            continue;
        }

        let reports_of = erase::query_reports(&tenants.erasure).await;
        for deleted in unfinished {
            let tenant = &deleted.event.tenant;
            let removed = view.removed_partitions_with_records(&tenants.topology.latest(), tenant);
            let may_be_restored = removed.iter().any(|partition| partition.is_lost && partition.in_backup);
            if may_be_restored || !reports_of(tenant).have_applied(deleted.revision) {
                continue;
            }

            let erased = TenantErasedV1 { tenant: tenant.clone(), id: deleted.event.id };
            match submit_change(&tenants.control, ControlCommandV1::EraseTenant(erased)).await {
                Ok(_) => sometimes!(true, "a deleted tenant's pseudonym key was removed"),
                Err(problem) => tracing::debug!(tenant, %problem, "failed to complete a tenant's deletion; will retry"),
            }
        }
    }
}
