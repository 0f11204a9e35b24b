//! Enforces `listener.actions_per_second`, the operator's limit on each tenant's actions at one node.
//!
//! Excess actions wait in a queue (a leaky bucket). A tenant's credentials are served round-robin, and
//! the requests of each credential stay in order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::coop::unconstrained;

use nethical_env::rate_limit::cost_of;
use nethical_env::{Clock, timeout};
use nethical_protocol::action::Action;
use nethical_protocol::error::{Code, Problem};

/// Maximum timer delay that the rate limiter compensates for. If a waiting request wakes up late,
/// the tenant may send extra actions to make up for the delay.
const SLACK: Duration = Duration::from_millis(2);
/// Idle queues are evicted once there are more than this many.
const QUEUES_RETAINED_MAX: usize = 1_024;
/// Number of bytes of arguments and context that cost about as much to process as one small action.
const BYTES_PER_WEIGHT: usize = 2_048;

/// A fair mutex, which serves as a FIFO queue. In a tenant's queue, it guards the earliest time at which
/// the next action may proceed.
type Queue = Arc<tokio::sync::Mutex<Duration>>;

/// Estimates the processing cost of an action: 1, plus 1 for every 2 KiB of arguments and context.
pub fn weight(action: &Action) -> u32 {
    1 + ((action.args_json.len() + action.context_json.len()) / BYTES_PER_WEIGHT) as u32
}

/// The action rate limiters of all tenants on a node.
pub struct ActionRateLimiter {
    per_second: u32,
    clock: Arc<dyn Clock>,
    queues: Mutex<BTreeMap<String, Queue>>,
}

impl ActionRateLimiter {
    /// Creates limiters that allow each tenant a [`weight`] of `per_second` per second. Returns `None`
    /// for 0, which means no limit.
    pub fn new(per_second: u32, clock: Arc<dyn Clock>) -> Option<Self> {
        if per_second == 0 {
            return None;
        }
        Some(Self { per_second, clock, queues: Mutex::default() })
    }

    /// Waits until the tenant's rate allows all `actions`, but at most for `wait_max`. Returns how many
    /// of them may proceed, counted from the first.
    pub async fn admit(&self, tenant: &str, credential: &str, actions: &[Action], wait_max: Duration) -> usize {
        let credential_queue = self.queue(format!("{tenant}\n{credential}"));
        let tenant_queue = self.queue(tenant.to_owned());
        let mut admitted = 0;
        let admit_all = async {
            // Disable cooperative yielding: if this task yielded before it joined the queue, a later
            // request could overtake it.
            let _credential_guard = unconstrained(credential_queue.lock()).await;
            let mut next_allowed_at = tenant_queue.lock().await;
            for action in actions {
                let delay = next_allowed_at.saturating_sub(self.clock.now());
                if !delay.is_zero() {
                    self.clock.sleep(delay).await;
                }
                let cost = cost_of(weight(action).into(), self.per_second.into());
                *next_allowed_at = self.clock.now().saturating_sub(SLACK).max(*next_allowed_at) + cost;
                admitted += 1;
            }
        };
        timeout(&*self.clock, wait_max, admit_all).await;
        admitted
    }

    /// Returns the error for an action that was not admitted.
    pub fn exceeded_error(&self) -> Problem {
        let detail = format!("rate limit exceeded: this node allows {} actions per second per tenant", self.per_second);
        Problem::new(Code::Overloaded, detail).retry_after_ms(1_000)
    }

    /// Returns the queue with this name, and creates it if necessary. Before the table grows
    /// further, evicts the queues that no request uses and whose next action is already allowed.
    fn queue(&self, name: String) -> Queue {
        let mut queues = self.queues.lock();
        if queues.len() > QUEUES_RETAINED_MAX && !queues.contains_key(&name) {
            let now = self.clock.now();
            queues.retain(|_, queue| {
                Arc::strong_count(queue) > 1 || queue.try_lock().is_ok_and(|next_allowed_at| *next_allowed_at > now)
            });
        }
        queues.entry(name).or_default().clone()
    }
}
