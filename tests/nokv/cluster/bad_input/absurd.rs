//! Well-formed messages with invalid contents, and mutations of their bytes.

use std::collections::{BTreeSet, HashSet};
use std::net::TcpListener;
use std::time::{SystemTime, UNIX_EPOCH};

use futures_util::future::join_all;
use nokv_proto::tonic::Code;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::*;
use nokv_proto::{Bytes, Message, pb};

use super::generator::{Generator, rounds};
use super::raw::{CALLS, RAFT, Raw, TRANSFER, framed};
use super::{Site, run};

/// A message whose named fields come from these methods of the RNG, or from these expressions.
macro_rules! make {
    ($d:ident, $kind:ty: $($field:ident $how:ident),* $(; $($other:ident = $value:expr),*)?) => {{
        let mut message = <$kind>::default();
        $(message.$field = $d.$how() as _;)*
        $($(message.$other = $value;)*)?
        message
    }};
}

impl Generator {
    fn keys(&mut self) -> Vec<Bytes> {
        self.list(Self::key)
    }

    fn numbers(&mut self) -> Vec<u64> {
        self.list(Self::number)
    }

    fn mutations(&mut self) -> Vec<Mutation> {
        self.list(|d| make!(d, Mutation: kind small, key key, value key, meta small, expires_at number))
    }

    fn program(&mut self) -> Bytes {
        let command = |d: &mut Self| {
            let name = d.pick(&[
                "", "set", "incrby", "getrange", "rpush", "lrange", "pexpire", "pfadd", "zadd", "exec",
                "eval",
            ]);
            let args = d.list(|d| if d.flag() { d.key() } else { d.number().to_string().into() });
            let args = [vec![name.into()], args].concat();
            let watch =
                |d: &mut Self| make!(d, RedisWatch: db small, space small; key = d.key(), since = d.number());
            let multi = d.flag().then(|| RedisMulti {
                commands: vec![RedisArgs { args: args.clone() }],
                watches: d.list(watch),
            });
            RedisCommand { args, multi, ready: d.flag().then(|| d.key()) }
        };
        let batches = self
            .list(|d| make!(d, RedisBatch: db small, space small, events small; commands = d.list(command)));
        RedisProgram { attaches: true, batches, code: Vec::new() }.encode_to_vec().into()
    }

    /// No replica has this id, and no region this version. A store that names true ones is believed.
    fn untrue(&mut self) -> u64 {
        self.pick(&[0, 0, u64::MAX])
    }

    fn peer(&mut self) -> Option<Peer> {
        self.maybe(|d| Peer { id: d.pick(&[0, 777, 777, u64::MAX]), store: d.pick(&[0, 1, 1, 1, u64::MAX]) })
    }

    fn region(&mut self) -> Region {
        make!(self, Region: id number, start key, end key, version untrue, members_version untrue)
    }
}

/// A command, and the region that takes it.
fn command(d: &mut Generator) -> (u64, Command) {
    let kind = d.below(20);
    let command = match kind {
        0 => Command::Get(make!(d, Get: keys keys, at time, pushed numbers)),
        1 => Command::Scan(
            make!(d, Scan: start key, end key, limit small, at time, reverse flag, values_above number),
        ),
        2 => Command::Changes(make!(d, Changes: start key, end key, at time, bytes small;
            from = d.maybe(|d| make!(d, FeedPosition: after number, key key)),
            hint = d.maybe(|d| make!(d, FeedHint: peer number, term number, seq number)))),
        3 => Command::Write(make!(d, Write: start time, mutations mutations, blind flag)),
        4 => {
            Command::Prewrite(make!(d, Prewrite: start time, primary key, mutations mutations, ttl_ms number))
        }
        5 => {
            Command::Commit(make!(d, Commit: start time, primary key, keys keys, commit time, at_least flag))
        }
        6 => Command::Rollback(make!(d, Rollback: start time, primary key, keys keys)),
        7 => {
            Command::CheckTxn(make!(d, CheckTxn: primary key, start time, now time, push time, ttl_ms number))
        }
        8 => Command::Run(make!(d, Run: start time, key key, program program, writes flag, repeated flag)),
        9 => Command::Time(make!(d, Time: count small, above number)),
        10 => Command::Ids(make!(d, Ids: count small)),
        11 => Command::Hold(make!(d, Hold: at number)),
        12 => Command::Locate(make!(d, Locate: key key)),
        13 => Command::Post(make!(d, Post: board number;
            notices = d.list(|d| make!(d, Notice: sender number, number number, body key)))),
        14 => Command::Listen(make!(d, Listen: board number, next number;
            member = d.maybe(|d| make!(d, Member: id number, card key)))),
        15 => Command::SplitAt(SplitAt { key: vec![1; d.pick(&[0, 1, 65_535])].into() }),
        16 => Command::Merge(make!(d, Merge: region number)),
        17 => Command::MoveReplica(make!(d, MoveReplica: region number, from_store number, to_store number)),
        18 => Command::MoveLeader(make!(d, MoveLeader: region number, to_store number)),
        _ => Command::SetStore(make!(d, SetStore: store untrue, state small)),
    };
    (if kind <= 8 { 2 } else { 1 }, command)
}

#[test]
fn every_absurd_command_is_answered() {
    let site = Site::start();
    super::memory::wait_for_programs(&site);
    let d = &mut Generator::new(0);
    run(async {
        let (raw, mut kinds) = (Raw::connect(&site.address).await, HashSet::new());
        let request = |d: &mut Generator| {
            let (region, command) = command(d);
            let region = if d.below(16) == 0 { d.number() } else { region };
            Request { any_replica: d.flag(), ..site.request(region, command) }.encode_to_vec()
        };
        for _ in 0..rounds(12) {
            d.now = site.now();
            let requests: Vec<_> = (0..100).map(|_| framed(&request(d))).collect();
            let (code, answers) = raw.call(CALLS, requests.concat()).await;
            assert_eq!((code, answers.len()), (Code::Ok, 100));
            let answers = answers.into_iter().filter_map(|bytes| Response::decode(bytes).ok()?.answer);
            kinds.extend(answers.map(|answer| std::mem::discriminant(&answer)));
        }
        assert!(kinds.len() >= 10, "only {} kinds of answers: the commands do not get far", kinds.len());
        for _ in 0..rounds(100) {
            let sound = request(d);
            let spoiled = d.spoil(&sound);
            // Only this command has addresses.
            if !matches!(
                Request::decode(&spoiled[..]).map(|request| request.command),
                Ok(Some(Command::Init(_)))
            ) {
                let (code, answers) = raw.call(CALLS, framed(&spoiled)).await;
                assert!(matches!((code, answers.len()), (Code::Ok, 1) | (Code::Internal, 0)), "{code:?}");
            }
        }
    });
    site.check();
}

/// A request of the Go original, and its method.
fn old_request(d: &mut Generator) -> (&'static str, Vec<u8>) {
    let region_epoch = d.maybe(|_| pb::RegionEpoch { conf_ver: 1, version: 1 });
    let context = d.maybe(|d| pb::Context {
        region_id: d.pick(&[2, 2, 2, 2, 0, 1, u64::MAX]),
        region_epoch,
        peer: None,
    });
    macro_rules! kv {
        ($outer:ident, $($inner:tt)*) => {{
            let request = make!(d, $($inner)*);
            pb::$outer { context, request: d.maybe(|_| request) }.encode_to_vec()
        }};
    }
    let get = |d: &mut Generator| make!(d, pb::GetRequest: key key, version time);
    let mutation =
        |d: &mut Generator| make!(d, pb::Mutation: op small, key key, value key, assertion_not_exist flag);
    let region = |d: &mut Generator| make!(d, pb::RegionMeta: id number, start_key key, end_key key);
    match d.below(14) {
        0 => ("TinyKv/KvGet", kv!(KvGetRequest, pb::GetRequest: key key, version time)),
        1 => ("TinyKv/KvBatchGet", kv!(KvBatchGetRequest, pb::BatchGetRequest:; requests = d.list(get))),
        2 => ("TinyKv/KvScan", kv!(KvScanRequest, pb::ScanRequest: start_key key, limit small, version time)),
        3 => (
            "TinyKv/KvPrewrite",
            kv!(KvPrewriteRequest, pb::PrewriteRequest: primary_lock key, start_version time,
                lock_ttl number, min_commit_ts number; mutations = d.list(mutation)),
        ),
        4 => (
            "TinyKv/KvCommit",
            kv!(KvCommitRequest, pb::CommitRequest: keys keys, start_version time, commit_version time),
        ),
        5 => (
            "TinyKv/KvBatchRollback",
            kv!(KvBatchRollbackRequest, pb::BatchRollbackRequest: keys keys, start_version time),
        ),
        6 => (
            "TinyKv/KvResolveLock",
            kv!(KvResolveLockRequest, pb::ResolveLockRequest: keys keys, start_version time,
                commit_version number),
        ),
        7 => (
            "TinyKv/KvCheckTxnStatus",
            kv!(KvCheckTxnStatusRequest, pb::CheckTxnStatusRequest: primary_key key, lock_ts time,
                current_ts number, caller_start_ts number, rollback_if_not_exist flag),
        ),
        8 => ("PD/StoreHeartbeat", make!(d, pb::StoreHeartbeatRequest: store_id number).encode_to_vec()),
        9 => ("PD/RegionHeartbeat", pb::RegionHeartbeatRequest { region: d.maybe(region) }.encode_to_vec()),
        10 => ("PD/RemoveRegion", make!(d, pb::RemoveRegionRequest: region_id number).encode_to_vec()),
        11 => ("PD/GetRegionByKey", make!(d, pb::GetRegionByKeyRequest: key key).encode_to_vec()),
        12 => ("PD/AllocID", make!(d, pb::AllocIdRequest: count number).encode_to_vec()),
        _ => ("PD/Tso", make!(d, pb::TsoRequest: count number).encode_to_vec()),
    }
}

#[test]
fn every_absurd_request_of_nokv_0_7_is_answered() {
    let site = Site::start();
    let d = &mut Generator::new(0);
    run(async {
        let (raw, mut answered) = (&Raw::connect(&site.address).await, BTreeSet::new());
        // On a busy machine, a whole round can run into the node's timeouts.
        for round in 0..rounds(1) + 20 {
            if round >= rounds(1) && answered.len() >= 8 {
                break;
            }
            d.now = site.now();
            let calls = (0..400).map(|_| {
                let (method, bytes) = old_request(d);
                let bytes = if d.below(4) == 0 { d.spoil(&bytes) } else { bytes };
                async move { (method, raw.call(&format!("/pb.{method}"), framed(&bytes)).await) }
            });
            for (method, (code, answers)) in join_all(calls).await {
                assert_eq!(answers.len(), usize::from(code == Code::Ok), "{method}");
                answered.extend(answers.first().map(|_| method));
            }
        }
        assert!(answered.len() >= 8, "the requests do not get far: {answered:?}");
    });
    site.check();
}

/// A batch without its sender.
fn batch(d: &mut Generator) -> RaftBatch {
    let message = |d: &mut Generator| {
        let raft = make!(d, RaftMessage: to number, from number, term number, index number, commit number;
            kind = d.below(20) as u32,
            entries = d.list(|d| make!(d, RaftEntry: kind small, term number, index number, data key)),
            snapshot = d.maybe(|d| make!(d, RaftSnapshot: index number, term number, file number)));
        let range = d.region();
        let region = if d.flag() { range.id } else { d.number() };
        make!(d, GroupMessage: from peer, to peer;
            region = region, range = d.maybe(|_| range), message = d.maybe(|_| raft))
    };
    let order = |d: &mut Generator| {
        let all = [
            order::What::Split(d.region()),
            order::What::Forget(d.untrue()),
            order::What::Merge(Epoch::default()),
        ];
        make!(d, Order: region number, version untrue; what = d.maybe(|d| d.pick(&all)))
    };
    let beat = |d: &mut Generator| {
        make!(d, Beat: replicas small, free_bytes number, reserve_bytes number, sync_ms number, sick small, idle numbers;
            led = d.list(Generator::region),
            reports = d.list(|d| make!(d, RegionReport: bytes number, cut key, merge_bytes number, ready numbers)),
            lost = d.list(|d| LostPeer { peer: d.number(), region: d.maybe(Generator::region) }))
    };
    match d.below(8) {
        0 => make!(d, RaftBatch: time_limit untrue, unix_ms untrue, level untrue),
        1 => make!(d, RaftBatch:; orders = d.list(order)),
        2..5 => make!(d, RaftBatch:; beat = Some(beat(d))),
        _ => make!(d, RaftBatch:; messages = vec![message(d)]),
    }
}

#[test]
fn absurd_batches_and_snapshots_of_a_store_end_no_node() {
    let site = Site::start();
    let (d, cluster) = (&mut Generator::new(site.now()), site.client.cluster().id());
    // The node dials the sender.
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let from =
        StoreInfo { id: 9, address, level: nokv_raftstore::store::CLUSTER_VERSION, ..StoreInfo::default() };
    run(async {
        let (raw, mut codes) = (Raw::connect(&site.address).await, HashSet::new());
        for _ in 0..rounds(200) {
            let batch = batch(d);
            // Changed bytes are sent only if they name no store, and so no address.
            let spoiled = d.spoil(&batch.encode_to_vec());
            let seen = RaftBatch::decode(&spoiled[..]).unwrap_or_default();
            if seen.from.is_none() && seen.beat.is_none_or(|beat| beat.stores.is_empty()) {
                assert_ne!(raw.call(RAFT, framed(&spoiled)).await.0, Code::Ok);
            }
            let batch =
                RaftBatch { cluster, to_store: 1, from: d.maybe(|_| from.clone()), from_disk: 9, ..batch };
            codes.insert(raw.call(RAFT, framed(&batch.encode_to_vec())).await.0);
        }
        assert_eq!(codes, [Code::Ok, Code::InvalidArgument].into());
        for _ in 0..rounds(100) {
            let pieces = d.list(|d| {
                let piece =
                    make!(d, SnapshotPiece: to_peer number, file number, offset untrue, bytes key, last flag);
                let bytes = SnapshotPiece { cluster, ..piece }.encode_to_vec();
                framed(&if d.below(4) == 0 { d.spoil(&bytes) } else { bytes })
            });
            raw.call(TRANSFER, pieces.concat()).await;
        }
    });
    site.check();
}

#[test]
fn callers_cannot_drive_time_ahead() {
    let site = Site::start();
    run(async {
        let raw = Raw::connect(&site.address).await;
        let time =
            |above| framed(&site.request(1, Command::Time(Time { count: u32::MAX, above })).encode_to_vec());
        // To the end of the window, and then on in steps of half a millisecond.
        let requests = [time(site.now() + (2990 << 18)), time(0).repeat(1000)].concat();
        let (_, answers) = raw.call(CALLS, requests).await;
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock").as_millis() as u64;
        assert_eq!(answers.len(), 1001);
        for bytes in answers {
            let answer = Response::decode(bytes).expect("an answer").answer;
            let Some(Answer::TimeRange(range)) = answer else { panic!("{answer:?}") };
            assert!(range.first >> 18 < now_ms + 3050, "{range:?} at {now_ms}");
        }
    });
    site.check();
}
