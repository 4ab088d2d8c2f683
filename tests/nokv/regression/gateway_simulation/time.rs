//! Redis commands against true time, and writes that arrive late.

use nokv::cluster::backup::Backups;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{Get, Request, Rollback};
use nokv_vfs_mem::MemFs;
use tokio::sync::oneshot;

use super::gateway::{Failed, Reply};
use super::lab::{Lab, in_transaction, send};
use super::workload::key;

const HOUR_MS: i64 = 3_600_000;

/// The same as a script. Its key scan makes it a transaction of the gateway, where the plain command runs at
/// the leader.
fn in_script(command: &str) -> String {
    format!("EVAL \"redis.call('DBSIZE') return redis.call(unpack(ARGV))\" 0 {command}")
}

#[test]
fn absolute_times_follow_corrected_clocks_and_expiries_do_not() {
    let mut lab = Lab::new();
    let (_, redis) = lab.gateway();
    for step_ms in [HOUR_MS, -2 * HOUR_MS] {
        lab.ask(&redis, "SET session 1 EX 1800").expect("a write");
        lab.clients.world.step_clocks(step_ms);
        lab.clients.run(10_000);
        assert_eq!(lab.number(&redis, "TTL session"), 1790);
        for way in [str::to_owned, in_script] {
            let at = lab.clients.world.wall_ms() + 60_000;
            let (seconds, near) =
                (at / 1000, |ms: u64, to: u64| assert!(ms.abs_diff(to) <= 1_500, "{ms}, not {to}"));
            for (command, expected) in [
                (format!("SET k 1 PXAT {at}"), at),
                (format!("EXPIREAT k {seconds}"), seconds * 1000),
                (format!("GETEX k PXAT {}", at + 1), at + 1),
                (format!("PEXPIREAT k {} GT", at + 2), at + 2),
            ] {
                lab.ask(&redis, &way(&command)).expect("a write");
                assert_eq!(lab.number(&redis, &way("PEXPIRETIME k")), expected, "{command}");
                near(lab.number(&redis, &way("PTTL k")), 60_000);
            }
            assert_eq!(lab.number(&redis, &way(&format!("PEXPIREAT k {}", at - 62_000))), 1);
            assert_eq!(lab.number(&redis, "EXISTS k"), 0);
            let time = lab.ask(&redis, &way("TIME")).expect("the time");
            near(time.parts()[0].number() * 1000, at - 60_000);
            let Ok(Reply::Word(id)) = lab.ask(&redis, &way(&format!("XADD s{step_ms} * f v"))) else {
                panic!("no id")
            };
            near(id.split('-').next().expect("an id").parse().expect("a number"), at - 60_000);
        }
    }
}

#[test]
fn a_late_renewal_does_not_bring_a_key_back() {
    let mut lab = Lab::new();
    let ((slow, holder), (_, reader)) = (lab.gateway(), lab.gateway());
    for way in [str::to_owned, in_transaction] {
        lab.ask(&reader, "SET lease 1 PX 300").expect("a write");
        slow.delay_writes();
        let (give, renewed) = oneshot::channel();
        let renewal = send(&holder, &way("PEXPIRE lease 60000"));
        lab.clients.spawn(async move { drop(give.send(renewal.await)) });
        while lab.ask(&reader, "GET lease") != Ok(Reply::Nil) {}
        assert!(lab.wait(slow.end_delay()) > 0);
        assert_eq!(lab.wait(renewed), Ok(Ok(Reply::Word("0".to_owned()))));
        assert_eq!(lab.ask(&reader, "GET lease"), Ok(Reply::Nil));
    }
}

#[test]
fn a_late_write_commits_above_a_script_that_read_the_old_value() {
    let mut lab = Lab::new();
    let ((slow, writer), (_, other)) = (lab.gateway(), lab.gateway());
    slow.delay_writes();
    let write = send(&writer, "SET x new");
    lab.clients.spawn(async move { drop(write.await) });
    lab.clients.run(50);
    let script = "EVAL \"redis.call('DBSIZE') return redis.call('SET', 'y', redis.call('GET', 'x') or 0)\" 0";
    lab.ask(&other, script).expect("a write");
    assert!(lab.wait(slow.end_delay()) > 0);
    assert_eq!(lab.number(&other, "GET y"), 0);
    assert!(lab.version("x") > lab.version("y"));
}

#[test]
fn a_write_with_an_unknown_outcome_does_not_land_on_the_next_one() {
    let mut lab = Lab::new();
    let (_, reader) = lab.gateway();
    for way in [str::to_owned, in_transaction] {
        let (slow, writer) = lab.gateway();
        lab.ask(&writer, "DEL k").expect("a write");
        // Leaders of earlier releases run an attempt of any age.
        slow.shift_expiries(60_000);
        slow.delay_writes();
        assert_eq!(lab.ask(&writer, &way("SET k 1")), Err(Failed::Unknown));
        let late = slow.end_delay();
        lab.clients.run(1_000);
        let second = lab.ask(&writer, "SET k 2");
        assert!(lab.wait(late) > 0);
        assert!(second.is_err(), "the connection is closed, but {second:?}");
        assert_eq!(lab.number(&reader, "GET k"), 1);
    }
}

#[test]
fn a_restore_keeps_the_wall_time_of_expiries() {
    let (mut lost, files) = (Lab::new(), MemFs::new());
    let backups = || Backups::on(files.clone(), "backups");
    lost.clients.world.step_clocks(-HOUR_MS);
    lost.clients.run(10_000);
    let (_, redis) = lost.gateway();
    // The wall clocks of the next cluster are an hour later.
    let at = lost.clients.world.wall_ms() + HOUR_MS.unsigned_abs() + 20_000;
    for command in
        [format!("SET string 1 PXAT {at}"), "HSET hash f v".to_owned(), format!("PEXPIREAT hash {at}")]
    {
        lost.ask(&redis, &command).expect("a write");
    }
    lost.clients.run(1_000);
    let (taken, restored) = (backups(), backups());
    lost.program(move |client| taken.take(&client, &mut |_| {}).expect("a backup"));

    let mut lab = Lab::new();
    lab.program(move |client| restored.restore(&client, None, &mut |_| {}).expect("a restore"));
    let (_, redis) = lab.gateway();
    assert_eq!(["string", "hash"].map(|name| lab.number(&redis, &format!("PEXPIRETIME {name}"))), [at; 2]);
    lab.clients.run(at + 2_000 - lab.clients.world.wall_ms());
    let cluster = lab.cluster.clone();
    let rows = lab.wait(async move { super::backups::rows(&cluster, 0).await }).expect("a scan");
    let left: Vec<_> =
        rows.keys().filter(|row| row.windows(4).any(|name| name == b"hash" || name == b"ring")).collect();
    assert!(left.is_empty(), "the server has not removed {left:?}");
}

#[test]
fn an_invented_timestamp_does_not_end_a_lock() {
    let mut lab = Lab::new();
    let (_, redis) = lab.gateway();
    for attempt in ["SET lock 2 NX", "EXISTS lock"] {
        let sent = lab.clients.world.time();
        lab.ask(&redis, "SET lock 1 PX 300").expect("a write");
        let (cluster, keys) = (lab.cluster.clone(), vec![key("other")]);
        let ahead = lab.wait(async move { cluster.timestamps(1).await }).expect("a timestamp") + (400 << 18);
        for command in [
            Command::Rollback(Rollback { start: ahead, primary: key("other"), keys: keys.clone() }),
            Command::Get(Get { keys, at: ahead, ..Get::default() }),
        ] {
            let request =
                Request { cluster: lab.cluster.id(), region: 2, region_version: 1, ..Request::default() };
            for store in 1..=3 {
                lab.clients.world.call(store, Request { command: Some(command.clone()), ..request.clone() });
            }
        }
        lab.clients.run(20);
        let reply = lab.ask(&redis, attempt).expect("a reply");
        let is_free = [Reply::Word("OK".to_owned()), Reply::Word("0".to_owned())].contains(&reply);
        let lived_ms = lab.clients.world.time() - sent;
        assert!(!is_free || lived_ms >= 300, "{attempt}: {reply:?} after {lived_ms} ms");
    }
}
