//! The order in which waiting jobs get evaluation permits.
//!
//! Tenants share CPU time by start-time fair queueing (Goyal, Vin and Cheng, SIGCOMM 1996), which does
//! not need to know the cost of a job in advance. The tenant that has used the least CPU time runs next,
//! and an idle tenant earns no credit.
//!
//! A tenant's agents each have at most two jobs, one from their actor and one from `Scheduler::run`.
//! Each credential can add a few jobs that parse batches. The jobs are served in rounds. An agent skips one round for each full time slice that its previous job took,
//! as in deficit round robin (Shreedhar and Varghese, 1995).
//!
//! A tenant is *backlogged* once it has used [`BURST_CPU_TIME_MAX`] without running out of work. This
//! resembles the distinction between new and old flows in FQ-CoDel (RFC 8290, section 4.2).
//!
//! Jobs cannot be interrupted. Therefore, neither the large jobs, nor the small jobs of backlogged
//! tenants, nor one tenant's small jobs may hold all permits. The operating system shares the cores
//! with the thread of the remaining permit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nethical_protocol::ids::KeyedId;

use super::{Job, JobClass, SendBuffer, TIME_SLICE};

/// The CPU time that a tenant can use continuously before it is backlogged.
const BURST_CPU_TIME_MAX: Duration = Duration::from_millis(20);

/// A permit that has been issued to a tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EvaluationPermit {
    pub tenant: KeyedId,
    pub is_large: bool,
    /// This is never set for a large job, which would keep its permit for too long at a low
    /// priority.
    pub is_backlogged: bool,
}

/// The result of a time slice.
#[derive(Clone, Copy)]
pub(super) struct SliceUsage {
    pub cpu_time: Duration,
    /// See [`Job::has_remaining_work`].
    pub has_remaining_work: bool,
}

/// The waiting jobs and the issued permits.
pub(super) struct FairQueue {
    permits_max: usize,
    issued: Vec<EvaluationPermit>,
    /// The highest start tag that has been served.
    virtual_time: Duration,
    tenants: BTreeMap<KeyedId, TenantQueue>,
}

#[derive(Default)]
struct TenantQueue {
    /// The virtual time at which the tenant's next time slice starts.
    start_tag: Duration,
    /// The CPU time that the tenant has used since it last ran out of work.
    burst_cpu_time: Duration,
    round: u128,
    arrivals: u64,
    /// No subqueue is empty.
    subqueues: Vec<Subqueue>,
}

/// A tenant's jobs that become runnable under the same conditions.
struct Subqueue {
    is_large: bool,
    send_buffer: Option<Arc<SendBuffer>>,
    /// The jobs by their round and their order of arrival.
    jobs: BTreeMap<(u128, u64), Box<dyn Job>>,
}

impl FairQueue {
    pub(super) fn new(permits: usize) -> Self {
        Self { permits_max: permits.max(2), issued: Vec::new(), virtual_time: Duration::ZERO, tenants: BTreeMap::new() }
    }

    pub(super) fn has_jobs(&self) -> bool {
        self.tenants.values().any(|tenant| !tenant.subqueues.is_empty())
    }

    /// Returns the most CPU time that a tenant with waiting jobs has used since it last ran out of work.
    pub(super) fn longest_burst(&self) -> Duration {
        let waiting = self.tenants.values().filter(|tenant| !tenant.subqueues.is_empty());
        waiting.map(|tenant| tenant.burst_cpu_time).max().unwrap_or_default()
    }

    /// Queues a job for its tenant's next round, or for a later one if the agent's previous job
    /// took longer than a time slice.
    pub(super) fn push(&mut self, class: JobClass, job: Box<dyn Job>) {
        let JobClass { tenant, is_large, send_buffer, previous_cpu_time } = class;
        let tenant = self.tenants.entry(tenant).or_default();
        if tenant.subqueues.is_empty() {
            tenant.start_tag = tenant.start_tag.max(self.virtual_time);
        }
        tenant.arrivals += 1;
        let skipped_rounds = previous_cpu_time.as_nanos() / TIME_SLICE.as_nanos();
        let position = (tenant.round + 1 + skipped_rounds, tenant.arrivals);

        let buffer_address = send_buffer.as_ref().map(Arc::as_ptr);
        let mut subqueues = tenant.subqueues.iter_mut();
        match subqueues
            .find(|queue| queue.is_large == is_large && queue.send_buffer.as_ref().map(Arc::as_ptr) == buffer_address)
        {
            Some(subqueue) => {
                subqueue.jobs.insert(position, job);
            }
            None => tenant.subqueues.push(Subqueue { is_large, send_buffer, jobs: [(position, job)].into() }),
        }
    }

    /// Issues a permit for the next runnable job, if both exist.
    pub(super) fn acquire(&mut self) -> Option<(EvaluationPermit, Box<dyn Job>)> {
        if self.issued.len() == self.permits_max {
            return None;
        }
        let runnable = self.tenants.iter().filter_map(|(id, tenant)| {
            let index = tenant.next_subqueue(|is_large| self.may_issue(tenant.permit(*id, is_large)))?;
            Some((tenant.start_tag, *id, index))
        });
        let (start_tag, id, index) = runnable.min()?;

        self.virtual_time = self.virtual_time.max(start_tag);
        let tenant = self.tenants.get_mut(&id)?;
        // A tenant earns no credit while a full send buffer blocks it.
        tenant.start_tag = self.virtual_time;
        let permit = tenant.permit(id, tenant.subqueues[index].is_large);
        let job = tenant.pop(index)?;
        self.issued.push(permit);
        Some((permit, job))
    }

    /// Returns `true` if issuing `permit` leaves at least one permit for other kinds of jobs. The
    /// kinds are the jobs of backlogged tenants, all large jobs, and each tenant's small jobs.
    fn may_issue(&self, permit: EvaluationPermit) -> bool {
        if permit.is_backlogged && !self.leaves_a_permit(|other| other.is_backlogged) {
            return false;
        }
        self.leaves_a_permit(|other| {
            other.is_large == permit.is_large && (permit.is_large || other.tenant == permit.tenant)
        })
    }

    /// Returns `true` if the jobs that match `is_similar` can take one more permit without having all of them.
    fn leaves_a_permit(&self, is_similar: impl Fn(&EvaluationPermit) -> bool) -> bool {
        self.issued.iter().filter(|other| is_similar(other)).count() + 1 < self.permits_max
    }

    /// Removes the next job for a permit that has already been issued.
    pub(super) fn pop(&mut self, permit: EvaluationPermit) -> Option<Box<dyn Job>> {
        let tenant = self.tenants.get_mut(&permit.tenant)?;
        let index = tenant.next_subqueue(|is_large| is_large == permit.is_large)?;
        tenant.pop(index)
    }

    /// Releases a permit, and charges its tenant.
    pub(super) fn release(&mut self, permit: EvaluationPermit, usage: SliceUsage) {
        if let Some(index) = self.issued.iter().position(|other| *other == permit) {
            self.issued.swap_remove(index);
        }
        let tenant = self.tenants.entry(permit.tenant).or_default();
        tenant.start_tag += usage.cpu_time;
        let is_running = self.issued.iter().any(|other| other.tenant == permit.tenant);
        let has_work = usage.has_remaining_work || is_running || !tenant.subqueues.is_empty();
        tenant.burst_cpu_time = if has_work { tenant.burst_cpu_time + usage.cpu_time } else { Duration::ZERO };

        // An idle tenant is remembered only while it is ahead of tenants that compete with it.
        let is_busy = !self.issued.is_empty() || self.has_jobs();
        self.tenants.retain(|id, tenant| {
            !tenant.subqueues.is_empty()
                || !tenant.burst_cpu_time.is_zero()
                || is_busy && tenant.start_tag > self.virtual_time
                || self.issued.iter().any(|permit| permit.tenant == *id)
        });
    }

    /// Calls [`Job::expire`] on every job, and removes and returns those without remaining work.
    pub(super) fn expire(&mut self, now: Duration) -> Vec<Box<dyn Job>> {
        let mut expired = Vec::new();
        for (id, tenant) in &mut self.tenants {
            for Subqueue { jobs, .. } in &mut tenant.subqueues {
                let mut positions = Vec::new();
                for (position, job) in jobs.iter_mut() {
                    if job.expire(now) {
                        positions.push(*position);
                    }
                }
                expired.extend(positions.iter().filter_map(|position| jobs.remove(position)));
            }
            tenant.subqueues.retain(|subqueue| !subqueue.jobs.is_empty());
            if tenant.subqueues.is_empty() && !self.issued.iter().any(|permit| permit.tenant == *id) {
                tenant.burst_cpu_time = Duration::ZERO;
            }
        }
        expired
    }
}

impl TenantQueue {
    fn permit(&self, tenant: KeyedId, is_large: bool) -> EvaluationPermit {
        EvaluationPermit { tenant, is_large, is_backlogged: !is_large && self.burst_cpu_time >= BURST_CPU_TIME_MAX }
    }

    /// Returns the index of the subqueue with the first runnable job. `has_permit` is called with `is_large`.
    fn next_subqueue(&self, has_permit: impl Fn(bool) -> bool) -> Option<usize> {
        let runnable = self.subqueues.iter().enumerate().filter(|(_, subqueue)| {
            has_permit(subqueue.is_large) && !subqueue.send_buffer.as_ref().is_some_and(|buffer| buffer.is_full())
        });
        runnable.min_by_key(|(_, subqueue)| subqueue.jobs.keys().next().copied()).map(|(index, _)| index)
    }

    fn pop(&mut self, index: usize) -> Option<Box<dyn Job>> {
        let ((round, _), job) = self.subqueues[index].jobs.pop_first()?;
        self.round = self.round.max(round);
        if self.subqueues[index].jobs.is_empty() {
            self.subqueues.swap_remove(index);
        }
        Some(job)
    }
}
