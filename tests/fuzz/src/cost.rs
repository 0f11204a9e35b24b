//! The cost oracle, which reports a fuzzing failure if processing an action, policy or message
//! would take more than 0.5 seconds of CPU time or 64 MB of heap in a release build.
//!
//! Cost is also reported to libFuzzer as coverage. An input whose cost reaches a new power of two
//! stays in the corpus even if it covers no new code, which steers the search towards expensive
//! inputs. The idea comes from SlowFuzz (Petsios et al., CCS 2017).

use std::alloc::System;
use std::hint::black_box;
use std::sync::LazyLock;
use std::time::Duration;

use peakmem_alloc::{PeakMemAlloc, PeakMemAllocTrait};

/// Maximum CPU time of one operation in a release build.
const RELEASE_CPU_MAX: Duration = Duration::from_millis(500);
/// Maximum heap growth during one operation. Unlike the CPU limit, it needs no adjustment for
/// fuzzing builds, because instrumentation does not affect heap usage.
const HEAP_BYTES_MAX: usize = 64_000_000;
/// Estimated factor by which coverage counters, comparison tracing and debug assertions slow the
/// code down.
const SLOWDOWN_DEFAULT: u32 = 8;
/// Environment variable that overrides [`SLOWDOWN_DEFAULT`].
const SLOWDOWN_VARIABLE: &str = "NETHICAL_FUZZ_SLOWDOWN";
/// When the cost per input byte is computed, shorter inputs count as this many bytes. Otherwise
/// their fixed costs would dominate the ratio.
const DIVISOR_BYTES_MIN: usize = 256;

#[global_allocator]
static ALLOCATOR: PeakMemAlloc<System> = PeakMemAlloc::system();

static CPU_MAX: LazyLock<Duration> = LazyLock::new(|| {
    let slowdown = match std::env::var(SLOWDOWN_VARIABLE) {
        Ok(text) => text.parse::<u32>().unwrap_or_else(|_| panic!("{SLOWDOWN_VARIABLE} must be an integer")),
        Err(_) => SLOWDOWN_DEFAULT,
    };
    RELEASE_CPU_MAX * slowdown
});

/// Runs one operation whose input is `input_bytes` long, and panics if it exceeds the CPU or heap
/// limit.
///
/// The limits are checked only after the operation returns. An operation that never returns is
/// stopped by libFuzzer's `-timeout` and `-rss_limit_mb` options. Calls must not be nested.
pub fn check<T>(operation: &str, input_bytes: usize, work: impl FnOnce() -> T) -> T {
    ALLOCATOR.reset_peak_memory();
    let start = thread_cpu_time();
    let result = black_box(work());
    let cpu = thread_cpu_time() - start;
    let heap_bytes = ALLOCATOR.get_peak_memory();

    let cpu_max = *CPU_MAX;
    assert!(cpu <= cpu_max, "{operation} of {input_bytes} bytes took {cpu:?} of CPU time; the limit is {cpu_max:?}");
    assert!(
        heap_bytes <= HEAP_BYTES_MAX,
        "{operation} of {input_bytes} bytes allocated {heap_bytes} bytes; the limit is {HEAP_BYTES_MAX}"
    );

    let cpu_us = cpu.as_micros() as usize;
    let divisor = input_bytes.max(DIVISOR_BYTES_MIN);
    report::<0>(cpu_us / 1_000);
    report::<1>(cpu_us / divisor);
    report::<2>(heap_bytes / 4_096);
    report::<3>(heap_bytes / divisor);
    result
}

fn thread_cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is a valid `timespec` for the call to fill.
    assert_eq!(unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) }, 0);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Reports a metric as coverage. Each combination of metric and ⌊log2(value)⌋ has its own coverage
/// counter.
fn report<const METRIC: u8>(value: usize) {
    macro_rules! buckets {
        ($($bucket:literal)*) => {
            match value.checked_ilog2() {
                $(Some($bucket) => hit::<METRIC, $bucket>(),)*
                _ => {}
            }
        };
    }
    buckets!(0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17);
}

/// Increments a coverage counter. Each instantiation is a separate function with its own counter,
/// and `black_box` prevents the compiler from merging them.
#[inline(never)]
fn hit<const METRIC: u8, const BUCKET: u32>() {
    black_box((METRIC, BUCKET));
}
