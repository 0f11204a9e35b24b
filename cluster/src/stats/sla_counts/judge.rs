//! Compares a tenant's counts with its service level objectives (SLOs).
//!
//! Latencies are recorded in histogram bins, so a percentile is only known to lie within a bin. A
//! latency target is therefore reported as breached only if that whole bin is above the target.

use nethical_protocol::settings::sla::{SlaBudget, SlaStatus, SlaTargets, SlaView, SlaWindow};

use crate::stats::sla_counts::ring::Counts;
use crate::stats::sla_counts::{WINDOWS, WINDOWS_S};

/// Minimum number of samples needed to report a status. For availability, every response is a
/// sample. For latency percentiles, only decisions are samples.
pub const SAMPLES_MIN: u64 = 100;
/// A warning is reported when more than this fraction of the error budget is used, in thousandths.
const USED_WARNING: u64 = 750;
/// A warning is reported when the error budget's burn rate reaches this value over both the last
/// hour and the last 5 minutes. The value is in thousandths: a burn rate of 14.4 consumes 2 % of
/// the monthly error budget per hour.
const BURN_WARNING: u64 = 14_400;
/// A warning is reported when latency exceeds this percentage of its target.
const LATENCY_WARNING_PERCENT: u64 = 90;

/// A tenant's counts in each window, and the length of time that they cover.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct WindowTotals {
    /// Windows of 5 minutes, 1 hour and 30 days.
    pub windows: [Counts; WINDOWS],
    /// Seconds since counting began.
    pub since_s: u64,
}

/// Evaluates a tenant's counts against its SLO targets.
pub fn judge(tenant: String, counted: &WindowTotals, targets: SlaTargets) -> SlaView {
    let [short, hour, month] = &counted.windows;
    let budget = SlaBudget {
        used_permille: used_permille(month, targets),
        burn_1h_permille: used_permille(hour, targets),
        burn_5m_permille: used_permille(short, targets),
    };
    let availability = availability(month, budget);
    let latency = latency(hour, targets);
    let windows =
        counted.windows.iter().zip(WINDOWS_S).map(|(counts, window_s)| window(counts, window_s, counted.since_s));
    SlaView {
        tenant,
        status: availability.max(latency),
        availability,
        latency,
        targets,
        budget,
        windows: windows.collect(),
    }
}

/// Returns the used fraction of the error budget in thousandths, rounded up. The budget always
/// allows at least one failure.
fn used_permille(counts: &Counts, targets: SlaTargets) -> u64 {
    let allowed_ppm = 1_000_000u32.saturating_sub(targets.availability_ppm);
    let allowed = (u128::from(counts.answered) * u128::from(allowed_ppm)).max(1_000_000);
    let used = (u128::from(counts.failed) * 1_000_000_000).div_ceil(allowed);
    u64::try_from(used).unwrap_or(u64::MAX)
}

fn availability(month: &Counts, budget: SlaBudget) -> SlaStatus {
    let burns = budget.burn_1h_permille.min(budget.burn_5m_permille) >= BURN_WARNING;
    match budget.used_permille {
        _ if month.answered < SAMPLES_MIN => SlaStatus::Unknown,
        used if used > 1_000 => SlaStatus::Breached,
        used if used > USED_WARNING || burns => SlaStatus::Warning,
        _ => SlaStatus::Ok,
    }
}

fn latency(hour: &Counts, targets: SlaTargets) -> SlaStatus {
    if hour.answered - hour.failed.min(hour.answered) < SAMPLES_MIN {
        return SlaStatus::Unknown;
    }
    let judged = [(95, targets.p95_ms), (99, targets.p99_ms)].map(|(percent, target_ms)| {
        let target_us = u64::from(target_ms) * 1_000;
        match hour.percentile_us(percent) {
            Some(bin) if *bin.start() > target_us => SlaStatus::Breached,
            Some(bin) if *bin.end() * 100 > target_us * LATENCY_WARNING_PERCENT => SlaStatus::Warning,
            Some(_) => SlaStatus::Ok,
            None => SlaStatus::Unknown,
        }
    });
    judged[0].max(judged[1])
}

fn window(counts: &Counts, window_s: u64, since_s: u64) -> SlaWindow {
    let decided = u128::from(counts.answered.saturating_sub(counts.failed));
    let at = |percent| counts.percentile_us(percent).map(|bin| *bin.end());
    SlaWindow {
        window_s,
        counted_s: since_s.min(window_s),
        answered: counts.answered,
        failed: counts.failed,
        availability_ppm: (decided * 1_000_000).checked_div(u128::from(counts.answered)).map(|share| share as u32),
        p50_us: at(50),
        p95_us: at(95),
        p99_us: at(99),
    }
}
