//! Five stores and two Redis gateways under real faults, with consistency checks of the client histories. See
//! `tests/README.md`.
//!
//! Run by `.ci/campaigns real soak`, as root.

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
use rustix::process::Signal;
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

#[test]
#[ignore = "needs root"]
fn a_store_restarted_on_a_full_disk_waits_for_space() {
    let Some(sandbox) = Sandbox::enter("real::a_store_restarted_on_a_full_disk_waits_for_space") else {
        return;
    };
    let mut run = Run::start(sandbox, &[]);
    run.round();
    let hosts = &mut run.hosts;
    let make_room = faults::fill_disks(hosts, &[1], 0);
    // The first signal meets a store that runs, the second one that waits.
    for _ in 0..2 {
        let waits = |hosts: &hosts::Hosts| hosts.said(1, "will start when space is available");
        let before = waits(hosts);
        hosts.signal(1, Signal::TERM);
        hosts.reap(1, Signal::TERM);
        // Takes what the stop has freed.
        drop(faults::fill_disks(hosts, &[1], 0));
        hosts.start(1);
        until(in_seconds(60), "the store waits for room", || {
            hosts.assert_alive();
            (waits(hosts) > before).then_some(()).ok_or("it has not said so".to_owned())
        });
    }
    assert!(make_room(hosts));
    run.round();
    run.finish();
}
