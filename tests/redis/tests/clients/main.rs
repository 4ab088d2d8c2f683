//! The Redis server.
//!
//! Comparing with a real Redis needs the program `redis-server` (Debian: `apt-get install redis-server`); without it
//! those tests say that they did not run. `REQUIRE_REDIS=1` makes that a failure.

mod blocking;
mod crate_client;
mod differential;
// Processes that are killed and measured.
mod kill;
#[cfg(target_os = "linux")]
mod limits;
#[cfg(feature = "tls")]
mod tls;

/// The server as a process of its own: the other tests run this program again, with this test alone.
#[test]
#[ignore = "the other tests run it"]
fn child() -> std::process::ExitCode {
    nokv_harness::real::process::child_is_test("child");
    let args = nokv_harness::real::process::child_args();
    args.map(|args| nokv_redis_tests::process::serve(&args[1..])).unwrap_or_default()
}
