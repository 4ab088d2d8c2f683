//! The Redis server.

mod blocking;
mod crate_client;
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
