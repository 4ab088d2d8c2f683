//! Many clients whose requests or replies together exceed `maxmemory-clients` several times.

use super::harness::Server;

const CLIENTS: usize = 40;
const VALUE_BYTES: usize = 1 << 20;

/// Runs `work` for each client on a thread of its own, and checks that none was evicted.
fn burst(server: &Server, work: impl Fn(usize, &mut nokv_testkit::resp::Client) + Sync) {
    let (mut clients, work) = (Vec::from_iter((0..CLIENTS).map(|_| server.client())), &work);
    std::thread::scope(|scope| {
        clients.iter_mut().enumerate().for_each(|(n, client)| drop(scope.spawn(move || work(n, client))));
    });
    assert!(server.ask("INFO stats").contains("evicted_clients:0"));
}

#[test]
fn a_burst_of_large_requests_and_one_of_large_replies_are_served_without_evictions() {
    ["", "io-threads 5"].into_iter().for_each(large_requests_and_replies);
}

fn large_requests_and_replies(settings: &str) {
    let (server, value) =
        (Server::start(&format!("maxmemory-clients 16mb\n{settings}")), "v".repeat(VALUE_BYTES / 4));
    burst(&server, |n, client| {
        let mut args = vec![b"MSET".to_vec()];
        args.extend((0..4).flat_map(|part| [format!("{n}:{part}").into_bytes(), value.clone().into_bytes()]));
        client.push(&args);
        client.flush().expect("a write");
        assert_eq!(client.reply(), "OK");
    });
    burst(&server, |n, client| {
        let replies = client.pipeline(&[0, 1, 2, 3].map(|part| format!("GET {n}:{part}")).join("\r\n"));
        assert!(replies.len() == 4 && replies.iter().all(|reply| *reply == value));
    });
}
