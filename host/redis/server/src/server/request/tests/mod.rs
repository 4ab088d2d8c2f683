//! A seeded model test: fast, slow, stuck and departing clients share a server with a small pool. The test
//! runs the server's tasks, workers and ticks itself, so a seed repeats. The tasks of I/O threads are among
//! them.
//!
//! 1. Every client that keeps reading gets its exact replies, and so the jobs that it has popped.
//! 2. A client that leaves while its pop is held up gets an error, and the job stays in its list.
//! 3. A small request is answered within its tick.
//! 4. The pool stays within its bound, and is empty in the end.

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use nokv_testkit::Rng;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};

use super::cancel::CANCELLED;
use super::stall::Stall;
use super::{Cause, Transfer};
use crate::server::background::syncer::SyncHandle;
use crate::server::clients::client::{Client, ClientRef};
use crate::server::connection::{Connection, Progress, serve_piped, serve_requests};
use crate::server::dispatch::{Scheduler, Work};
use crate::server::net::io::Lane;
use crate::server::remote::Later;
use crate::server::state::Shared;
use crate::testing::Bench;

mod crowds;
mod departures;

const LIMIT: usize = 16 << 20;
const VALUE_BYTES_MAX: usize = 3 << 20;
const SOCKET_BYTES: usize = 64 << 10;
const PAGE_BYTES: usize = 200_000;
const CLIENTS: usize = 40;
const TICKS_MAX: u64 = 3000;

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A server whose tasks and workers run only on demand.
struct World {
    shared: Rc<Shared>,
    spawned: Rc<RefCell<Vec<Later<()>>>>,
    tasks: Vec<(Later<()>, Arc<Woken>)>,
    work: Rc<RefCell<Vec<Work>>>,
    holds_workers: bool,
    lanes: Vec<Lane>,
    rng: Rng,
}

impl World {
    fn new(seed: u64) -> Self {
        Self::on(Bench::new(), seed)
    }

    fn on(bench: Bench, seed: u64) -> Self {
        let mut server = bench.server;
        server.state.config.clients_bytes_max = LIMIT;
        server.state.resize_pool();
        let spawned = Rc::<RefCell<Vec<_>>>::default();
        let work = Rc::<RefCell<Vec<_>>>::default();
        let tasks = spawned.clone();
        let queue = work.clone();
        let shared = Shared::new(server, SyncHandle::needless(), move |task| tasks.borrow_mut().push(task));
        Scheduler::install(&shared, false, move |work| queue.borrow_mut().push(work));
        Self {
            shared,
            spawned,
            tasks: Vec::new(),
            work,
            holds_workers: false,
            lanes: Vec::new(),
            rng: Rng::new(seed),
        }
    }

    fn with_io_threads(mut self, count: usize) -> Self {
        for (lane, end) in Lane::open(&self.shared, count) {
            let tasks = self.spawned.clone();
            self.shared.spawn(end.run(move |task| tasks.borrow_mut().push(task)));
            self.lanes.push(lane);
        }
        self.run_until_idle(&mut []);
        self
    }

    fn below(&mut self, end: usize) -> usize {
        self.rng.below(end as u64) as usize
    }

    fn connect(&self, request: Vec<u8>, expected: Vec<u8>) -> Peer {
        let state = &mut self.shared.server.borrow_mut().state;
        let (stream, far) = tokio::io::duplex(SOCKET_BYTES);
        let mut client = Client::new(
            state.clients.next_client(),
            String::new(),
            String::new(),
            state.clients.common.clone(),
        );
        client.user = state.access.acl.at_start();
        let client = ClientRef::new(client.into());
        state.clients.insert(&client);
        let shared = self.shared.clone();
        let own = client.clone();
        match self.lanes.iter().cycle().nth(client.borrow().id as usize) {
            Some(lane) => self.shared.spawn(serve_piped(shared, own, lane.attach(far))),
            None => self.shared.spawn(async move {
                serve_requests(&shared, &own, far).await;
                shared.server.borrow_mut().forget(&own);
            }),
        }
        Peer { client, stream, request, sent: 0, expected, received: Vec::new(), credit: usize::MAX }
    }

    /// Runs the server and the peers until none can go on. Workers finish in any order.
    fn run_until_idle(&mut self, peers: &mut [Peer]) {
        loop {
            let mut has_moved = peers.iter_mut().map(Peer::step).sum::<usize>() > 0;
            self.tasks
                .extend(self.spawned.take().into_iter().map(|task| (task, Arc::new(Woken(true.into())))));
            self.tasks.retain_mut(|(task, woken)| {
                let is_woken = woken.0.swap(false, Ordering::Relaxed);
                has_moved |= is_woken;
                !is_woken || task.as_mut().poll(&mut Context::from_waker(&woken.clone().into())).is_pending()
            });
            let count = if self.holds_workers { 0 } else { self.work.borrow().len() };
            if count > 0 && self.below(3) == 0 {
                let at = self.below(count);
                let work = self.work.borrow_mut().swap_remove(at);
                work();
            }
            if !has_moved && count == 0 {
                return;
            }
        }
    }

    fn tick(&self, tick: u64) {
        let state = &mut self.shared.server.borrow_mut().state;
        state.watch_requests_at(100 * tick);
        state.resume_tasks();
        state.look_at_clients();
    }

    /// The reply that a new client has before the next tick.
    fn ask(&mut self, request: impl Into<Vec<u8>>) -> String {
        let mut peers = [self.connect(request.into(), Vec::new())];
        self.run_until_idle(&mut peers);
        String::from_utf8_lossy(&peers[0].received).trim_end().to_owned()
    }
}

/// The far end of a connection.
struct Peer {
    client: ClientRef,
    stream: DuplexStream,
    request: Vec<u8>,
    sent: usize,
    expected: Vec<u8>,
    received: Vec<u8>,
    /// The bytes that it may still send or receive in this tick.
    credit: usize,
}

impl Peer {
    /// Returns the bytes that it has moved.
    fn step(&mut self) -> usize {
        let context = &mut Context::from_waker(Waker::noop());
        let before = self.credit;
        let rest = &self.request[self.sent..];
        let next = &rest[..rest.len().min(self.credit)];
        if !next.is_empty()
            && let Poll::Ready(Ok(bytes)) = Pin::new(&mut self.stream).poll_write(context, next)
        {
            self.sent += bytes;
            self.credit -= bytes;
        }
        let mut space = [std::mem::MaybeUninit::uninit(); SOCKET_BYTES];
        let mut buffer = ReadBuf::uninit(&mut space[..self.credit.min(SOCKET_BYTES)]);
        if self.credit > 0 && Pin::new(&mut self.stream).poll_read(context, &mut buffer).is_ready() {
            self.received.extend_from_slice(buffer.filled());
            self.credit -= buffer.filled().len();
        }
        before - self.credit
    }

    fn close_sending_side(&mut self) {
        assert!(Pin::new(&mut self.stream).poll_shutdown(&mut Context::from_waker(Waker::noop())).is_ready());
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Manner {
    /// Moves so many bytes in each tick.
    Steady(usize),
    /// Stops for good when its credit is used up.
    Stuck,
    /// Leaves after its pop was held up for so many more ticks.
    Impatient(u32),
    Gone,
}

fn bulk(value: &str) -> String {
    format!("${}\r\n{value}\r\n", value.len())
}

fn array(words: &[&str]) -> String {
    format!("*{}\r\n{}", words.len(), String::from_iter(words.iter().map(|word| bulk(word))))
}

/// Draws what client `n` does, and stores the job that it pops.
fn draw(world: &mut World, n: usize) -> (Peer, Manner) {
    let key = &n.to_string();
    let kind = world.below(12);
    let value = &format!("{n:04}").repeat((50_000 + world.below(VALUE_BYTES_MAX - 50_000)) / 4);
    let part = &value[..value.len() / 16];
    if kind < 6 {
        assert_eq!(world.ask(array(&["RPUSH", key, value])), ":1");
    }

    let (request, expected) = match kind {
        0 | 1 => (format!("LPOP {key}\n"), bulk(value)),
        2 => (format!("BLPOP {key} 0\n"), array(&[key, value])),
        3 => (array(&["EVAL", "return redis.call('LPOP', KEYS[1])", "1", key]), bulk(value)),
        4 => (format!("MULTI\nLPOP {key}\nEXEC\n"), format!("+OK\r\n+QUEUED\r\n{}", array(&[value]))),
        5 => (
            format!("MULTI\nCLIENT GETNAME\nLPOP {key}\nEXEC\n"),
            format!("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n$-1\r\n{}", bulk(value)),
        ),
        6 => (array(&["SET", key, value]), "+OK\r\n".to_owned()),
        7 => (array(&[&["RPUSH", key][..], &[part; 16]].concat()), ":16\r\n".to_owned()),
        8 => (
            format!("MULTI\n{}EXEC\n", array(&["SET", key, part]).repeat(16)),
            format!("+OK\r\n{}*16\r\n{}", "+QUEUED\r\n".repeat(16), "+OK\r\n".repeat(16)),
        ),
        9 => (array(&["GET", "page"]).repeat(12), bulk(&"p".repeat(PAGE_BYTES)).repeat(12)),
        10 => (array(&["EVAL", "redis.call('PUBLISH', 'news', ARGV[1])", "0", value]), "$-1\r\n".to_owned()),
        _ => ("SUBSCRIBE news\n".to_owned(), String::new()),
    };

    let manner = match world.below(8) {
        _ if kind == 11 => Manner::Stuck,
        0 => Manner::Stuck,
        1 | 2 if kind < 4 => Manner::Impatient(3),
        1 | 2 => Manner::Steady(usize::MAX),
        _ => Manner::Steady(40_000 + world.below(400_000)),
    };
    let credit = 100 + world.below(value.len());
    (Peer { credit, ..world.connect(request.into(), expected.into()) }, manner)
}

/// Lets a peer act at the start of a tick.
fn act(peer: &mut Peer, manner: &mut Manner) {
    let is_held_up = matches!(peer.client.borrow().held_up_by(false), Some(Cause::Memory | Cause::Pause));
    match *manner {
        Manner::Steady(bytes) => peer.credit = bytes,
        Manner::Impatient(0) if is_held_up => {
            peer.close_sending_side();
            peer.expected = format!("-{CANCELLED}\r\n").into();
            *manner = Manner::Gone;
        }
        Manner::Impatient(ticks) => {
            peer.credit = 1 << 20;
            *manner = Manner::Impatient(ticks - u32::from(is_held_up));
        }
        Manner::Stuck | Manner::Gone => {}
    }
}

fn ensure(holds: bool, what: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(what()) }
}

/// Timers can be created in `test`, but never fire.
fn without_time<T>(test: impl FnOnce() -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    let _context = runtime.enter();
    test()
}

fn run(seed: u64, io_threads: usize) -> Result<(), String> {
    let world = &mut World::new(seed).with_io_threads(io_threads);
    let idle_tasks = world.tasks.len();
    assert_eq!(world.ask(array(&["SET", "page", &"p".repeat(PAGE_BYTES)])), "+OK");
    let (mut peers, mut manners): (Vec<_>, Vec<_>) = (0..CLIENTS).map(|n| draw(world, n)).unzip();
    let pool = world.shared.server.borrow().state.pool.clone();
    let pause_at = world.rng.below(20);

    for tick in 0.. {
        peers.iter_mut().zip(&mut manners).for_each(|(peer, manner)| act(peer, manner));
        let (request, reply) = match tick.cmp(&pause_at) {
            std::cmp::Ordering::Equal => ("CLIENT PAUSE 3600000 WRITE\n", "+OK"),
            _ if tick == pause_at + 6 => ("CLIENT UNPAUSE\n", "+OK"),
            _ => ("MULTI\nUNWATCH\nEXISTS missing\nEXEC\n", "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n:0"),
        };
        ensure(world.ask(request) == reply, || format!("{request:?} has to wait at tick {tick}"))?;
        world.run_until_idle(&mut peers);
        world.tick(tick);

        let bytes = pool.bytes();
        // Beyond its half of the limit, it has two overdrafts, and the arguments in flight count twice.
        ensure(bytes <= LIMIT + 2 * VALUE_BYTES_MAX, || format!("the pool has {bytes} bytes"))?;
        let mut is_over = tick >= pause_at + 6;
        for (n, (peer, manner)) in
            peers.iter().zip(&manners).enumerate().filter(|(_, (_, of))| **of != Manner::Stuck)
        {
            let is_served = peer.received.len() >= peer.expected.len();
            let is_open = peer.client.borrow().close.is_none() || *manner == Manner::Gone;
            let is_right =
                if is_served { peer.received == peer.expected } else { is_open && tick < TICKS_MAX };
            ensure(is_right, || {
                let start = peer.received[..peer.received.len().min(80)].escape_ascii();
                format!("client {n} ({manner:?}) has {} bytes at tick {tick}: {start}", peer.received.len())
            })?;
            is_over &= is_served;
        }
        if is_over {
            break;
        }
    }

    drop(peers);
    for n in (0..CLIENTS).filter(|n| manners[*n] == Manner::Gone) {
        ensure(world.ask(format!("LLEN {n}\n")) == ":1", || {
            format!("client {n} has left, and its job is gone")
        })?;
    }
    world.run_until_idle(&mut []);
    let left = (pool.bytes(), pool.overdrawn(), world.tasks.len());
    ensure(left == (0, [None; 2], idle_tasks), || {
        format!("the bytes, overdrafts and tasks in the end are {left:?}")
    })
}

/// `NOKV_DEPARTURES` sets the number of seeds.
fn seeds(default: u64) -> std::ops::RangeInclusive<u64> {
    1..=std::env::var("NOKV_DEPARTURES").map_or(default, |seeds| seeds.parse().expect("a number"))
}

#[test]
fn clients_that_keep_reading_are_served_beside_slow_stuck_and_departing_ones() {
    for (seed, io_threads) in seeds(nokv_testkit::sampled(1, 4)).flat_map(|seed| [(seed, 0), (seed, 4)]) {
        assert_eq!(without_time(|| run(seed, io_threads)), Ok(()), "seed {seed}, {io_threads} I/O threads");
    }
}

#[cfg(feature = "planted")]
#[test]
fn the_model_fails_without_cancellation_and_without_room_for_replies() {
    use crate::planted::{Bug, plant};
    for bug in [Bug::RequestsOutliveClients, Bug::RepliesNeedNoRoom] {
        plant(Some(bug));
        assert!((1..=4).any(|seed| without_time(|| run(seed, 0)).is_err()), "{bug:?}");
    }
    plant(None);
}

#[test]
fn a_close_during_a_pause_cancels_from_the_second_tick_on() {
    for (ticks, reply, cancelled) in [(1, ":1\r\n:2\r\n", 0), (2, &format!("-{CANCELLED}\r\n")[..], 1)] {
        without_time(|| {
            let world = &mut World::new(1);
            world.ask("CLIENT PAUSE 3600000 WRITE\n");
            let mut peers = [world.connect("INCR n\nINCR n\n".into(), Vec::new())];
            peers[0].step();
            assert!(world.ask("INFO clients\n").contains("waiting_clients_pause:1\r"));
            for tick in 0..ticks {
                world.tick(tick);
                world.run_until_idle(&mut peers);
            }
            peers[0].close_sending_side();
            world.run_until_idle(&mut peers);
            world.ask("CLIENT UNPAUSE\n");
            world.run_until_idle(&mut peers);
            assert_eq!(String::from_utf8_lossy(&peers[0].received), reply);
            let info = world.ask("INFO stats\n");
            assert!(info.contains(&format!("cancelled_requests:{cancelled}\r")), "{info}");
            assert!(info.contains(&format!("total_wait_ms_pause:{}\r", 100 * (ticks - 1))), "{info}");
        });
    }
}

#[test]
fn a_slow_upload_above_the_pool_delays_no_other_upload_and_is_not_idle() {
    without_time(|| {
        let world = &mut World::new(1);
        let set = |bytes| array(&["SET", "key", &"v".repeat(bytes)]);
        let mut peers = [world.connect(set(10 << 20).into(), Vec::new())];
        for tick in 0..10 {
            let start = std::time::Instant::now();
            let active = |peer: &Peer| peer.client.borrow().link.active;
            peers[0].credit = 1 << 20;
            world.run_until_idle(&mut peers);
            world.tick(tick);
            assert!(active(&peers[0]) >= start);
            assert_eq!(world.ask(set(PAGE_BYTES)), "+OK");
        }
    });
}

#[test]
fn a_pop_above_half_of_the_limit_is_delivered_with_the_reply_behind_it() {
    without_time(|| {
        let world = &mut World::new(1);
        let job = "j".repeat(9 << 20);
        assert_eq!(world.ask(array(&["RPUSH", "jobs", &job])), ":1");
        assert!(world.ask("MULTI\nLPOP jobs\nUNWATCH\nEXEC\n").ends_with(&format!("{job}\r\n+OK")));
    });
}

#[test]
fn a_woken_pop_that_waits_for_memory_lets_others_push_and_can_be_unblocked() {
    without_time(|| {
        let world = &mut World::new(1);
        let job = "j".repeat(5 << 20);
        world.ask(array(&["SET", "file", &job]));
        let mut peers = Vec::from(
            ["GET file\n", "BRPOP q 0\n", "BRPOP q 0\n"].map(|line| world.connect(line.into(), Vec::new())),
        );
        peers[0].credit = 100;
        world.run_until_idle(&mut peers);
        assert_eq!(world.ask(array(&["LPUSH", "q", &job])), ":1");
        assert_eq!(peers[1].client.borrow().held_up_by(false), Some(Cause::Memory));

        peers.push(world.connect("LPUSH q small\n".into(), Vec::new()));
        let id = peers[1].client.borrow().id;
        assert_eq!(world.ask(format!("CLIENT UNBLOCK {id}\n")), ":1");
        for tick in 0..3 {
            world.tick(tick);
            world.run_until_idle(&mut peers);
        }
        assert_eq!((&peers[1].received[..], &peers[3].received[..]), (&b"*-1\r\n"[..], &b":2\r\n"[..]));

        peers[0].credit = usize::MAX;
        world.run_until_idle(&mut peers);
        assert!(peers[2].received == array(&["q", &job]).as_bytes());
    });
}

#[test]
fn the_rest_of_a_bulk_load_outlasts_a_pause_of_three_seconds() {
    without_time(|| {
        let world = &mut World::new(1);
        world.ask("CLIENT PAUSE 3600000 WRITE\n");
        let mut peers = [world.connect(format!("PING\n{}", "INCR n\n".repeat(5000)).into(), Vec::new())];
        world.run_until_idle(&mut peers);
        peers[0].close_sending_side();
        for tick in 0..30 {
            world.run_until_idle(&mut peers);
            world.tick(tick);
        }
        world.ask("CLIENT UNPAUSE\n");
        world.run_until_idle(&mut peers);
        assert!(peers[0].received.ends_with(b":5000\r\n"));
    });
}

#[test]
fn a_reader_without_progress_for_ten_seconds_keeps_a_pop_and_loses_a_read_that_others_wait_for() {
    let script = r#"EVAL "return redis.call('LPOP', KEYS[1])" 1 jobs"#;
    let pops = ["LPOP jobs", "BLPOP jobs 0", "MULTI\nCLIENT GETNAME\nLPOP jobs\nEXEC", script];
    for request in pops.into_iter().chain(["GET file"]) {
        without_time(|| {
            let world = &mut World::new(1);
            let job = "j".repeat(5 << 20);
            world.ask(array(&["SET", "file", &job]));
            world.ask(array(&["RPUSH", "jobs", &job]));
            let mut peers =
                vec![Peer { credit: 200, ..world.connect(format!("{request}\n").into(), Vec::new()) }];
            world.run_until_idle(&mut peers);
            peers.push(world.connect("GET file\n".into(), Vec::new()));
            for tick in 0..100 {
                world.run_until_idle(&mut peers);
                world.tick(tick);
            }
            peers[0].credit = usize::MAX;
            world.run_until_idle(&mut peers);
            let is_served = |n: usize| peers[n].received.ends_with(bulk(&job).as_bytes());
            assert_eq!((is_served(0), is_served(1)), (pops.contains(&request), true), "{request}");
        });
    }
}

#[test]
fn after_a_stall_the_write_of_a_closed_connection_runs_before_that_of_an_open_one() {
    without_time(|| {
        let world = &mut World::new(1);
        let now = std::time::Instant::now();
        let peers = [(); 2].map(|()| world.connect(Vec::new(), Vec::new()));
        peers[1].client.borrow_mut().note_end_of_input();
        let mut links = peers.each_ref().map(|peer| Connection::new(&world.shared, &peer.client));
        links[0].input = "SET k new\n".into();
        links[1].input = "SET k old\n".into();
        for (end, has_more) in
            [(now + std::time::Duration::from_secs(3600), [true, false]), (now, [false; 2])]
        {
            world.shared.server.borrow_mut().state.watch.stall = Stall::Draining(end);
            assert_eq!(links.each_mut().map(|link| link.take_requests() == Progress::More), has_more);
        }
        drop(links);
        assert_eq!(world.ask("GET k\n"), "$3\r\nnew");
    });
}

#[test]
fn the_last_replies_on_an_io_thread_reach_a_slow_reader_unless_it_is_killed() {
    for is_killed in [false, true] {
        without_time(|| {
            let world = &mut World::new(1).with_io_threads(1);
            let value = "v".repeat(25_000);
            world.ask(array(&["SET", "k", &value]));
            let mut peers = [world.connect(Vec::new(), Vec::new())];
            // The third reply counts as sent, but does not fit the socket.
            for _ in 0..3 {
                peers[0].request.extend(array(&["GET", "k"]).bytes());
                peers[0].credit = peers[0].request.len() - peers[0].sent;
                world.run_until_idle(&mut peers);
            }

            peers[0].close_sending_side();
            world.run_until_idle(&mut peers);
            if is_killed {
                let id = peers[0].client.borrow().id;
                assert_eq!(world.ask(format!("CLIENT KILL ID {id}\n")), ":1");
            }

            peers[0].credit = usize::MAX;
            world.run_until_idle(&mut peers);
            assert_eq!(
                peers[0].received.len(),
                if is_killed { SOCKET_BYTES } else { 3 * bulk(&value).len() }
            );
        });
    }
}

#[cfg(unix)]
#[tokio::test]
async fn a_push_that_overtakes_the_close_of_a_waiter_on_an_io_thread_keeps_its_element() {
    let mut bench = Bench::new();
    let (near, far) = tokio::net::UnixStream::pair().expect("a socket pair");
    let waiter = bench.connect();
    waiter.borrow_mut().request =
        super::RequestState { socket: Some(near.into()), is_piped: true, ..Default::default() };
    bench.run_as(&waiter, "BLPOP jobs 0");
    socket2::SockRef::from(&far).shutdown(std::net::Shutdown::Both).expect("a shutdown");
    assert_eq!([bench.run("RPUSH jobs job"), bench.run("LLEN jobs")], [":1", ":1"]);
}

#[test]
fn the_head_start_after_a_stall_waits_for_input_that_an_io_thread_holds() {
    let mut bench = Bench::new();
    let end = std::time::Instant::now();
    bench.client.borrow_mut().note_end_of_input();
    bench.client.borrow_mut().request.is_piped = true;
    bench.server.state.watch.stall = Stall::Draining(end);
    for is_reading in [true, false] {
        bench.client.borrow_mut().request.transfer =
            if is_reading { Transfer::Reading } else { Transfer::Idle };
        assert_eq!(bench.server.state.is_draining(end), is_reading);
    }
}
