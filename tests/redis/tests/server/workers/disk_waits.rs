//! The disk waits in a row of every data command, with nothing in the block cache or the page cache.

#[path = "../../../../../host/redis/src/tests/command_costs/check.rs"]
#[allow(dead_code, reason = "the bounds of bytes are checked elsewhere")]
mod check;

use nokv_db::Options;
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

impl Target for Cold {
    const NAME: &'static str = "embedded";
    const CONSTANT: [u64; 2] = [0; 2];

    fn open() -> Self {
        let disk = MemFs::new();
        let fs = ColdFs::new(disk.clone());
        let options = Options { block_cache_bytes: 0, background_threads: false, ..Options::new("db") };
        let server = Server::start_on(fs.clone(), "", options);
        Self { client: server.client(), server, disk, fs }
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
