//! The process's open-file limit (`RLIMIT_NOFILE`), which bounds the number of connections.

/// Raises the soft open-file limit to `wanted`, or as far as the hard limit allows. Returns the resulting
/// limit.
#[cfg(unix)]
pub fn raise_descriptor_limit(wanted: u64) -> u64 {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let current = limit.current.unwrap_or(u64::MAX);
    let better = wanted.min(limit.maximum.unwrap_or(u64::MAX));
    let raise = || setrlimit(Resource::Nofile, Rlimit { current: Some(better), ..limit }).is_ok();
    if better > current && raise() { better } else { current }
}

/// Returns `wanted`: this platform has no open-file limit to raise.
#[cfg(not(unix))]
pub const fn raise_descriptor_limit(wanted: u64) -> u64 {
    wanted
}
