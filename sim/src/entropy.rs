//! Replaces the system's `getrandom` with a deterministic function that derives its output from a
//! seed. Every thread receives the same sequence of bytes.
//!
//! The standard library's hash maps get their seeds from `getrandom`, and the seed determines a
//! map's iteration order. Some dependencies iterate over hash maps, so real randomness would make
//! runs differ. Only the simulator may link this module: a real node that linked it would generate
//! predictable cryptographic keys.

#![allow(unsafe_code, reason = "a C symbol can be defined in no other way")]

use std::cell::Cell;
use std::ffi::{c_uint, c_void};
use std::sync::atomic::{AtomicU64, Ordering};

/// Marker string that lets tests detect whether a binary contains this module. Production binaries
/// must not contain it.
#[used]
static MARK: &[u8] = b"this binary answers getrandom itself";

/// Seed of this process.
static SEED: AtomicU64 = AtomicU64::new(0);

/// Sets the seed. The caller must do this before it creates any hash map that influences a run.
pub fn seed(seed: u64) {
    SEED.store(mixed(seed), Ordering::Relaxed);
}

thread_local! {
    /// Number of `getrandom` calls on this thread. Each run has its own thread, so runs do not
    /// influence each other.
    static CALLS: Cell<u64> = const { Cell::new(0) };
}

/// Fills `length` bytes at `buffer` with pseudorandom bytes derived from the seed and the thread's
/// call counter.
///
/// # Safety
/// `buffer` must be valid for writes of `length` bytes, as for the system's `getrandom`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, _flags: c_uint) -> isize {
    let call = CALLS.with(|calls| calls.replace(calls.get() + 1));
    // SAFETY: the caller guarantees that the whole buffer is writable.
    let bytes = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), length) };
    for (at, chunk) in bytes.chunks_mut(8).enumerate() {
        let word =
            mixed(SEED.load(Ordering::Relaxed) ^ call.wrapping_mul(0x1_0001).wrapping_add(at as u64)).to_le_bytes();
        chunk.copy_from_slice(&word[..chunk.len()]);
    }
    length as isize
}

/// Mixes the bits of a counter (splitmix64).
fn mixed(state: u64) -> u64 {
    let mut z = state.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
