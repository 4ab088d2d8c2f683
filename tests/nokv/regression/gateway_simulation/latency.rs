//! The round trips inside the cluster that one client waits for, on a region that is being written.

use super::lab::Lab;

/// The transit time of a message. It dwarfs the simulated syncs, so that a duration gives a count.
const HOP_MS: u64 = 20;

/// For each list of requests: the round trips between stores, which a gateway in the leader's node waits for,
/// and those of a gateway elsewhere. The control region is led by store 1.
fn round_trips<const N: usize>(leader: u64, cases: [&[&[&str]]; N]) -> [(u64, u64); N] {
    let mut lab = Lab::new();
    let (gateway, redis) = lab.gateway();
    lab.clients.run(5_000);
    lab.clients.world.delay_messages(HOP_MS);
    cases.map(|requests| {
        // Periodic work only adds time.
        let run = |_| {
            lab.place_leaders(leader);
            for command in ["UNWATCH", "HSET h f 1", "SET k 1"] {
                lab.ask(&redis, command).expect("a reply");
            }
            requests.iter().fold((0, 0), |(inside, all), commands| {
                gateway.start_trace();
                let (answers, ms) = lab.pipeline(&redis, commands);
                assert!(answers.iter().all(Result::is_ok), "{answers:?}");
                // The response to a gateway arrives at once.
                let own = gateway.trace().rounds;
                let between = (ms - own * HOP_MS) / (2 * HOP_MS);
                (inside + between, all + between + own)
            })
        };
        (0..5).map(run).min_by_key(|(_, all)| *all).expect("five runs")
    })
}

const CASES: [&[&[&str]]; 4] = [
    &[&["GET k"]],
    &[&["WATCH k"]],
    &[&["SET k 2"]],
    &[&["WATCH k"], &["GET k"], &["HGET h f"], &["MULTI", "SET k 2", "EXEC"]],
];

#[test]
fn a_leader_colocated_with_the_tso_reads_in_one_round_trip_and_writes_in_two() {
    assert_eq!(round_trips(1, CASES), [(1, 2), (1, 2), (2, 3), (5, 9)]);
}

#[test]
fn a_leader_apart_from_the_tso_needs_two_requests_unless_it_can_fetch_the_timestamp() {
    assert_eq!(round_trips(2, CASES), [(2, 4), (1, 2), (2, 4), (7, 14)]);
}

#[test]
fn a_pipeline_of_a_thousand_commands_takes_at_most_two_batches() {
    let mut lab = Lab::new();
    let (gateway, redis) = lab.gateway();
    for command in ["SET key:# a-value-of-twenty-bytes", "GET key:#", "DEL key:#"] {
        let commands = Vec::from_iter((0..1000).map(|n| command.replace('#', &n.to_string())));
        gateway.start_trace();
        assert!(lab.pipeline(&redis, &commands).0.iter().all(Result::is_ok));
        let requests = gateway.trace().requests;
        assert!(requests["Run"] <= 2, "{command}: {requests:?}");
    }
}
