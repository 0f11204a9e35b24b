//! Allows libFuzzer to save an input that overflows the stack.
//!
//! libFuzzer's SIGSEGV handler cannot run on an exhausted stack. AddressSanitizer normally installs
//! an alternate signal stack, but these targets run without a sanitizer, so this module installs
//! one. libFuzzer preserves the `SA_ONSTACK` flag if it is already set.

const SIGNAL_STACK_BYTES: usize = 1024 * 1024;

/// Installs an alternate signal stack for this thread. Must run before libFuzzer sets its handlers.
pub fn handle_overflows() {
    let memory = vec![0u8; SIGNAL_STACK_BYTES].leak();
    let stack = libc::stack_t { ss_sp: memory.as_mut_ptr().cast(), ss_flags: 0, ss_size: memory.len() };

    // SAFETY: the memory is leaked, so it outlives every signal. A zeroed `sigaction` is valid and
    // selects the default handler.
    unsafe {
        assert_eq!(libc::sigaltstack(&stack, std::ptr::null_mut()), 0);
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_flags = libc::SA_ONSTACK;
        assert_eq!(libc::sigaction(libc::SIGSEGV, &action, std::ptr::null_mut()), 0);
    }
}
