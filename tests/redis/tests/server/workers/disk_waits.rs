//! The disk waits in a row of every data command, with nothing in the block cache or the page cache.

#[path = "../../../../../host/redis/server/src/tests/command_costs/check.rs"]
#[allow(dead_code, reason = "the bounds of bytes are checked elsewhere")]
mod check;

use nokv_db::Options;
use nokv_redis::store::backend::{Backend, Table};
use nokv_testkit::ColdFs;
use nokv_testkit::resp::Client;
use nokv_vfs_mem::MemFs;

use self::check::{Fixture, Target, cases, definitions};
use super::harness::Server;

const WAITS_MAX: u64 = 6;
/// A command that reads much may also wait once for this many bytes.
const BYTES_PER_WAIT: u64 = 16 << 10;

struct Cold {
    client: Client,
    server: Server,
    disk: MemFs,
    fs: ColdFs<MemFs>,
}

impl Cold {
    fn with(settings: &str, options: Options) -> Self {
        let disk = MemFs::new();
        let fs = ColdFs::new(disk.clone());
        let server = Server::start_on(fs.clone(), settings, Options { background_threads: false, ..options });
        Self { client: server.client(), server, disk, fs }
    }
}

fn uncached() -> Options {
    Options { block_cache_bytes: 0, ..Options::new("db") }
}

/// Text that hardly compresses.
fn noise(seed: u64, bytes: u64) -> String {
    (0..bytes / 16).map(|at| format!("{:016x}", nokv_db::core::splitmix::nth(seed, at))).collect()
}

impl Target for Cold {
    const NAME: &'static str = "standalone";
    const CONSTANT: [u64; 2] = [0; 2];

    fn open() -> Self {
        Self::with("", uncached())
    }

    fn run(&mut self, command: &str) {
        let reply = self.client.ask(command);
        assert!(!reply.starts_with("-ERR") && !reply.starts_with("-WRONG"), "{command:.80}: {reply}");
    }

    fn flush(&mut self) {
        self.server.db.compact().expect("a compaction");
        // Only a blocking read opens a file.
        self.server.db.check_all().expect("a check");
    }

    fn bytes(&self) -> [u64; 2] {
        self.disk.traffic()
    }
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn each_command_waits_for_the_disk_only_a_few_times_in_a_row() {
    let (all, mut failures, mut total) = (cases(), Vec::new(), 0);
    for (object, setup) in definitions() {
        let size = if setup.contains('%') { 50_000 } else { 1000 };
        let mut fixture = Fixture { target: Cold::open(), size, unique: 100_000 };
        fixture.run(setup);
        for case in all.iter().filter(|case| case.objects.split(", ").any(|of| of == object)) {
            fixture.unique += 1;
            fixture.run(case.preparation);
            fixture.target.flush();
            let before = fixture.target.bytes()[0];
            let waits = fixture.target.fs.clone().waits_of(|| fixture.run(&case.command));
            let bytes = fixture.target.bytes()[0] - before;
            total += waits;
            if waits > WAITS_MAX + if case.is_linear[0] { bytes / BYTES_PER_WAIT } else { 0 } {
                failures.push(format!("{object}: {}: {waits} waits for {bytes} bytes", case.command));
            }
        }
    }
    assert!(total > all.len() as u64, "the waits are not counted");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn mget_overlaps_its_reads_of_closed_tables_and_segments() {
    for (bytes, value_threshold_bytes) in [(3000, 0), (3000, 4096), (40_000, 4096)] {
        let mut cold = Cold::with(
            "",
            Options {
                table_bytes: 16 << 10,
                value_log_segment_bytes: 64 << 10,
                open_files_max: 4,
                value_threshold_bytes,
                ..uncached()
            },
        );
        (0..300).for_each(|n| cold.run(&format!("SET k{n:03} {}", noise(n, bytes))));
        cold.flush();
        (0..300).for_each(|n| cold.run(&format!("GET k{n:03}")));
        let keys: String = (0..20).map(|n| format!(" k{:03}", n * 7)).collect();
        let waits = cold.fs.clone().waits_of(|| cold.run(&format!("MGET{keys}")));
        assert!((1..=WAITS_MAX).contains(&waits), "{waits} waits for values of {bytes} bytes");
    }
}

#[test]
fn expiry_overlaps_its_reads_of_cold_collections() {
    let mut cold = Cold::with("enable-debug-command yes", uncached());
    cold.run("DEBUG SET-ACTIVE-EXPIRE 0");
    for n in 0..500 {
        cold.run(&format!("HSET h{n:03} a {} b {}", noise(n, 3000), noise(!n, 3000)));
    }
    (0..100).for_each(|n| cold.run(&format!("PEXPIRE h{:03} 1", n * 5)));
    cold.flush();
    let waits = cold.fs.clone().waits_of(|| {
        cold.run("DEBUG SET-ACTIVE-EXPIRE 1");
        cold.server.until("INFO stats", "expired_keys:100");
    });
    assert!((1..=25).contains(&waits), "{waits} waits");
}

#[test]
fn get_of_a_large_value_reads_its_file_once_for_each_version() {
    let mut cold = Cold::with("", Options::new("db"));
    for seed in 0..3 {
        let value = noise(seed, 15_000).repeat(2);
        cold.run(&format!("SET large {value}"));
        let reads = [(); 2].map(|()| {
            let before = cold.bytes()[0];
            assert_eq!(cold.client.ask("GET large"), value);
            cold.bytes()[0] > before
        });
        assert_eq!(reads, [true, false]);
    }
}

#[test]
fn commands_on_strings_that_a_flush_has_separated_reply_as_on_inline_ones() {
    const COMMANDS: &str = "STRLEN k;EXPIRE k 9999;PERSIST k;APPEND k x;SETRANGE k 3 y;GETEX k EX 9999;COPY k c;RENAME c k;\
        SETBIT k 7 0;INCR k;SET k v NX;MOVE k 1;SELECT 1;GETRANGE k 5 20;SET k v GET;FLUSHALL;SELECT 0";
    let [separated, inline] = [4096, 0].map(|value_threshold_bytes| {
        let mut cold = Cold::with("", Options { value_threshold_bytes, ..Options::new("db") });
        let mut replies = Vec::new();
        for bytes in [496, 512, 1024, 4000] {
            cold.run(&format!("SET k {}", noise(bytes, bytes)));
            for command in COMMANDS.split(';') {
                cold.flush();
                replies.extend([command, "GET k", "DBSIZE"].map(|command| cold.client.ask(command)));
            }
            let is_separated = cold.server.db.engine().stats().counters.value_log_bytes > 0;
            assert_eq!(is_separated, value_threshold_bytes > 0 && bytes >= 512);
        }
        replies
    });
    assert_eq!(separated, inline);
}

#[test]
fn a_dump_and_a_scan_by_type_wait_only_a_few_times_for_separated_strings() {
    let mut cold = Cold::with("", uncached());
    (0..500).for_each(|n| cold.run(&format!("SET k{n:03} {}", noise(n, 4000))));
    cold.flush();
    let backend = nokv_redis::store::embedded::Embedded::new(cold.server.db.clone()).expect("a backend");
    let view = backend.view().expect("a snapshot").expect("a view");
    let dump = cold.fs.waits_of(|| {
        let mut rows = view.scan(Table::Keys(0), &[], None).expect("a cursor");
        for n in 0..500 {
            assert!(rows.advance().expect("a row"));
            assert_eq!(rows.entry().expect("a value").value, noise(n, 4000));
        }
    });
    let scan = cold.fs.clone().waits_of(|| cold.run("SCAN 0 TYPE hash COUNT 1000"));
    assert!([dump, scan].iter().all(|waits| (1..=25).contains(waits)), "{dump} and {scan} waits");
}
