//! The receiver of all channels. It keeps what it gets, is down for a while, and loses
//! some of its answers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use nethical_env::Clock;
use nethical_env::courier::{DeliveryError, NotificationSender, OutboundMessage};

/// Time that a delivery takes.
const ROUND_TRIP: Duration = Duration::from_millis(40);
/// The receiver is down in these seconds after the start.
const DOWN_S: std::ops::Range<u64> = 12..20;
/// Every so many answers, one is lost.
const LOST_EVERY: u64 = 17;

/// The events that have arrived. Cheap to clone.
#[derive(Clone, Default)]
pub struct Receiver(Arc<Mutex<Arrived>>);

#[derive(Default)]
struct Arrived {
    requests: u64,
    /// Bodies by `webhook-id`.
    events: BTreeMap<String, String>,
}

impl Receiver {
    /// The bodies of all webhooks, by their ids.
    pub fn events(&self) -> BTreeMap<String, String> {
        self.0.lock().events.clone()
    }

    /// A courier that delivers here.
    pub fn courier(&self, clock: Arc<dyn Clock>) -> Arc<dyn NotificationSender> {
        Arc::new(SimNotificationSender { receiver: self.clone(), clock })
    }
}

struct SimNotificationSender {
    receiver: Receiver,
    clock: Arc<dyn Clock>,
}

impl NotificationSender for SimNotificationSender {
    fn check(&self, _: &str, _: OutboundMessage) -> BoxFuture<'static, Result<(), String>> {
        async { Ok(()) }.boxed()
    }

    fn send(&self, _: &str, parcel: OutboundMessage) -> BoxFuture<'static, Result<(), DeliveryError>> {
        let receiver = self.receiver.clone();
        let clock = self.clock.clone();
        async move {
            clock.sleep(ROUND_TRIP).await;
            let OutboundMessage::Post { headers, body } = parcel else { return Ok(()) };
            if DOWN_S.contains(&clock.now().as_secs()) {
                return Err(DeliveryError::transient("the receiver is down"));
            }
            let mut arrived = receiver.0.lock();
            let id = headers.into_iter().find(|(name, _)| *name == "webhook-id").unwrap_or_default().1;
            arrived.events.insert(id, body);
            arrived.requests += 1;
            if arrived.requests.is_multiple_of(LOST_EVERY) {
                Err(DeliveryError::transient("no answer"))
            } else {
                Ok(())
            }
        }
        .boxed()
    }
}
