//! A unit that has seen a key alive and writes commits before anybody is told that the key has expired.

use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join;
use nokv_client::Net;

use super::gateway::{Answer, Connection, Reply};
use super::lab::Lab;
use super::workload::WorkloadState;
use super::{Verdict, ensure};

/// Lua expressions that are true while the lease `KEYS[1]`, or its field, is alive.
const SIGHTS: [&str; 4] = [
    "redis.call('HEXISTS', KEYS[1], 'f') == 1",
    "redis.call('HGETALL', KEYS[1])[1]",
    "redis.call('KEYS', KEYS[1])[1]",
    "redis.call('EXISTS', KEYS[1]) == 1",
];

/// A script that sets `witness` to whether `sight` holds.
fn testify(sight: &str, lease: &str, witness: &str) -> String {
    format!("EVAL \"return redis.call('SET', KEYS[2], ({sight}) and 1 or 0)\" 2 {lease} {witness}")
}

/// The commands that create a lease, of which the key or only the field expires.
fn grant(lease: &str, ttl_ms: u64, of_field: bool) -> Vec<String> {
    if of_field {
        vec![format!("HSETEX {lease} PX {ttl_ms} FIELDS 1 f 1")]
    } else {
        vec![format!("HSET {lease} f 1"), format!("PEXPIRE {lease} {ttl_ms}")]
    }
}

/// Reads the lease and the witness in one snapshot. Returns whether neither exists.
async fn is_gone_without_witness(redis: &mut Connection, lease: &str, witness: &str) -> Answer<bool> {
    Ok(redis.ask(format!("EXISTS {lease} {witness}")).await?.number() == 0)
}

impl WorkloadState {
    /// Lets a script race the expiry of a lease, while another client watches.
    pub async fn testify_beside_expiry(&self, redis: &mut Connection) -> Answer<()> {
        let lease = self.name("lease", self.context.tick());
        let witness = self.name("witness", self.context.tick());
        let sight = self.below(SIGHTS.len() as u64) as usize;
        // A list of keys shows a hash until its expired fields are deleted.
        let of_field = !SIGHTS[sight].contains("'KEYS'") && self.below(2) == 0;
        let mut reader = self.connect()?;
        redis.multi(&grant(&lease, 5 + self.below(60), of_field)).await?;

        let has_ended = AtomicBool::new(false);
        let write = async {
            let answer = redis.ask(testify(SIGHTS[sight], &lease, &witness)).await;
            has_ended.store(true, Ordering::Relaxed);
            answer
        };
        let watch = async {
            while !has_ended.load(Ordering::Relaxed) {
                if is_gone_without_witness(&mut reader, &lease, &witness).await? {
                    return Ok(true);
                }
                self.context.net.sleep(1).await;
            }
            Ok(false)
        };
        let (written, was_gone) = join(write, watch).await;
        written?;

        let was_gone = was_gone?;
        let saw_lease = redis.ask(format!("GETDEL {witness}")).await?.number() == 1;
        self.context.count("Redis: leases that expired beside a script", was_gone.into());
        self.report(ensure(!(was_gone && saw_lease), "a key returns from expiry", (lease, SIGHTS[sight])));
        Ok(())
    }
}

/// The script's commit is held up until a reader has seen the lease expire. `others` further keys make a count
/// come from the regions' counters.
fn late_script(sight: &str, of_field: bool, others: u64) -> Verdict {
    let mut lab = Lab::with_regions(3);
    let ((slow, writer), (_, reader)) = (lab.gateway(), lab.gateway());
    lab.ask(&reader, "DEL first").expect("a write");
    lab.for_each(&reader, "SET b# 1", 0..others);
    lab.clients.run(5_000);
    lab.pipeline(&reader, &grant("a", 300, of_field));

    slow.delay_writes();
    let written = lab.start(&writer, &[testify(sight, "a", "d")]);
    while lab.number(&reader, "EXISTS a d") != 0 {}
    assert!(lab.wait(slow.end_delay()) > 0);
    let (answers, _) = lab.wait(written).expect("an answer");
    let witness = lab.ask(&reader, "GET d");
    ensure(witness == Ok(Reply::Word("0".to_owned())), "a key returns from expiry", (sight, answers, witness))
}

#[test]
fn a_late_script_does_not_commit_on_a_key_that_it_has_read_scanned_or_counted() {
    for sight in SIGHTS.into_iter().chain(["redis.call('RANDOMKEY')", "redis.call('SCAN', 0)[2][1]"]) {
        assert_eq!(late_script(sight, false, 0), Ok(()));
    }
    // The last two are write commands that only test whether the hash exists.
    let tests = ["not redis.call('SET', KEYS[1], 1, 'NX')", "redis.call('EXPIRE', KEYS[1], 100) == 1"];
    for sight in SIGHTS[..2].iter().chain(&tests) {
        assert_eq!(late_script(sight, true, 0), Ok(()));
    }
    for others in [0, 300] {
        assert_eq!(late_script(&format!("redis.call('DBSIZE') > {others}"), false, others), Ok(()));
    }
}

/// A key expires in every millisecond, and each scan takes longer than that.
#[test]
fn a_slow_script_commits_beside_keys_that_keep_expiring() {
    for count in ["#redis.call('KEYS', 'a*')", "redis.call('DBSIZE') - 2"] {
        let mut lab = Lab::with_regions(3);
        let ((slow, writer), (_, reader)) = (lab.gateway(), lab.gateway());
        lab.ask(&reader, "SET d 0").expect("a write");
        let first_ms = lab.clients.world.wall_ms() + 2_000;
        let leases = Vec::from_iter((0..3_000).map(|n| format!("SET a{n:04} 1 PXAT {}", first_ms + n)));
        for some in leases.chunks(100) {
            lab.pipeline(&reader, some);
        }
        lab.clients.run(first_ms - lab.clients.world.wall_ms());

        slow.set_scan_lag(10);
        let mut written = lab.start(&writer, &[format!("EVAL \"return redis.call('SET', 'd', {count})\" 0")]);
        // A reader keeps asking for the written key. It must never see a count of keys that were gone before.
        let mut fewest = 3_000;
        let answers = loop {
            if let Ok((answers, _)) = written.try_recv() {
                break answers;
            }
            let seen =
                lab.ask(&reader, "EVAL \"return {redis.call('GET', 'd'), #redis.call('KEYS', 'a*')}\" 0");
            if let Ok(Reply::Many(seen)) = seen
                && seen[0].number() == 0
            {
                fewest = seen[1].number();
            }
        };

        assert_eq!(answers, [Ok(Reply::Word("OK".to_owned()))], "{count}");
        let counted = lab.number(&reader, "GET d");
        assert!((1..=fewest).contains(&counted), "{count}: {counted}, after a reader saw {fewest}");
    }
}

/// The attempt that runs ahead waits for longer than its range lease, so the cleanup deletes keys in its range.
#[test]
fn a_script_that_outlasts_its_range_lease_commits_beside_the_cleanup() {
    let mut lab = Lab::with_regions(3);
    let ((slow, writer), (_, reader)) = (lab.gateway(), lab.gateway());
    let first_ms = lab.clients.world.wall_ms() + 2_000;
    let leases = Vec::from_iter((0..200).map(|n| format!("SET a{n:03} 1 PXAT {}", first_ms + 50 * n)));
    lab.pipeline(&reader, &leases);
    lab.clients.run(first_ms - lab.clients.world.wall_ms());

    slow.set_scan_lag(700);
    let reply = lab.ask(&writer, "EVAL \"return redis.call('SET', 'd', #redis.call('KEYS', 'a*'))\" 0");
    assert_eq!(reply, Ok(Reply::Word("OK".to_owned())));
    assert!((1..200).contains(&lab.number(&reader, "GET d")));
}

/// The attempt that runs ahead finds no lease, and writes nothing. Its reply must not come from that future.
#[test]
fn a_script_that_runs_ahead_tells_of_no_expiry_before_its_time() {
    let mut lab = Lab::with_regions(3);
    let ((slow, writer), (_, reader)) = (lab.gateway(), lab.gateway());
    lab.pipeline(&reader, &["SET a1 1 PX 150", "SET a2 1 PX 450"]);
    slow.set_scan_lag(200);
    let script =
        "EVAL \"local n = #redis.call('KEYS', 'a*') if n > 0 then redis.call('SET', 'd', n) end return n\" 0";
    let counted = lab.number(&writer, script);
    assert_eq!((counted, lab.number(&reader, "EXISTS a1 a2 d")), (0, 0));
}
