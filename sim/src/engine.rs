//! The ground of every run: time, chance, the runtimes, and the detectors that all runs share.

use std::sync::OnceLock;

use nethical_analysis::detect::Detectors;

pub mod clock;
pub mod rng;
pub mod runtimes;

/// Returns the detectors, which the nodes share. They are compiled on a separate thread, because a
/// run's thread counts its hash maps.
pub fn detectors() -> &'static Detectors {
    static DETECTORS: OnceLock<Detectors> = OnceLock::new();
    DETECTORS.get_or_init(|| {
        std::thread::scope(|scope| scope.spawn(Detectors::new).join()).expect("the tables are part of this program")
    })
}

/// Creates a runtime on this thread, with a paused clock. Its random numbers follow from the
/// standard library's, which the program has seeded.
pub fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()
}
