//! Mutation testing: every planted bug of the Redis server must be detected, and the same run must pass
//! without it.

use nokv_redis::planted::{ALL, Bug, plant};
use nokv_sim::simulation::Plan;

use super::commands::Kind;
use super::{Verdict, scenarios, workload};

/// Simulation runs that a bug may live through.
const RUNS: u64 = 20;

/// Runs the test that is there for a bug.
fn test(bug: Bug, seed: u64) -> Verdict {
    let kind = match bug {
        Bug::DeclinedWritesAreKept | Bug::DeclinedUnitsRunLast => return scenarios::declined_script(),
        Bug::UnknownOutcomesAreRetried => return scenarios::lost_responses(),
        Bug::OvertakingWritesAreIgnored => return scenarios::overtaking_push(),
        Bug::LeadersIgnoreSharedVersion => return scenarios::late_news_of_a_swap("EXISTS a"),
        Bug::SnapshotsIgnoreSharedVersion => return scenarios::late_news_of_a_swap("EXISTS a d"),
        Bug::ReportsAreMisdelivered => return scenarios::shared_request(),
        Bug::SnapshotsAreStale => return scenarios::read_after_write(),
        Bug::GroupsIgnoreWatches => return super::groups::watches(),
        Bug::RequestsOutliveClients | Bug::PausesGoUnnoticed => return super::departures::run(seed, 0),
        Bug::RepliesNeedNoRoom => return super::departures::burst_of_pops(1_200_000),
        Bug::GroupsIgnoreConflicts => Kind::Crowds,
        Bug::WatchesOvertakeInvalidations => Kind::Caches,
        Bug::FlushesMissNewKeys => Kind::Flushes,
        Bug::WatchIsIgnored => Kind::Watches,
        Bug::ReadsAreNotValidated => Kind::Lists,
        Bug::ScansAreNotValidated => Kind::Counts,
        Bug::CommitsIgnoreExpiries => Kind::Leases,
        Bug::ExpiriesOvertakeCommits => unreachable!("a gateway has no commit lock"),
    };
    let report = workload::run(&Plan { seed, operations: 100, parts: Vec::new() }, &[kind]);
    report.map(drop).map_err(|failure| (failure.symptom, failure.details))
}

#[test]
#[ignore = "slow: .ci/full planted"]
fn every_planted_bug_is_found() {
    let escapes = |bug: &&Bug| {
        plant(Some(**bug));
        let found = (1..=RUNS).find_map(|seed| Some((seed, test(**bug, seed).err()?)));
        plant(None);
        let Some((seed, (symptom, details))) = found else { return true };
        println!(
            "{:<29} seed {seed:<2} {symptom}: {:.80}",
            format!("{bug:?}"),
            details.lines().next().unwrap_or("")
        );
        assert_eq!(test(**bug, seed), Ok(()), "without {bug:?}");
        false
    };
    // `tests/redis/tests/server/workers/leases.rs` finds the bug of the standalone server.
    let of_gateways = ALL.iter().filter(|bug| **bug != Bug::ExpiriesOvertakeCommits);
    let escaped: Vec<_> = of_gateways.filter(escapes).collect();
    assert!(escaped.is_empty(), "not found: {escaped:?}");
}
