//! Random large strings on every way into a server: they keep their bytes, need no memory of their size, and
//! are stored in chunks.

use nokv_client::internal::Chunks;
use nokv_testkit::Rng;
use nokv_testkit::resp::Reply;

use crate::fixture::{Redis, Server, World, key, ok, until};

const MIB: usize = 1 << 20;
const BUDGET_BYTES: usize = 64 * MIB;

#[derive(Clone, Copy, Debug)]
enum Shape {
    Sparse,
    Dense,
    Compressed,
}

/// A string, and its encoding in dumps and payloads.
struct Sample {
    bytes: Vec<u8>,
    encoded: Vec<u8>,
}

fn length(len: usize) -> Vec<u8> {
    [&[0x80][..], &(len as u32).to_be_bytes()].concat()
}

impl Sample {
    fn new(rng: &mut Rng, shape: Shape, len_min: usize) -> Self {
        if matches!(shape, Shape::Dense) {
            let len = len_min + rng.index(5000);
            let bytes = rng.bytes(len);
            return Self { encoded: [&length(len)[..], &bytes].concat(), bytes };
        }

        // LZF: some literal bytes, and then references that repeat the last of them.
        let mut bytes = Vec::new();
        let mut packed = Vec::new();
        while bytes.len() < len_min {
            let count = rng.index(32);
            let mut literals = rng.bytes(count);
            literals.push(if matches!(shape, Shape::Sparse) { 0 } else { rng.next() as u8 });
            let references = rng.index(1000);
            packed.push(count as u8);
            packed.extend(&literals);
            packed.extend([0xe0, 0xff, 0].repeat(references));
            bytes.extend(&literals);
            bytes.extend(vec![literals[count]; 264 * references]);
        }
        Self { encoded: [vec![0xc3], length(packed.len()), length(bytes.len()), packed].concat(), bytes }
    }

    /// A dump of Redis 8.12 with the key `loaded`.
    fn dump(&self) -> Vec<u8> {
        [&b"REDIS0017\0\x06loaded"[..], &self.encoded, &[0xff], &[0; 8]].concat()
    }

    /// Makes the key `restored` in a transaction that flushes, and `combined` and `again` outside it.
    fn send(&self, redis: &mut Redis) {
        let payload = [&[0][..], &self.encoded, &[17, 0], &[0; 8]].concat();
        let restore = |redis: &mut Redis, name: &str| {
            redis.push(&[b"RESTORE".to_vec(), name.into(), b"0".to_vec(), payload.clone()]);
            redis.flush().expect("a request");
            redis.reply()
        };
        redis.pipeline("MULTI\nFLUSHDB");
        assert_eq!(restore(redis, "restored"), "+QUEUED");
        assert_eq!(redis.ask("EXEC"), "[+OK +OK]");
        assert_eq!(restore(redis, "again"), "+OK");
        assert_eq!(redis.ask("BITOP OR combined restored again none"), format!(":{}", self.bytes.len()));
    }

    fn assert_stored(&self, redis: &mut Redis, name: &str) {
        assert_eq!(redis.ask(&format!("STRLEN {name}")), format!(":{}", self.bytes.len()), "{name}");
        for (at, expected) in (0..).step_by(MIB).zip(self.bytes.chunks(MIB)) {
            let part = redis.call(&format!("GETRANGE {name} {at} {}", at + MIB - 1)).expect("a reply");
            assert!(matches!(part, Reply::Bulk(part) if part == expected), "{name} differs after {at}");
        }
    }
}

const SENT: [&str; 3] = ["restored", "again", "combined"];

/// The most memory that a server has had, apart from the pages of its program.
fn peak_bytes(server: &Server) -> usize {
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", server.process.id())).expect("its status");
    let kib = |name: &str| -> usize {
        let number = status.split_once(name).and_then(|(_, rest)| rest.split_whitespace().next());
        number.and_then(|number| number.parse().ok()).expect(name)
    };
    1024 * (kib("VmHWM:") - kib("RssFile:"))
}

fn follow(replica: &mut Redis, master: &Server) {
    assert_eq!(replica.ask(&format!("REPLICAOF {}", master.address.replace(':', " "))), "+OK");
    until("a full sync", || replica.ask("INFO replication").contains("master_link_status:up").then_some(()));
}

#[test]
fn a_server_takes_strings_that_exceed_its_budget() {
    let rng = &mut Rng::new(1);
    for (shape, len) in [(Shape::Sparse, 100 * MIB), (Shape::Compressed, 70 * MIB), (Shape::Dense, 3 * MIB)] {
        let sample = Sample::new(rng, shape, len);
        let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        std::fs::write(dirs[0].path().join("dump.rdb"), sample.dump()).expect("a file");
        let [master, replica] = dirs.each_ref().map(|dir| {
            Server::with_settings("--dir", dir.path().to_str().expect("text"), &["--memory", "64MiB"])
        });

        let mut redis = master.connect();
        until("the load", || (redis.ask("DBSIZE") == ":1").then_some(()));
        sample.assert_stored(&mut redis, "loaded");
        let mut copy = replica.connect();
        follow(&mut copy, &master);
        sample.assert_stored(&mut copy, "loaded");

        sample.send(&mut redis);
        assert_eq!(redis.ask("WAIT 1 0"), ":1");
        for name in SENT {
            sample.assert_stored(&mut redis, name);
            sample.assert_stored(&mut copy, name);
        }
        for server in [&master, &replica] {
            assert!(peak_bytes(server) <= BUDGET_BYTES, "{shape:?}: {} MiB", peak_bytes(server) / MIB);
        }
    }
}

#[test]
fn a_cluster_stores_them_in_chunks_and_imports_its_own_longest_string() {
    let rng = &mut Rng::new(2);
    let world = World::for_redis(1);
    let gateway = world.server();
    let mut redis = gateway.connect();
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("dump.rdb").display().to_string();
    let import = |dump: &[u8]| {
        std::fs::write(&file, dump).expect("a file");
        ok(&["import", "--cluster", &world.addresses[0], &file]);
    };
    let assert_chunked = |redis: &mut Redis, sample: &Sample, name: &str| {
        sample.assert_stored(redis, name);
        let stored = world.client.wait(world.client.cluster().stored(0, &[key(name)])).expect("a read");
        assert!(Chunks::of(&key(name), &stored[0]).is_some(), "{name}");
    };

    let last = nokv_client::PAIR_BYTES_MAX - 1;
    assert_eq!(redis.ask(&format!("SETRANGE longest {last} x")), format!(":{}", last + 1));
    assert!(redis.ask("APPEND longest x").contains("the cluster's limit"));
    import(&ok(&["export", "--cluster", &world.addresses[0], "--format", "rdb"]));
    assert_eq!(redis.ask("GETRANGE longest -1 -1"), "x");

    for (shape, len) in [(Shape::Sparse, 7 * MIB), (Shape::Compressed, 2 * MIB), (Shape::Dense, 70_000)] {
        let sample = Sample::new(rng, shape, len);
        sample.send(&mut redis);
        import(&sample.dump());
        for name in SENT.into_iter().chain(["loaded"]) {
            assert_chunked(&mut redis, &sample, name);
        }

        let workdir = dir.path().join(format!("{shape:?}")).display().to_string();
        ok(&["import", "--workdir", &workdir, &file]);
        let master = Server::start("--workdir", &workdir);
        follow(&mut redis, &master);
        assert_eq!(redis.ask("REPLICAOF NO ONE"), "+OK");
        assert_eq!(redis.ask("DBSIZE"), ":1");
        assert_chunked(&mut redis, &sample, "loaded");
    }
}
