//! Memory limits: messages that are oversized, expand when decoded or never end; clients that do not read;
//! and heavy valid load.

use std::time::Duration;

use futures_util::future::join_all;
use nokv_client::put;
use nokv_proto::tonic::Code;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Get, RedisBatch, RedisCommand, RedisProgram, Refusal, Response, Run, Write};
use nokv_proto::{Bytes, Message, pb};

use super::raw::{CALLS, RAFT, Raw, TRANSFER, framed, head};
use super::{MIB, Site, WITNESS, run, until};

/// A field that holds these bytes. Its number is below 16.
fn field(number: u8, bytes: Vec<u8>) -> Vec<u8> {
    let mut field = bytes.encode_to_vec();
    field[0] = number << 3 | 2;
    field
}

fn get_program() -> Bytes {
    let commands = vec![RedisCommand { args: vec!["GET".into(), "large".into()], ..RedisCommand::default() }];
    RedisProgram {
        attaches: true,
        code: Vec::new(),
        batches: vec![RedisBatch { commands, ..RedisBatch::default() }],
    }
    .encode_to_vec()
    .into()
}

/// Gives the reply to `GET large`.
pub fn wait_for_programs(site: &Site) -> Bytes {
    until("the coprocessor runs", || {
        site.client
            .wait(site.client.cluster().run_coprocessor("\x01large".into(), get_program(), false, 0))
            .ok()?
    })
}

fn get(site: &Site, key: &'static str, times: usize) -> Vec<u8> {
    site.request(2, Command::Get(Get { keys: vec![key.into(); times], ..Get::default() })).encode_to_vec()
}

#[test]
fn messages_that_are_too_long_or_would_swell_are_refused() {
    let site = Site::start();
    run(async {
        let raw = Raw::connect(&site.address).await;
        for path in [CALLS, RAFT, TRANSFER, "/pb.TinyKv/KvGet", "/pb.PD/Tso"] {
            assert_eq!(raw.call(path, head(32 * MIB + 1)).await.0, Code::ResourceExhausted, "{path}");
            assert_eq!(raw.call(path, head(9)).await.0, Code::Internal, "{path}");
            assert_eq!(raw.call(path, vec![1; 5]).await.0, Code::Internal, "{path}");
        }
        for path in ["/", "/pb.PD", "/pb.PD/Nothing", "/pb.PD/Tso/more"] {
            assert_eq!(raw.call(path, head(0)).await.0, Code::Unimplemented, "{path}");
        }
        assert_eq!(raw.call("/pb.PD/Tso", head(0).repeat(2)).await.0, Code::Unimplemented);
        let empties = |number: u8| [number << 3 | 2, 0].repeat(2_000_000);
        for (path, message) in [
            (CALLS, field(12, empties(2))),
            (CALLS, field(10, field(3, vec![0; 4 * MIB]))),
            (RAFT, empties(4)),
            (RAFT, field(6, empties(2))),
            ("/pb.TinyKv/KvPrewrite", field(2, empties(1))),
            ("/pb.PD/RegionHeartbeat", field(1, empties(6))),
        ] {
            assert_eq!(raw.call(path, framed(&message)).await.0, Code::ResourceExhausted, "{path}");
        }
    });
    site.check();
}

#[test]
fn messages_that_never_end_take_bounded_memory() {
    let site = Site::with_network_threads(2);
    run(async {
        let (part, mut open) = (Bytes::from([head(32 * MIB), vec![0; 30 * MIB]].concat()), Vec::new());
        for _ in 0..14 {
            let raw = Raw::connect(&site.address).await;
            let mut stream = raw.open(CALLS).await;
            stream.send(part.clone()).await;
            open.push((raw, stream));
        }
        assert!(open[0].0.is_closed());
        site.check();
    });
}

/// Adds callers that send these requests and read nothing, until the node has to close one.
fn leave_unread(path: &str, value_bytes: usize, requests: impl FnOnce(&Site) -> Vec<u8>) {
    let site = Site::start();
    site.set("\x01large", vec![7; value_bytes].into());
    let requests = Bytes::from(requests(&site));
    run(async {
        let mut open: Vec<(Raw, _)> = Vec::new();
        while !site.node.said().contains("evicted a connection") {
            let raw = Raw::connect(&site.address).await;
            let mut stream = raw.open(path).await;
            stream.end(requests.clone());
            open.push((raw, stream));
            tokio::time::sleep(Duration::from_millis(20)).await;
            site.now();
        }
        site.check();
    });
}

#[test]
fn unread_responses_to_reads_take_bounded_memory() {
    leave_unread(CALLS, 7 * MIB, |site| framed(&get(site, "\x01large", 1)).repeat(100));
    leave_unread(CALLS, 4 * MIB, |site| framed(&get(site, "\x01large", 9)).repeat(100));
}

#[test]
fn unread_coprocessor_responses_take_bounded_memory() {
    leave_unread(CALLS, MIB, |site| {
        assert!(wait_for_programs(site).len() > MIB);
        let program =
            Run { start: site.now(), key: "\x01large".into(), program: get_program(), ..Run::default() };
        framed(&site.request(2, Command::Run(program)).encode_to_vec()).repeat(300)
    });
}

#[test]
fn unread_responses_of_nokv_0_7_take_bounded_memory() {
    let region_epoch = Some(pb::RegionEpoch { conf_ver: 1, version: 1 });
    let context = Some(pb::Context { region_id: 2, region_epoch, peer: None });
    let requests = vec![pb::GetRequest { key: "large".into(), version: u64::MAX }; 16];
    let request = pb::KvBatchGetRequest { context, request: Some(pb::BatchGetRequest { requests }) };
    leave_unread("/pb.TinyKv/KvBatchGet", MIB, |_| framed(&request.encode_to_vec()));
}

/// These callers never try again, so any error would show. Together they send more than the node may hold.
#[test]
fn honest_heavy_load_gets_back_pressure_and_no_error() {
    let site = Site::with_network_threads(2);
    let mutations = vec![put("\x01large", vec![7; MIB])];
    let write = || {
        site.request(
            2,
            Command::Write(Write { start: site.now(), mutations: mutations.clone(), blind: true }),
        )
    };
    // A repeated write passes the same queues, and adds nothing to the database's memory.
    let mut loads: Vec<_> = (0..24).map(|_| (framed(&write().encode_to_vec()), 8)).collect();
    loads.push((framed(&get(&site, WITNESS, 1)), 10_000));
    // Copy before connecting: the node closes a connection whose handshake is delayed for five seconds.
    let loads: Vec<_> = loads.into_iter().map(|(request, count)| (request.repeat(count), count)).collect();
    run(join_all(loads.into_iter().map(async |(requests, count)| {
        let (code, answers) = Raw::connect(&site.address).await.call(CALLS, requests).await;
        assert_eq!((code, answers.len()), (Code::Ok, count));
        for bytes in answers {
            match Response::decode(bytes).expect("an answer").answer {
                Some(Answer::Written(_) | Answer::Values(_)) => {}
                // The group's own back pressure.
                Some(Answer::Refusal(Refusal { why: Some(Why::Busy(_)) })) => {}
                other => panic!("{other:?}"),
            }
        }
    })));
    site.check();
}
