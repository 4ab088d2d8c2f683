//! A model of leases that expire while a unit waits on a worker: once a reader has been told that a lease is
//! gone, no unit that saw it alive commits.
//!
//! The verdict rests only on the order of replies. A slow machine lets the lease expire too early, which makes
//! a case pass without testing anything.

use nokv_testkit::resp::Client;
use nokv_testkit::{Rng, sampled};

use super::harness::Server;

const TTL_MS: u64 = 120;

/// Lua expressions that are true while the lease is alive. The first ones also notice when only its field
/// expires.
const SIGHTS: [&str; 8] = [
    "redis.call('HEXISTS', 'lease', 'f') == 1",
    "redis.call('HGETALL', 'lease')[1]",
    "redis.call('EXISTS', 'lease') == 1",
    "redis.call('PTTL', 'lease') > 0",
    "redis.call('PEXPIRE', 'lease', 100000) == 1",
    "redis.call('KEYS', 'lease')[1]",
    "redis.call('SCAN', 0, 'MATCH', 'lease')[2][1]",
    "redis.call('DBSIZE') > 2",
];
const SIGHTS_OF_FIELDS: usize = 3;

/// The requests of a reader, and its last reply if it finds neither the lease nor a witness.
const READERS: [(&[&str], &str); 6] = [
    (&["EXISTS lease witness"], "0"),
    (&["GET hot", "EXISTS lease witness"], "0"),
    (&["MULTI", "HLEN lease", "EXISTS witness", "EXEC"], "0 0"),
    (&["EVAL \"for i = 1, 300000 do end return redis.call('EXISTS', 'lease', 'witness')\" 0"], "0"),
    (&["WATCH lease", "EXISTS lease witness"], "0"),
    // The others usually delete the lease that they find expired, which makes the script conflict anyway.
    (&["KEYS *e*s*"], ""),
];

#[derive(Debug)]
struct Case {
    sight: usize,
    reader: usize,
    of_field: bool,
    /// The lease expires during the attempt that holds the commit lock, instead of the first one.
    is_exclusive: bool,
}

impl Case {
    fn draw(rng: &mut Rng) -> Self {
        let sight = rng.index(SIGHTS.len());
        let of_field = sight < SIGHTS_OF_FIELDS && rng.index(2) == 0;
        Self { sight, reader: rng.index(READERS.len()), of_field, is_exclusive: rng.index(2) == 0 }
    }

    /// Returns whether the lease has returned from expiry.
    fn run(&self) -> bool {
        let server = super::server("enable-debug-command yes");
        // Nobody deletes the lease, which would make the script conflict.
        server.store(&["DEBUG SET-ACTIVE-EXPIRE 0"]);
        let reads = server.reads_of("GET cold");
        if self.of_field {
            server.store(&[&format!("HSETEX lease PX {TTL_MS} FIELDS 1 f 1")]);
        } else {
            server.store(&["HSET lease f 1", &format!("PEXPIRE lease {TTL_MS}")]);
        }
        let expired_ms = now_ms(&server) + TTL_MS + 2;

        // A script that counts keys runs again with the commit lock if anybody writes meanwhile.
        let count = if self.is_exclusive { "redis.call('DBSIZE')" } else { "" };
        let mut script = server.hold(&format!(
            "EVAL \"redis.call('GET', 'cold') {count} return redis.call('SET', 'witness', ({}) and 1 or 0)\" 0",
            SIGHTS[self.sight]
        ));
        if self.is_exclusive {
            server.store(&["SET hot 1"]);
            server.pass(reads);
        }
        server.hold_no_others();

        while now_ms(&server) < expired_ms {
            std::thread::yield_now();
        }
        let (requests, when_gone) = READERS[self.reader];
        let mut reader = start(&server, requests);
        let early = (!self.is_exclusive).then(|| last_reply(&mut reader, requests));
        server.release();

        let seen = early.unwrap_or_else(|| last_reply(&mut reader, requests));
        assert_eq!(script.reply(), "OK", "{self:?}");
        seen == when_gone && server.ask("GET witness") == "1"
    }
}

fn now_ms(server: &Server) -> u64 {
    let time = server.ask("TIME");
    let (seconds, micros) = time.split_once(' ').expect("two numbers");
    seconds.parse::<u64>().expect(seconds) * 1000 + micros.parse::<u64>().expect(micros) / 1000
}

/// Sends `requests` on a new connection, and waits until the server has begun with them.
fn start(server: &Server, requests: &[&str]) -> Client {
    let mut client = server.client();
    let id = client.ask("CLIENT ID");
    client.send(&requests.join("\r\n"));
    while server.ask(&format!("CLIENT LIST ID {id}")).contains("cmd=client|id") {
        std::thread::yield_now();
    }
    client
}

fn last_reply(client: &mut Client, requests: &[&str]) -> String {
    Vec::from_iter(requests.iter().map(|_| client.reply())).pop().expect("a reply")
}

fn first_return(cases: u64) -> Option<Case> {
    let mut rng = Rng::new(1);
    (0..cases).map(|_| Case::draw(&mut rng)).find(Case::run)
}

#[test]
fn no_lease_returns_from_expiry() {
    let returned = first_return(sampled(10, 80));
    assert!(returned.is_none(), "{returned:?}");
}

#[cfg(feature = "planted")]
#[test]
#[ignore = "slow: .ci/full planted"]
fn the_model_finds_the_planted_bugs() {
    use nokv_redis::planted::{Bug, plant};
    for bug in [Bug::CommitsIgnoreExpiries, Bug::ExpiriesOvertakeCommits] {
        plant(Some(bug));
        assert!(first_return(80).is_some(), "{bug:?}");
    }
}

#[test]
fn only_readers_of_a_withheld_expiry_wait_for_the_script() {
    let server = super::server("enable-debug-command yes");
    server.store(&["DEBUG SET-ACTIVE-EXPIRE 0", "SET gone 1 PX 1", "SET lasting 1 EX 1000"]);
    let reads = server.reads_of("GET cold");
    let expired_ms = now_ms(&server) + 3;
    while now_ms(&server) < expired_ms {
        std::thread::yield_now();
    }

    let mut script = server
        .hold("EVAL \"redis.call('GET', 'cold') return redis.call('SET', 'n', redis.call('DBSIZE'))\" 0");
    server.store(&["SET hot 1"]);
    server.pass(reads);
    assert_eq!(["GET hot", "GET lasting", "GET gone"].map(|command| server.ask(command)), ["1", "1", "nil"]);
    server.open();
    assert_eq!(script.reply(), "OK");
}
