//! Backups and checkpoints on a real S3 server.

use std::net::TcpListener;
use std::process::{Command, Stdio};

use nokv::{Db, Options};
use nokv_client::put;
use nokv_testkit::Rng;
use serde_json::Value as Json;

use super::points::{Following, timestamp};
use super::{World, key};
use crate::fixture::until;
use server::{Fault, Server, confined};

mod errors;
mod server;

#[track_caller]
fn json(mut nokv: Command, args: &[&str]) -> Json {
    let output = nokv.args(args).arg("--json").output().unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

#[track_caller]
fn fails(nokv: &mut Command, args: &[&str], words: &str) {
    let output = nokv.args(args).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(2) && said.contains(words), "{args:?}: {said}");
}

/// Throttles every fourth request, and cuts every third download of data.
fn unreliable() -> impl FnMut(&str) -> Fault {
    let (mut requests, mut downloads) = (0, 0);
    // A retry passes. Beside a follower, which sends three requests at a time, it could always be the fourth.
    let mut throttled = std::collections::HashSet::new();
    move |line| {
        let is_download =
            line.starts_with("GET") && [".sst", ".feed", "/pieces/"].iter().any(|end| line.contains(end));
        (requests, downloads) = (requests + 1, downloads + usize::from(is_download));
        match () {
            () if !throttled.remove(line) && requests % 4 == 0 => {
                throttled.insert(line.to_owned());
                Fault::Throttle
            }
            () if is_download && downloads % 3 == 0 => Fault::Cut,
            () => Fault::None,
        }
    }
}

/// Refuses all requests from the `nth` one that contains `text`.
fn outage_from(nth: usize, text: &'static str) -> impl FnMut(&str) -> Fault {
    let mut seen = 0;
    move |line| {
        seen += usize::from(line.contains(text));
        if seen >= nth { Fault::Throttle } else { Fault::None }
    }
}

/// One server for all parts, because it takes seconds to start.
#[test]
fn backups_and_checkpoints_go_to_s3_and_come_back() {
    let Some(server) = Server::start() else { return };
    an_interrupted_checkpoint_and_its_restore_are_repeated(&server);
    a_restore_to_a_second_survives_throttling_and_cuts(&server);
    a_late_write_of_a_replaced_command_does_no_harm(&server);
    a_recovered_backup_is_restored(&server);
    an_upload_survives_the_loss_of_its_last_response(&server);
    #[cfg(feature = "encryption")]
    an_encrypted_backup_is_restored_to_a_second_with_its_key_only(&server);
}

#[cfg(feature = "encryption")]
fn an_encrypted_backup_is_restored_to_a_second_with_its_key_only(server: &Server) {
    use super::encrypted::{FLAG, KEY, OTHER_KEY};

    let (source, target, to) = (World::for_copies(1), World::for_copies(1), "s3://bucket/secret");
    let (right, wrong) = (source.key_file("right", KEY), source.key_file("wrong", OTHER_KEY));
    let (from, into) = (source.address(), target.address());
    (0..9).for_each(|n| _ = source.write(vec![put(key(500 + n), Rng::new(n).bytes(1 << 20))]));
    server.set_rule(unreliable());
    let following = Following::start_with(server.nokv(), &source, to, &[FLAG, &right]);
    assert!(server.requests("partNumber") >= 2);
    source.write(vec![put(key(1), "in the increment")]);
    assert_eq!(
        json(server.nokv(), &["cluster", "backup", to, FLAG, &right, "--cluster", &from])["full"],
        false
    );
    let second = source.write_across_a_second().to_string();
    following.stop();

    fails(&mut server.nokv(), &["cluster", "backup", to, "--full", "--cluster", &from], "is encrypted");
    fails(&mut server.nokv(), &["cluster", "restore", to, FLAG, &wrong, "--cluster", &into], "another key");
    let restored =
        json(server.nokv(), &["cluster", "restore", to, FLAG, &right, "--at", &second, "--cluster", &into]);
    assert!(target.content(0) == source.content(timestamp(&restored["at"]["timestamp"])));
}

fn an_interrupted_checkpoint_and_its_restore_are_repeated(server: &Server) {
    let (dir, copy, to) = (server.path("db"), server.path("copy"), "s3://bucket/all of/db+1/");
    // One file must have several pieces.
    let db = Db::open(Options { value_log_bucket_count: 1, ..Options::new(&dir) }).unwrap();
    let values: Vec<Vec<u8>> = (0..12).map(|n| Rng::new(n).bytes(1 << 20)).collect();
    (0..).zip(&values).for_each(|(n, value): (u8, _)| db.set([n], value).unwrap());
    db.close().unwrap();
    let (upload, download) = (["checkpoint", "--workdir", &dir, to], ["restore", to, "--workdir", &copy]);
    fails(server.nokv().env("AWS_SECRET_ACCESS_KEY", "wrong"), &upload, "SignatureDoesNotMatch");

    server.set_rule(outage_from(2, "/pieces/"));
    fails(server.nokv().env("AWS_MAX_ATTEMPTS", "2"), &upload, "SlowDown");
    server.set_rule(outage_from(1, ".base"));
    fails(server.nokv().env("AWS_MAX_ATTEMPTS", "2"), &upload, "SlowDown");
    assert!(server.requests("/pieces/") >= 2);
    server.set_rule(unreliable());
    fails(&mut server.nokv(), &download, "there is no finished backup");
    let uploaded = json(server.nokv(), &upload);
    let bytes = |json: &Json, name: &str| json[name].as_u64().unwrap();
    assert!(
        bytes(&uploaded, "bytes") > 12 << 20 && bytes(&uploaded, "transferred_bytes") < 1 << 20,
        "{uploaded}"
    );
    fails(&mut server.nokv(), &upload, "there is a checkpoint already");

    server.set_rule(outage_from(2, "/pieces/"));
    fails(server.nokv().env("AWS_MAX_ATTEMPTS", "2"), &download, "SlowDown");
    fails(&mut server.nokv(), &["set", "--workdir", &copy, "key", "value"], "is not finished");
    server.set_rule(unreliable());
    let downloaded = json(server.nokv(), &download);
    assert_eq!(downloaded["seq"], uploaded["seq"]);
    fails(&mut server.nokv(), &download, "holds a database");
    let db = Db::open(Options::new(&copy)).unwrap();
    assert!(
        (0..).zip(&values).all(|(n, value): (u8, _)| db.get([n]).unwrap().as_deref() == Some(&value[..]))
    );
}

fn a_restore_to_a_second_survives_throttling_and_cuts(server: &Server) {
    let (source, target, to) = (World::for_copies(1), World::for_copies(1), "s3://bucket/orders");
    (0..10).for_each(|n| _ = source.write(vec![put(key(500 + n), Rng::new(n).bytes(1 << 20))]));
    server.set_rule(unreliable());
    let replaced = Following::start(server.nokv(), &source, to);
    assert!(server.requests("partNumber") >= 2);
    let second = source.write_across_a_second().to_string();
    let following = Following::start(server.nokv(), &source, to);
    assert_eq!(replaced.wait(), Some(2));
    following.stop();

    // The follower outlasts an outage that is longer than its retries.
    let mut impatient = server.nokv();
    impatient.env("AWS_MAX_ATTEMPTS", "1");
    server.set_rule(|_| Fault::None);
    let following = Following::start(impatient, &source, to);
    server.set_rule(|_| Fault::Throttle);
    let last = source.write(vec![put(key(1), "during the outage")]);
    until("three S3 requests", || (server.requests("") >= 3).then_some(()));
    server.set_rule(|_| Fault::None);
    let list = || json(server.nokv(), &["cluster", "backups", to]);
    until("the backup catches up", || {
        (timestamp(&list()["periods"][0]["to_timestamp"]) >= last).then_some(())
    });
    // It does not wait for an error to pass that never will.
    server.set_rule(|_| Fault::Expired);
    assert_eq!(following.wait(), Some(2));

    // These sort before the backups, and fill the first page of a listing.
    (0..1000).for_each(|n| server.create_object(&format!("orders/a-{n}")));
    server.set_rule(unreliable());
    let restored =
        json(server.nokv(), &["cluster", "restore", to, "--at", &second, "--pd-addr", &target.address()]);
    assert!(server.requests("continuation-token") > 0 && restored["number"] == 1, "{restored}");
    assert!(target.content(0) == source.content(timestamp(&restored["at"]["timestamp"])));
    assert!(
        target.export(&[]) == source.export(&["--at", &second]) && target.export(&[]) != source.export(&[])
    );
}

fn a_late_write_of_a_replaced_command_does_no_harm(server: &Server) {
    let (source, target, to) = (World::for_copies(1), World::for_copies(1), "s3://bucket/late");
    let address = source.address();
    let backup = ["cluster", "backup", to, "--cluster", &address];
    let verify = || json(server.nokv(), &["cluster", "backups", to, "--verify"]);
    (0..9).for_each(|n| _ = source.write(vec![put(key(500 + n), Rng::new(n).bytes(1 << 20))]));
    for (number, request) in (1..).zip([["POST", "uploadId"], ["PUT", ".sst"], ["PUT", ".manifest"]]) {
        source.write(vec![put(key(number), "for both runs")]);
        let start = || server.nokv().args(backup).stderr(Stdio::null()).spawn().unwrap();
        let (mut replaced, release) = server.delay(request, start);
        source.write(vec![put(key(number), "for the later run")]);
        let taken = json(server.nokv(), &backup);
        drop(release);
        assert_eq!(replaced.wait().unwrap().code(), Some(2), "{request:?}");
        let list = verify();
        assert!(list["verified"] == number && list["backups"][number as usize - 1] == taken, "{list}");
    }

    let replaced = Following::start(server.nokv(), &source, to);
    let ((), release) = server.delay(["PUT", ".feed"], || ());
    source.write(vec![put(key(1), "before the takeover")]);
    let following = Following::start(server.nokv(), &source, to);
    drop(release);
    assert_eq!(replaced.wait(), Some(2));
    source.write(vec![put(key(2), "after the takeover")]);
    following.stop();
    assert_eq!(verify()["periods"].as_array().unwrap().len(), 1);

    // A command that is refused takes no lock.
    server.set_rule(|_| Fault::None);
    for flag in ["--full", "--follow"] {
        fails(
            &mut server.nokv(),
            &["cluster", "backup", to, flag, "--cluster", &target.address()],
            "another cluster",
        );
    }
    assert_eq!(server.requests("PUT"), 0);
    json(server.nokv(), &["cluster", "restore", to, "--at", "latest", "--cluster", &target.address()]);
    assert!(target.content(0) == source.content(0));
}

fn an_upload_survives_the_loss_of_its_last_response(server: &Server) {
    let (source, to, mut is_lost) = (World::for_copies(1), "s3://bucket/lost", false);
    (0..9).for_each(|n| _ = source.write(vec![put(key(500 + n), Rng::new(n).bytes(1 << 20))]));
    server.set_rule(move |line| {
        let completes = line.starts_with("POST") && line.contains("uploadId");
        if completes && !std::mem::replace(&mut is_lost, true) { Fault::Cut } else { Fault::None }
    });
    json(server.nokv(), &["cluster", "backup", to, "--cluster", &source.address()]);
    assert!(server.requests("uploadId") > server.requests("partNumber"));
    assert_eq!(json(server.nokv(), &["cluster", "backups", to, "--verify"])["verified"], 1);
}

fn a_recovered_backup_is_restored(server: &Server) {
    let (mut source, target, to) = (World::for_copies(1), World::for_copies(1), "s3://bucket/rescue");
    source.write(vec![put(key(1), "one"), put(key(200), "two")]);
    let content = source.content(0);
    source.nodes.clear();
    assert_eq!(json(server.nokv(), &["cluster", "recover", &source.path("1"), "--backup", to])["keys"], 2);
    json(server.nokv(), &["cluster", "restore", to, "--cluster", &target.address()]);
    assert_eq!(target.content(0), content);
}

#[test]
fn missing_credentials_or_a_bad_address_fail_before_any_request() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let list = |variables: &[(&str, &str)], address, words| {
        fails(confined(&endpoint).envs(variables.iter().copied()), &["cluster", "backups", address], words);
    };
    let (id, secret) = (("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret"));
    for variables in [&[][..], &[id], &[id, (secret.0, "")], &[("AWS_EC2_METADATA_DISABLED", "true")]] {
        list(variables, "s3://bucket/orders", "there are no credentials");
    }
    for address in ["s3://", "s3:///orders", "s3://bucket//orders", "s3://bucket/a/../b", "s3://a b/c"] {
        list(&[id, secret], address, "not an S3 address");
    }
    list(&[id, secret], "gs://bucket/orders", "unknown kind of address");
    list(&[id, secret, ("AWS_ENDPOINT_URL", &endpoint["http://".len()..])], "s3://bucket", "is not a URL");
    list(&[(id.0, "id\n"), secret], "s3://bucket", "AWS_ACCESS_KEY_ID");
    listener.set_nonblocking(true).unwrap();
    assert_eq!(listener.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}
