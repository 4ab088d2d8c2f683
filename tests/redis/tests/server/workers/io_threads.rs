//! A server with four I/O threads, through real sockets.

use std::io::Write;

use nokv_db::Options;
use nokv_testkit::resp::Client;
use nokv_testkit::{ColdFs, Rng};
use nokv_vfs_mem::MemFs;

use super::differential::{random_command, statistics};
use super::harness::Server;

const THREADS: &str = "io-threads 5";

/// Sends commands together, in the form of client libraries: inline requests are not prepared.
fn ask_all(client: &mut Client, commands: &[String]) -> Vec<String> {
    let mut text = String::new();
    for command in commands {
        text += &format!("*{}\r\n", command.split(' ').count());
        text.extend(command.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len())));
    }
    client.stream().write_all(text.as_bytes()).expect("a write");
    commands.iter().map(|_| client.reply()).collect()
}

fn prepared_reads(server: &Server) -> u64 {
    let info = server.ask("INFO stats");
    info.lines().find_map(|line| line.strip_prefix("prepared_reads_used:")?.parse().ok()).expect("a count")
}

#[test]
fn io_threads_give_the_same_replies_and_data_on_cold_keys() {
    let fs = ColdFs::new(MemFs::new());
    let options = Options { block_cache_bytes: 0, background_threads: false, ..Options::new("db") };
    let servers = [Server::start_on(fs.clone(), THREADS, options), Server::start("")];
    let ([cold, warm], mut rng) = (&servers, Rng::new(1));
    let replica = cold.replica();
    let mut clients = [(); 4].map(|()| servers.each_ref().map(Server::client));
    for step in 0..400 {
        let commands = Vec::from_iter((0..=rng.index(5)).map(|_| random_command(&mut rng, step)));
        fs.waits_of(|| {
            let [got, expected] = clients[step % 4].each_mut().map(|client| ask_all(client, &commands));
            assert_eq!(got, expected, "step {step}: {commands:?}");
        });
        if step % 20 == 0 {
            cold.db.compact().expect("a compaction");
        }
    }
    assert!(prepared_reads(cold) > 0);
    assert_eq!((statistics(cold), cold.contents()), (statistics(warm), warm.contents()));
    cold.assert_equals_replica(&replica);
}

#[test]
fn concurrent_readers_see_whole_writes_and_their_own() {
    let server = Server::start(THREADS);
    let work = |mut client: Client, n: usize| {
        for step in 0..200 {
            // Large enough to be compressed ahead, and to have a row for each field.
            let value = format!("{n}-{step}.").repeat(1200);
            ask_all(
                &mut client,
                &[format!("MSET a {value} b {value} own{n} {value}"), format!("HSET h a {value} b {value}")],
            );
            let replies = ask_all(
                &mut client,
                &["MGET a b".into(), "HVALS h".into(), format!("GET own{n}"), "INCR count".into()],
            );
            assert!(replies[..2].iter().all(|reply| reply.split_once(' ').is_some_and(|(a, b)| a == b)));
            assert!(replies[2] == value);
        }
    };
    std::thread::scope(|scope| {
        for (n, client) in (0..4).map(|n| (n, server.client())) {
            scope.spawn(move || work(client, n));
        }
    });
    assert_eq!(server.ask("GET count"), "800");
}

#[test]
fn each_get_of_an_unchanged_key_runs_on_an_io_thread() {
    let server = Server::start(THREADS);
    let mut client = server.client();
    assert_eq!(client.ask("SET k v"), "OK");
    (0..20).for_each(|_| assert_eq!(ask_all(&mut client, &["GET k".into()]), ["v"]));
    assert_eq!(prepared_reads(&server), 20);
}
