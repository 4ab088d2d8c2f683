//! The limit of open files, which bounds the connections of every server.

/// Raises the process's limit of open files towards `wanted`, and gives it.
#[cfg(unix)]
pub fn raise_descriptor_limit(wanted: u64) -> u64 {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let (current, better) =
        (limit.current.unwrap_or(u64::MAX), wanted.min(limit.maximum.unwrap_or(u64::MAX)));
    let raise = || setrlimit(Resource::Nofile, Rlimit { current: Some(better), ..limit }).is_ok();
    if better > current && raise() { better } else { current }
}

/// This system has no such limit.
#[cfg(not(unix))]
pub const fn raise_descriptor_limit(wanted: u64) -> u64 {
    wanted
}
