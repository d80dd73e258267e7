//! Notices forks, for libraries that run in the process of another program.

use std::ffi::c_int;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

static FORKS: AtomicU64 = AtomicU64::new(0);

/// Starts to count forks. This also works if the program forks without the hooks of its language.
///
/// # Errors
/// If there is no memory for the hook.
#[expect(unsafe_code, reason = "the standard library does not wrap this function")]
pub fn count_forks() -> io::Result<()> {
    type Hook = Option<extern "C" fn()>;
    unsafe extern "C" {
        fn pthread_atfork(prepare: Hook, parent: Hook, child: Hook) -> c_int;
    }
    extern "C" fn count() {
        FORKS.fetch_add(1, Ordering::Relaxed);
    }
    // SAFETY: the declaration matches <pthread.h>, and the hook only changes an atomic.
    match unsafe { pthread_atfork(None, None, Some(count)) } {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(code)),
    }
}

/// Returns a number that is larger in a child process, after [`count_forks`]. It is cheaper to read
/// than the process id.
#[inline]
#[must_use]
pub fn forks() -> u64 {
    FORKS.load(Ordering::Relaxed)
}
