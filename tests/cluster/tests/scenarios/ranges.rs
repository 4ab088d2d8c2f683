//! Scenarios for range validation and range leases. The range lies in the right region.

use nokv_client::{Cluster, ClusterError, Net, Span, Txn, delete, unix_ms};
use nokv_proto::attached;
use nokv_proto::v1;

use super::regions::RIGHT;
use super::tap::{Tap, count, has_ended, key, left_and_right, same};
use super::*;

fn range() -> Span {
    Span { start: key("r"), end: key("s"), ..Span::default() }
}

/// Begins a transaction that depends on `span` and writes the key "a" of the left region.
async fn checking(cluster: Cluster<Tap>, span: Span) -> nokv_client::Result<Txn<Tap>> {
    let mut txn = cluster.begin().await?;
    txn.check_range(span);
    txn.put(key("a"), "1".into());
    Ok(txn)
}

fn is_conflict(result: nokv_client::Result<u64>) -> Result<bool, String> {
    match result {
        Ok(_) => Ok(false),
        Err(ClusterError::Conflict { .. }) => Ok(true),
        Err(error) => Err(error.to_string()),
    }
}

pub fn a_range_check_sees_the_changes_that_count() -> Outcome {
    let row = Bytes::from(attached::key(&key("r1"), attached::ELEMENT, b"x"));
    let spans = [range(), Span { keys_only: true, ..range() }, Span { with_attached: true, ..range() }];
    let changes = [
        (put(key("r2"), "new"), [true, true, true]),
        (delete(key("r1")), [true, true, true]),
        (put(key("r1"), "other"), [true, false, true]),
        (Mutation { meta: 3, ..put(key("r1"), "") }, [true, true, true]),
        (Mutation { expires_at: 1 << 45, ..put(key("r1"), "") }, [true, true, true]),
        (put(row, ""), [false, false, true]),
        (put(key("s"), ""), [false, false, false]),
    ];
    let mut lab = Lab::with(left_and_right());
    let cluster = lab.tapped();
    for (change, conflicts) in &changes {
        for (span, wanted) in spans.iter().zip(conflicts) {
            lab.must(&cluster, async |c| c.write(vec![put(key("r1"), ""), delete(key("r2"))]).await)?;
            let mut txn = lab.must(&cluster, |c| checking(c, span.clone()))?;
            // The transaction's own write into the range is no conflict.
            txn.put(key("r9"), "own".into());
            let writes = vec![change.clone()];
            lab.must(&cluster, async move |c| c.write(writes).await)?;
            same(&format!("{change:?} in {span:?}"), is_conflict(lab.done(txn.commit()))?, *wanted)?;
        }
    }
    Ok(())
}

/// A page of one pair is read from "r1" and "r3", and then another client writes.
pub fn a_serializable_transaction_checks_the_pages_that_it_read() -> Outcome {
    let reversed = Span { reverse: true, ..range() };
    let cases = [
        (range(), "r0", true),
        (range(), "r4", false),
        (reversed.clone(), "r0", false),
        (reversed, "r4", true),
    ];
    let mut lab = Lab::with(left_and_right());
    let cluster = lab.tapped();
    for (span, written, wanted) in cases.clone() {
        let rows = vec![delete(key("r0")), put(key("r1"), ""), put(key("r3"), ""), delete(key("r4"))];
        lab.must(&cluster, async |c| c.write(rows).await)?;
        let mut txn = lab.must(&cluster, async move |c| {
            let mut txn = c.begin_serializable().await?;
            txn.scan(&span, 1).await?;
            txn.scan(&Span { start: key("s"), end: key("r"), ..span }, 0).await.map(|_| txn)
        })?;
        txn.put(key("a"), "1".into());
        lab.must(&cluster, async move |c| c.write(vec![put(key(written), "")]).await)?;
        same(written, is_conflict(lab.done(txn.commit()))?, wanted)?;
    }
    Ok(())
}

/// A key exists only at the timestamp at which the caller read the range, which is above the transaction's
/// start.
pub fn a_range_is_compared_with_the_snapshot_that_was_read() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let cluster = lab.tapped();
    let mut txn = cluster.txn_at(lab.times(2), cluster.net().now_ms());
    lab.must(&cluster, async |c| c.write(vec![put(key("r1"), "")]).await)?;
    txn.check_range_at(range(), lab.times(1));
    lab.must(&cluster, async |c| c.write(vec![delete(key("r1"))]).await)?;
    txn.put(key("a"), "1".into());
    same("a conflict", is_conflict(lab.done(txn.commit()))?, true)
}

/// The leader does not check the deadline of a commit at an exact timestamp.
pub fn a_validated_commit_keeps_its_deadline() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let cluster = lab.tapped();
    let mut txn = lab.must(&cluster, |c| checking(c, range()))?;
    txn.commit_before(unix_ms(txn.start()) + 50);
    lab.0.run(100);
    same("the commit", lab.done(txn.commit()), Err(ClusterError::RolledBack))
}

/// After the validation a key appears in the range, and then a reader pushes the transaction above it.
pub fn a_pushed_transaction_validates_again() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let (cluster, other) = (lab.tapped(), lab.tapped());
    let txn = lab.must(&cluster, |c| checking(c, range()))?;
    cluster.net().hold(|command| matches!(command, Command::Commit(_)));
    let commit = lab.start(txn.commit());
    lab.until_held(&cluster)?;
    lab.must(&other, async |c| c.write(vec![put(key("r1"), "")]).await)?;
    lab.must(&other, async |c| c.get(key("a")).await)?;
    cluster.net().release();
    same("a conflict", is_conflict(lab.join(&commit)?)?, true)?;
    Ok(())
}

/// A write that started early reaches the range after the validation.
pub fn nothing_commits_in_a_range_below_its_validation() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let cluster = lab.tapped();
    let (start, txn) = (lab.times(2), lab.must(&cluster, |c| checking(c, range()))?);
    let commit = lab.done(txn.commit()).map_err(|error| error.to_string())?;
    let write = Command::Write(Write { start, mutations: vec![put(key("r1"), "")], blind: true });
    let leader = lab.leader(RIGHT);
    match lab.ask(leader, RIGHT, write) {
        Some(Answer::Written(written)) if written.commit > commit => Ok(()),
        other => Err(format!("after a validation at {commit}, a write was answered {other:?}")),
    }
}

/// Each of two transactions writes into the range that the other one checks.
pub fn the_older_of_two_validating_transactions_wins() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let clusters = [lab.tapped(), lab.tapped()];
    let (starts, mut commits) = ([lab.times(2), lab.times(2)], Vec::new());
    for ((cluster, start), name) in clusters.iter().zip(starts).zip(["r1", "r2"]) {
        let mut txn = cluster.txn_at(start, cluster.net().now_ms());
        txn.check_range(range());
        txn.put(key(name), "".into());
        cluster.net().hold(|command| matches!(command, Command::Scan(_)));
        commits.push(lab.start(txn.commit()));
        lab.until_held(cluster)?;
    }
    clusters.iter().for_each(|cluster| cluster.net().release());
    same("the older one conflicts", is_conflict(lab.join(&commits[0])?)?, false)?;
    same("the younger one conflicts", is_conflict(lab.join(&commits[1])?)?, true)
}

pub fn readers_do_not_starve_a_validating_transaction() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let (cluster, other) = (lab.tapped(), lab.tapped());
    for _ in 0..20 {
        let other = other.clone();
        lab.0.spawn(async move {
            while let Ok(at) = other.timestamps(1).await
                && other.get_many_at(at, &[key("a")]).await.is_ok()
            {}
        });
        lab.0.run(1);
    }
    let txn = lab.must(&cluster, |c| checking(c, range()))?;
    same("a conflict", is_conflict(lab.done(txn.commit()))?, false)?;
    let sent = cluster.net().take_sent();
    same("commit attempts", count(&sent, |command| matches!(command, Command::Commit(_))), 2)
}

/// Plain writes and coprocessor writes keep the range busy.
pub fn a_lease_lets_a_transaction_commit_on_a_busy_range() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let (cluster, writer, runner) = (lab.tapped(), lab.tapped(), lab.tapped());
    let writes = lab.start(async move { while writer.write(vec![put(key("r1"), "")]).await.is_ok() {} });
    let runs = lab
        .start(async move { while runner.run_coprocessor(key("r2"), key("r2"), true, 0).await.is_ok() {} });
    lab.0.run(100);
    let txn = lab.must(&cluster, |c| checking(c, range()))?;
    same("a conflict without a lease", is_conflict(lab.done(txn.commit()))?, true)?;
    let id = lab.times(1);
    lab.must(&cluster, async move |c| c.lease_ranges(&[range()], id, 500).await)?;
    // Writes that are older than the lease still pass.
    lab.0.run(30);
    let mut txn = lab.must(&cluster, |c| checking(c, range()))?;
    txn.use_lease(id);
    txn.put(key("r3"), "own".into());
    cluster.net().take_sent();
    same("a conflict with a lease", is_conflict(lab.done(txn.commit()))?, false)?;
    let sent = cluster.net().take_sent();
    same("prewrites", count(&sent, |command| matches!(command, Command::Prewrite(_))), 2)?;
    same("a writer has failed", has_ended(&writes) || has_ended(&runs), false)
}

pub fn a_lease_delays_only_younger_work_in_its_ranges() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let cluster = lab.tapped();
    let both = Span { start: key("c"), ..range() };
    let (older, id, younger) = (lab.times(1), lab.times(1), lab.times(1));
    let lease = |id| {
        let (cluster, span) = (cluster.clone(), both.clone());
        async move { cluster.lease_ranges(&[span], id, u64::MAX).await }
    };
    let write = |name| {
        let cluster = cluster.clone();
        async move { cluster.write(vec![put(key(name), "")]).await.map(drop) }
    };
    same("the lease", lab.done(lease(id)), Ok(()))?;
    let delayed = [lab.start(write("d")), lab.start(write("r1")), lab.start(lease(younger))];
    let passing = [lab.start(write("a")), lab.start(write("s")), lab.start(lease(older))];
    lab.0.run(200);
    same("delayed work has ended", delayed.each_ref().map(has_ended), [false; 3])?;
    same("other work has ended", passing.each_ref().map(has_ended), [true; 3])?;
    [older, id].into_iter().for_each(|id| cluster.release_ranges(std::slice::from_ref(&both), id));
    lab.0.run(200);
    same("the younger lease is granted", has_ended(&delayed[2]), true)?;
    // That lease is never released.
    lab.0.run(1_200);
    delayed
        .iter()
        .try_for_each(|task| same("delayed work", task.lock().expect("no panic").take(), Some(Ok(()))))
}

pub fn renewing_a_lease_does_not_starve_a_write() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let (cluster, id) = (lab.tapped(), lab.times(1));
    let owner = cluster.clone();
    let renewals = lab.start(async move {
        while owner.lease_ranges(&[range()], id, 1_000).await.is_ok() {
            owner.net().sleep(100).await;
        }
    });
    lab.0.run(100);
    let write = lab.start(async move { cluster.write(vec![put(key("r1"), "")]).await.is_ok() });
    lab.0.run(1_500);
    same("the write", (*write.lock().expect("no panic"), has_ended(&renewals)), (Some(true), false))
}

pub fn a_lease_without_ranges_is_refused() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let (id, leader) = (lab.times(1), lab.leader(RIGHT));
    match lab.ask(leader, RIGHT, Command::LeaseRanges(v1::LeaseRanges { id, ranges: Vec::new(), ms: 100 })) {
        Some(Answer::Refusal(v1::Refusal { why: Some(Why::Invalid(_)) })) => Ok(()),
        other => Err(format!("the lease was answered {other:?}")),
    }
}

pub fn a_deferral_binds_only_its_own_primary_key() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let (start, leader) = (lab.times(2), lab.leader(RIGHT));
    let mutations = vec![put(key("r1"), "")];
    lab.ask(
        leader,
        RIGHT,
        Command::Prewrite(Prewrite { start, primary: key("r1"), mutations, ttl_ms: 60_000 }),
    );
    for (name, wanted) in [("r2", false), ("r1", true)] {
        let now = lab.times(1);
        lab.ask(
            leader,
            RIGHT,
            Command::DeferPushes(v1::DeferPushes { primary: key(name), start, ms: 1_000 }),
        );
        let check = CheckTxn { primary: key("r1"), start, now, push: now, ttl_ms: 60_000 };
        let answer = lab.ask(leader, RIGHT, Command::CheckTxn(check));
        same(name, answer.map(|answer| matches!(answer, Answer::Refusal(_))), Some(wanted))?;
    }
    Ok(())
}
