//! Thousands of clients send together, with sizes and pipeline lengths around the limits of the request path.
//! All read their replies, so none may be disconnected.

use super::*;

const SIZES: [usize; 6] = [256, 1 << 10, 8 << 10, 16 << 10, 40 << 10, 64 << 10];
const RARE_SIZES: [usize; 2] = [256 << 10, 1 << 20];
const LENGTHS: [usize; 4] = [2, 32, 128, 256];

fn draw(world: &mut World, key: &str) -> (String, String) {
    let limit =
        if world.below(200) == 0 { RARE_SIZES[world.below(2)] } else { SIZES[world.below(SIZES.len())] };
    let value = &"v".repeat(limit - 48 + world.below(64));
    let kind = world.below(20);
    let length = LENGTHS[world.below(LENGTHS.len())] - 1 + world.below(3);
    if kind < 12 {
        assert_eq!(world.ask(array(&["RPUSH", key, value])), ":1");
    }
    let counts = array(&["INCR", key]).repeat(length);
    let numbers = || String::from_iter((1..=length).map(|n| format!(":{n}\r\n")));
    match kind {
        0..8 => (array(&["BLPOP", key, "0"]), array(&[key, value])),
        8..10 => (array(&["LPOP", key]).repeat(2), bulk(value) + "$-1\r\n"),
        10..12 => (format!("MULTI\nLPOP {key}\nEXEC\n"), format!("+OK\r\n+QUEUED\r\n{}", array(&[value]))),
        12..16 => (array(&["SET", key, value]) + &array(&["GET", key]), format!("+OK\r\n{}", bulk(value))),
        16 => (counts, numbers()),
        17 => (
            format!("MULTI\n{counts}EXEC\n"),
            format!("+OK\r\n{}*{length}\r\n{}", "+QUEUED\r\n".repeat(length), numbers()),
        ),
        _ => (array(&["GET", key]), "$-1\r\n".to_owned()),
    }
}

fn run(seed: u64) {
    let world = &mut World::new(seed).with_io_threads(4 * (seed % 2) as usize);
    let clients = nokv_testkit::sampled(150, 1500);
    let drawn = Vec::from_iter((0..clients + world.below(clients)).map(|n| draw(world, &n.to_string())));
    world.ask("CLIENT PAUSE 3600000 WRITE\n");
    let mut peers =
        Vec::from_iter(drawn.into_iter().map(|(request, reply)| world.connect(request.into(), reply.into())));
    world.run_until_idle(&mut peers);
    assert_eq!(world.ask("CLIENT UNPAUSE\n"), "+OK", "seed {seed}");
    let mut served = Vec::new();
    for tick in 0..TICKS_MAX {
        peers.iter_mut().for_each(|peer| peer.credit = 50_000);
        world.run_until_idle(&mut peers);
        world.tick(tick);
        served.extend(peers.extract_if(.., |peer| peer.received == peer.expected));
        let state = &world.shared.server.borrow().state;
        assert_eq!(state.diagnostics.counters.totals.evicted_clients, 0, "seed {seed}");
        assert!(state.clients.bytes <= LIMIT, "seed {seed}: clients hold {} bytes", state.clients.bytes);
        if peers.is_empty() {
            return;
        }
    }
    panic!("seed {seed}: {} clients are served, and {} are not", served.len(), peers.len());
}

#[test]
fn thousands_of_clients_get_their_replies_within_the_limit() {
    seeds(nokv_testkit::sampled(1, 2)).for_each(|seed| without_time(|| run(seed)));
}

#[test]
fn connections_are_refused_until_empty_buffers_are_freed() {
    without_time(|| {
        let world = &mut World::new(1);
        let is_admitted = |world: &World| world.shared.server.borrow_mut().state.admit_connection().is_ok();
        let mut peers = Vec::from_iter((0..6000).map(|_| world.connect(Vec::new(), Vec::new())));
        world.run_until_idle(&mut peers);
        assert!(is_admitted(world));
        peers.iter_mut().for_each(|peer| peer.request = "PING\n".into());
        world.run_until_idle(&mut peers);
        assert!(!is_admitted(world) && peers.iter().all(|peer| peer.received == b"+PONG\r\n"));
        world.tick(0);
        assert!(is_admitted(world));
    });
}
