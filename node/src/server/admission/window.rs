//! Limits how many of one tenant's actions a congested node has in progress, like TCP's congestion
//! window. An action is *in progress* from when it leaves the tenant's queue until it is answered.
//!
//! The [pacer](super::pacer) keeps this node's run queue short, but admitted actions also wait in
//! other places: in the leader's queues, in Raft and on other nodes. If those queues grew without a
//! limit, actions would miss their deadlines after most of their work was done.
//!
//! By Little's law, latency is the work in progress divided by the throughput. The window is
//! therefore the recent throughput multiplied by [`LATENCY_TARGET`]. It grows while actions take less
//! than the target, and shrinks while they take longer. For example, a tenant that gets 200 decisions
//! per second may have 200 actions in progress.
//!
//! A batch starts as soon as there is any room, so up to twice the window can be in progress. The window
//! splits only a batch that is larger than all of it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// The time that an admitted action should take at most. It is well above the round trip between
/// distant regions, and well below the default deadline.
const LATENCY_TARGET: Duration = Duration::from_secs(1);
/// The smallest window. A smaller one would lead to small Raft entries, which cost more per action.
const ACTIONS_MIN: usize = 16;
/// The smallest window of a tenant that has nothing in progress, so that a short burst starts at once.
const ACTIONS_INITIAL: usize = 64;

/// The window of one tenant. All times are monotonic.
#[derive(Debug, Default)]
pub struct Window {
    state: Mutex<State>,
    finished: Notify,
}

#[derive(Debug, Default)]
struct State {
    in_progress: usize,
    /// The size of the window as of `updated_at`. Each decision adds up to 1 to it, and it decays
    /// exponentially with [`LATENCY_TARGET`] as the time constant.
    size: f64,
    updated_at: Duration,
}

impl State {
    fn update(&mut self, now: Duration) {
        let elapsed = now.saturating_sub(self.updated_at);
        let size_min = if self.in_progress == 0 { ACTIONS_INITIAL } else { 0 };
        self.size = (self.size * (-elapsed.div_duration_f64(LATENCY_TARGET)).exp()).max(size_min as f64);
        self.updated_at += elapsed;
    }
}

impl Window {
    /// Returns the size of the window in actions, or `None` if the window is full.
    pub fn size_if_open(&self, now: Duration) -> Option<usize> {
        let mut state = self.state.lock();
        state.update(now);
        let size = (state.size.round() as usize).max(ACTIONS_MIN);
        (state.in_progress < size).then_some(size)
    }

    /// Returns `true` if the window does not differ from a new one.
    pub fn is_idle(&self, now: Duration) -> bool {
        let mut state = self.state.lock();
        state.update(now);
        state.in_progress == 0 && state.size <= ACTIONS_INITIAL as f64
    }

    /// Waits until some actions have finished. Only one task may wait at a time, and it must call
    /// [`Self::size_if_open`] again afterwards.
    pub async fn finished(&self) {
        self.finished.notified().await;
    }

    /// Counts `actions` as in progress until the returned guard is dropped.
    pub fn start(self: &Arc<Self>, actions: usize, now: Duration) -> InProgress {
        let mut state = self.state.lock();
        state.update(now);
        state.in_progress += actions;
        InProgress { window: self.clone(), actions, started_at: now }
    }
}

/// Actions that occupy a part of a [`Window`].
pub struct InProgress {
    window: Arc<Window>,
    actions: usize,
    started_at: Duration,
}

impl InProgress {
    /// Ends the actions, of which `decided` received a decision.
    ///
    /// Slow decisions count for less. Otherwise, actions that finish together would always make room
    /// for as many new ones, however long they took.
    pub fn finish(self, decided: usize, now: Duration) {
        let mut state = self.window.state.lock();
        state.update(now);
        let latency = now.saturating_sub(self.started_at).max(LATENCY_TARGET);
        state.size += decided as f64 * LATENCY_TARGET.div_duration_f64(latency);
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        self.window.state.lock().in_progress -= self.actions;
        self.window.finished.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_follows_the_rate_of_decisions() {
        let window = Arc::<Window>::default();
        let mut now = Duration::ZERO;
        assert_eq!(window.size_if_open(now), Some(64));

        for _ in 0..2_500 {
            now += Duration::from_millis(4);
            window.start(1, now).finish(1, now);
        }
        assert!(window.size_if_open(now).is_some_and(|size| (249..=251).contains(&size)));
        assert!(!window.is_idle(now));

        let stuck = window.start(16, now);
        now += Duration::from_secs(5);
        assert_eq!(window.size_if_open(now), None);

        drop(stuck);
        assert!(window.is_idle(now));
    }

    #[test]
    fn the_window_shrinks_if_slow_actions_finish_together() {
        let window = Arc::<Window>::default();
        let later = Duration::from_secs(4);

        window.start(1_000, Duration::ZERO).finish(1_000, later);

        let _running = window.start(300, later);
        assert_eq!(window.size_if_open(later), None);
    }
}
