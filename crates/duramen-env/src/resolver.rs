//! Makes the lookup of host names safe in a static program.

/// Restricts a program with a static glibc to `/etc/hosts` and DNS. Does nothing in other programs.
///
/// glibc would otherwise load the modules that `/etc/nsswitch.conf` names. Some of them, such as
/// `myhostname`, crash a static program. Call this before the first lookup.
pub fn use_built_in_resolver() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    #[expect(unsafe_code, reason = "the standard library does not wrap this function of glibc")]
    {
        use std::ffi::{c_char, c_int};

        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
        }
        if cfg!(target_feature = "crt-static") {
            // SAFETY: the declaration matches <nss.h>, and both arguments are static C strings.
            unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
        }
    }
}
