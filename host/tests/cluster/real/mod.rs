//! Five stores and two Redis gateways under real faults, judged by what their clients saw. See `docs/cluster-faults.md`.
//!
//! Who may call it: `.ci/net real soak`, as root.

mod ballast;
mod clients;
mod faults;
mod growth;
mod hosts;
mod operator;
mod record;
mod replicas;
mod run;
mod sandbox;

use std::time::{Duration, Instant};

use growth::Growth;
use run::Run;
use sandbox::Sandbox;

/// The hosts whose processes live through the whole soak: two stores and a gateway.
const SPARED: &[u64] = &[1, 2, 6];

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect(name))
}

/// Tries until it works, and fails with the last error after `end`.
fn until<T>(end: Instant, what: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    loop {
        match attempt() {
            Ok(found) => return found,
            Err(why) => assert!(Instant::now() < end, "waited in vain: {what}: {why}"),
        }
        sleep_ms(100);
    }
}

fn in_seconds(seconds: u64) -> Instant {
    Instant::now() + Duration::from_secs(seconds)
}

fn sleep_ms(ms: u64) {
    std::thread::sleep(Duration::from_millis(ms));
}

#[test]
#[ignore = "needs root, and takes half an hour"]
fn rounds() {
    let Some(sandbox) = Sandbox::enter("real::rounds") else { return };
    let mut run = Run::start(sandbox, &[]);
    for _ in 0..setting("NOKV_ROUNDS", 200) {
        run.round();
    }
    run.finish();
}

#[test]
#[ignore = "needs root, and takes an hour"]
fn soak() {
    let Some(sandbox) = Sandbox::enter("real::soak") else { return };
    let mut run = Run::start(sandbox, SPARED);
    let end = in_seconds(60 * setting("NOKV_SOAK_MINUTES", 60));
    let mut growth = Growth::default();
    while Instant::now() < end {
        run.round();
        growth.sample(&run.hosts);
    }
    let grown = growth.report();
    run.finish();
    assert!(grown.is_empty(), "these grew: {grown:?}");
}
