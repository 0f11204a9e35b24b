//! Process metrics from the operating system: CPU, memory and disk usage. They are read on every
//! scrape.
//!
//! The `process_*` series are the standard metrics of the Prometheus client libraries.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use metrics::gauge;
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};

use super::metrics::{CPU_USAGE_PERCENT, STORAGE_BYTES};

/// Maximum recursion depth when measuring the data directory, as a guard against link cycles.
const STORAGE_DEPTH_MAX: usize = 6;

static DATA_DIR: Mutex<Option<PathBuf>> = Mutex::new(None);
static LAST_CPU: Mutex<Option<(Instant, f64)>> = Mutex::new(None);

/// Sets the directory whose size is reported in the storage metric.
pub fn watch_storage(data_dir: PathBuf) {
    *DATA_DIR.lock() = Some(data_dir);
}

/// Updates the gauges.
pub fn refresh() {
    nethical_platform::collect_process_metrics();
    if let Some(percent) = cpu_percent() {
        gauge!(CPU_USAGE_PERCENT).set(percent);
    }
    let data_dir = DATA_DIR.lock().clone();
    if let Some(data_dir) = data_dir {
        gauge!(STORAGE_BYTES).set(directory_bytes(&data_dir, STORAGE_DEPTH_MAX) as f64);
    }
}

/// Returns the CPU usage since the previous call, as a percentage of one core. Returns `None` on
/// the first call.
#[allow(clippy::disallowed_methods, reason = "measures this process from its outermost layer; decides nothing")]
fn cpu_percent() -> Option<f64> {
    let cpu_s = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).ok()?.as_secs_f64();
    let now = Instant::now();
    let (before, cpu_before_s) = LAST_CPU.lock().replace((now, cpu_s))?;
    let elapsed_s = now.duration_since(before).as_secs_f64();
    (elapsed_s > 0.0).then(|| (cpu_s - cpu_before_s).max(0.0) / elapsed_s * 100.0)
}

fn directory_bytes(directory: &Path, depth_left: usize) -> u64 {
    let Ok(entries) = fs::read_dir(directory) else { return 0 };
    entries
        .flatten()
        .map(|entry| match entry.file_type() {
            Ok(kind) if kind.is_dir() && depth_left > 0 => directory_bytes(&entry.path(), depth_left - 1),
            Ok(kind) if kind.is_file() => entry.metadata().map_or(0, |metadata| metadata.len()),
            _ => 0,
        })
        .sum()
}
