//! One rule cancels, for every cause of a wait, every class of command, and whatever else the connection
//! carries.

use nokv_db::Options;
use nokv_vfs_mem::MemFs;

use super::*;
use crate::testing::{database_with, keyspace_with};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Obstacle {
    Pause,
    Memory,
    Owner,
    Disk,
    Eviction,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Habit {
    Stays,
    ClosesAtOnce,
    TimesOut,
    WantsNoReply,
}

/// Each takes the job from `q`, and counts as adding data.
const REQUESTS: [&str; 5] = [
    "LMOVE q taken LEFT LEFT",
    "MULTI\nLMOVE q taken LEFT LEFT\nEXEC",
    "MULTI\nCLIENT GETNAME\nLMOVE q taken LEFT LEFT\nEXEC",
    "EVAL \"return redis.call('LPOP', KEYS[1])\" 1 q",
    "BLMOVE q taken LEFT LEFT 0",
];

/// Returns the client that is in the way.
fn obstruct(world: &mut World, obstacle: Obstacle, flush: impl Fn()) -> Peer {
    world.ask(format!(
        "SETRANGE file {} x\nEXPIRE file 9000\n",
        if obstacle == Obstacle::Memory { 5 << 20 } else { 900_000 }
    ));

    let job = "j".repeat(if obstacle == Obstacle::Memory { 2 << 20 } else { 1 }) + "job";
    assert_eq!(world.ask(array(&["RPUSH", "q", &job])), ":1");
    if matches!(obstacle, Obstacle::Disk | Obstacle::Eviction) {
        flush();
    }
    world.holds_workers = obstacle != Obstacle::Memory;
    let request = match obstacle {
        Obstacle::Pause => "CLIENT PAUSE 3600000 WRITE\n",
        Obstacle::Memory => "MGET file file\n",
        Obstacle::Owner => "EVAL \"for n = 1, 300000 do end\" 1 q\n",
        Obstacle::Disk => "",
        Obstacle::Eviction => "CONFIG SET maxmemory 800000 maxmemory-policy volatile-lru\n",
    };
    Peer { credit: 200, ..world.connect(request.into(), Vec::new()) }
}

fn run(seed: u64, obstacle: Obstacle, request: &str, habit: Habit) {
    let options = Options { block_cache_bytes: 0, background_threads: false, ..Options::new("db") };
    let db = database_with(&MemFs::new(), options);
    let world =
        &mut World::on(Bench::on(keyspace_with(db.clone())), seed).with_io_threads((seed % 2) as usize);
    let mut peers = vec![obstruct(world, obstacle, || db.flush().expect("a flush"))];
    if obstacle == Obstacle::Memory {
        // They leave the pool no room for the job.
        peers.extend([3_000_000, 1_500_000].map(|bytes| {
            world.connect(array(&["SET", "k", &"v".repeat(bytes)])[..50_000].into(), Vec::new())
        }));
    }
    world.run_until_idle(&mut peers);

    let pages = [0, 15, 17, 41, 200][world.below(5)];
    let is_shared = world.below(2) == 0;
    let own = peers.len();
    let mode = if habit == Habit::WantsNoReply { "OFF" } else { "ON" };
    let pipeline = format!(
        "CLIENT REPLY {mode}\n{request}\nSET behind 1\n{}",
        array(&["SET", "page", &"p".repeat(1000)]).repeat(pages)
    );
    peers.push(world.connect(pipeline.into(), Vec::new()));
    let case =
        format!("seed {seed}: {obstacle:?}, {request:?}, {habit:?}, {pages} pages, shared: {is_shared}");
    let closes_at = if habit == Habit::ClosesAtOnce { 0 } else { 1 + world.rng.below(5) };

    for tick in 0..8 {
        if is_shared && tick <= closes_at {
            peers[own].request.extend(b"PING\n");
        }
        world.run_until_idle(&mut peers);
        assert!(
            tick > 0 || peers[own].client.borrow().held_up_by(false).is_some(),
            "{case}: it does not wait"
        );
        world.tick(tick);
        world.run_until_idle(&mut peers);
        if tick == closes_at && habit != Habit::Stays {
            peers[own].close_sending_side();
        }
    }

    peers.drain(..own);
    world.holds_workers = false;
    world.ask("CLIENT UNPAUSE\n");
    world.run_until_idle(&mut peers);

    let is_cancelled = habit == Habit::TimesOut || (request.starts_with("BL") && habit != Habit::Stays);
    let is_taken = world.ask("LLEN q\n") == ":0";
    let replies = String::from_utf8_lossy(&peers[0].received);
    assert_eq!(world.ask("EXISTS behind\n") == ":0", is_cancelled, "{case}");
    // A worker that reads the disk has begun its attempt.
    assert!(
        is_taken != is_cancelled || (is_taken && obstacle == Obstacle::Disk && !request.starts_with("BL")),
        "{case}"
    );
    if habit != Habit::WantsNoReply {
        assert_eq!(
            (replies.contains("job"), replies.contains(CANCELLED)),
            (is_taken, is_cancelled),
            "{case}"
        );
    }
}

#[test]
fn a_close_cancels_only_for_a_client_that_has_waited_for_its_reply() {
    use Habit::*;
    use Obstacle::*;
    for seed in seeds(1) {
        let mut rng = Rng::new(seed);
        for (obstacle, request) in [Pause, Memory, Owner, Disk, Eviction]
            .into_iter()
            .flat_map(|of| REQUESTS.map(|request| (of, request)))
        {
            // A transaction with a server command reads on the connection thread.
            if obstacle == Disk && request.contains("CLIENT") {
                continue;
            }
            for habit in [Stays, ClosesAtOnce, TimesOut, WantsNoReply] {
                without_time(|| run(rng.below(1 << 32), obstacle, request, habit));
            }
        }
    }
}

/// Sends `pipeline` behind a script that owns `q`, and lets it wait for three ticks.
fn behind_a_script(world: &mut World, pipeline: String) -> [Peer; 2] {
    let mut peers = [obstruct(world, Obstacle::Owner, || ()), world.connect(Vec::new(), Vec::new())];
    world.run_until_idle(&mut peers);
    peers[1].request = pipeline.into();
    for tick in 0..3 {
        world.run_until_idle(&mut peers);
        world.tick(tick);
    }
    peers
}

#[test]
fn a_close_right_after_a_late_reply_cancels_the_rest_of_the_pipeline() {
    without_time(|| {
        let world = &mut World::new(1);
        let mut peers = behind_a_script(world, "LPOP q\nCLIENT PAUSE 3600000 WRITE\nSET behind 1\n".into());
        world.holds_workers = false;
        world.run_until_idle(&mut peers);
        peers[1].close_sending_side();
        assert_eq!(
            [world.ask("PING\n"), world.ask("CLIENT UNPAUSE\n"), world.ask("EXISTS q behind\n")],
            ["+PONG", "+OK", ":0"]
        );
    });
}

#[test]
fn writes_with_skipped_replies_run_after_a_late_close() {
    without_time(|| {
        let world = &mut World::new(1);
        let mut peers = behind_a_script(world, "CLIENT REPLY SKIP\nRPUSH q line\n".repeat(10));
        peers[1].close_sending_side();
        world.run_until_idle(&mut peers);
        world.holds_workers = false;
        world.run_until_idle(&mut peers);
        assert_eq!(world.ask("LLEN q\n"), ":11");
    });
}

#[test]
fn a_late_close_cancels_the_awaited_write_behind_one_without_a_reply() {
    for silent in ["CLIENT REPLY SKIP\nLPOP q\n", "CLIENT REPLY OFF\nLPOP q\nCLIENT REPLY ON\n"] {
        without_time(|| {
            let world = &mut World::new(1);
            let mut peers = behind_a_script(world, format!("{silent}SET behind 1\n"));
            peers[1].close_sending_side();
            world.run_until_idle(&mut peers);
            world.holds_workers = false;
            world.run_until_idle(&mut peers);
            assert_eq!(world.ask("EXISTS q behind\n"), ":0", "{silent}");
        });
    }
}

#[test]
fn a_waiting_bulk_load_stays_within_the_limits_of_its_buffer() {
    for setting in ["client-query-buffer-limit", "maxmemory-clients"] {
        without_time(|| {
            let world = &mut World::new(1);
            world.ask("CONFIG SET maxmemory-clients 0\n");
            assert_eq!(world.ask(format!("CONFIG SET {setting} 1mb\n")), "+OK");
            let mut peers = behind_a_script(world, array(&["RPUSH", "q", &"v".repeat(1000)]).repeat(2000));
            world.holds_workers = false;
            world.run_until_idle(&mut peers);
            assert!(peers[1].received.ends_with(b":2001\r\n"), "{setting}");
        });
    }
}
