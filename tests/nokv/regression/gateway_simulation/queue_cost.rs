//! Collections that serve as queues. The rows of finished jobs stay for the GC lifetime, and must not make
//! later jobs cost more.

use nokv::CfId;

use super::lab::{Lab, Shared};
use super::process::Process;

/// The jobs that are always waiting, that are measured at each end, and that are done in between.
const BACKLOG: u64 = 10;
const MEASURED: u64 = 20;
const JOBS: u64 = 3000;

struct Queue {
    lab: Lab,
    gateway: Process,
    redis: Shared,
    /// The commands of one job. `NEW` stands for the number of the job that is added, `OLD` for the oldest
    /// one.
    job: &'static [&'static str],
    done: u64,
}

impl Queue {
    /// Does `count` jobs in one pipeline.
    fn work(&mut self, count: u64) {
        let commands = (self.done + 1..=self.done + count).flat_map(|old| {
            let (new, old) = (format!("{:06}", old + BACKLOG), format!("{old:06}"));
            self.job.iter().map(move |command| command.replace("NEW", &new).replace("OLD", &old))
        });
        let commands = Vec::from_iter(commands);
        for (command, answer) in commands.iter().zip(self.lab.pipeline(&self.redis, &commands).0) {
            assert!(answer.is_ok_and(|reply| reply != super::gateway::Reply::Nil), "{command}");
        }
        self.done += count;
    }

    /// The lookups in the block caches of all stores.
    fn blocks(&self) -> u64 {
        let caches = self.lab.clients.world.running().map(|store| store.db().engine().stats().cache);
        caches.flat_map(|cache| [cache.level_0, cache.deeper]).map(|count| count.hits + count.misses).sum()
    }

    /// Does some jobs one by one. Returns the requests of the cheapest, because periodic work adds some, and
    /// the block lookups of all.
    fn cost(&mut self) -> (u64, u64) {
        // A walk over rows can be counted only once they are in tables.
        for store in self.lab.clients.world.running() {
            store.db().flush().expect("a flush");
            for family in [CfId::DEFAULT, CfId::WRITE] {
                store.db().compact_range(family, None, None).expect("a compaction");
            }
        }
        let before = self.blocks();
        let job = |_| {
            self.gateway.start_trace();
            self.work(1);
            self.gateway.trace().requests.values().sum::<u64>()
        };
        let requests = (0..MEASURED).map(job).min().expect("some jobs");
        (requests, self.blocks() - before)
    }
}

/// Appends an element to `command` that keeps the collection from being packed, also after it is removed.
fn in_rows(command: &str) -> String {
    format!("{command} {}", "x".repeat(2100))
}

/// The first command of `job` adds an element.
fn assert_steady(setup: &[&str], job: &'static [&'static str]) {
    let mut lab = Lab::new();
    let cluster = lab.cluster.clone();
    lab.wait(async move { cluster.allow_attached().await }).expect("the cluster version");
    let (gateway, redis) = lab.gateway();
    let backlog = (1..=BACKLOG).map(|new| job[0].replace("NEW", &format!("{new:06}")));
    let commands = Vec::from_iter(setup.iter().map(ToString::to_string).chain(backlog));
    assert!(lab.pipeline(&redis, &commands).0.iter().all(Result::is_ok));
    let mut queue = Queue { lab, gateway, redis, job, done: 0 };
    queue.work(BACKLOG);
    let first = queue.cost();
    (0..JOBS / 50).for_each(|_| queue.work(50));
    let last = queue.cost();
    // The slack is for periodic work, and for rows that now lie on both sides of the end of a block.
    assert!(
        last.0 <= first.0 && last.1 <= first.1 + 3 * MEASURED,
        "requests and blocks: {first:?} at first, {last:?} at last"
    );
}

#[test]
fn a_list_used_as_a_queue_has_a_steady_cost() {
    assert_steady(
        &[&in_rows("RPUSH jobs")],
        &["RPUSH jobs NEW", "LINDEX jobs 0", "LRANGE jobs 0 -1", "LPOP jobs"],
    );
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_trimmed_stream_has_a_steady_cost() {
    assert_steady(&[], &["XADD jobs NEW-0 job 1", "XRANGE jobs - + COUNT 1", "XTRIM jobs MAXLEN 10"]);
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_stream_with_a_consumer_group_has_a_steady_cost() {
    assert_steady(
        &["XGROUP CREATE jobs workers 0 MKSTREAM"],
        &[
            "XADD jobs NEW-0 job 1",
            "XREADGROUP GROUP workers one COUNT 1 STREAMS jobs >",
            "XPENDING jobs workers - + 10",
            "XACK jobs workers OLD-0",
            "XDEL jobs OLD-0",
        ],
    );
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_set_used_as_a_queue_has_a_steady_cost() {
    assert_steady(&[&in_rows("SADD jobs")], &["SADD jobs job-NEW", "SPOP jobs"]);
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_sorted_set_used_as_a_queue_has_a_steady_cost() {
    assert_steady(
        &[&in_rows("ZADD jobs 0")],
        &["ZADD jobs NEW job-NEW", "ZRANGEBYSCORE jobs -inf +inf LIMIT 0 1", "ZPOPMIN jobs"],
    );
}
