//! Scenarios for coprocessor requests that read without a timestamp.

use std::sync::Arc;

use nokv_client::{Cluster, ClusterError, Mutation, unix_ms};
use nokv_proto::v1::Run;
use nokv_raftstore::group::coprocessor::{CoprocessorRows, Evaluator};

use super::regions::RIGHT;
use super::tap::{Tap, count, has_ended, key, left_and_right, same};
use super::*;

/// A coprocessor that replies with the value of the key that its request names, unless that has expired.
#[derive(Debug)]
struct Getter;

impl Evaluator for Getter {
    fn run(&self, key: &Bytes, _: u64, mut rows: CoprocessorRows) -> Option<(CoprocessorRows, Bytes)> {
        let live =
            rows.get(key).ok()?.filter(|value| value.expires_at == 0 || value.expires_at > rows.unix_ms());
        Some((rows, live.unwrap_or_default().value))
    }
}

async fn read(cluster: Cluster<Tap>) -> nokv_client::Result<Bytes> {
    Ok(cluster.under(0).read_coprocessor(KEY, KEY).await?.expect("it is not declined"))
}

const fn is_untimed(command: &Command) -> bool {
    matches!(command, Command::Run(Run { start: 0, .. }))
}

impl Lab {
    fn with_getter(options: WorldOptions) -> Self {
        Self::with(WorldOptions { evaluator: Some(Arc::new(Getter)), ..options })
    }

    /// Returns a client that has read `KEY` often since the last write, and whether it now does so without a
    /// timestamp.
    fn frequent_reader(&mut self) -> Result<(Cluster<Tap>, bool), String> {
        let reader = self.tapped();
        self.0.run(600);
        for _ in 0..70 {
            self.must(&reader, read)?;
        }
        let is_untimed = count(&reader.net().take_sent(), is_untimed) > 0;
        Ok((reader, is_untimed))
    }

    fn untimed_reader(&mut self) -> Result<Cluster<Tap>, String> {
        let (reader, is_untimed) = self.frequent_reader()?;
        same("reads are untimed", is_untimed, true).map(|()| reader)
    }
}

pub fn untimed_reads_end_with_a_write() -> Outcome {
    let mut lab = Lab::with_getter(left_and_right());
    let reader = lab.untimed_reader()?;
    lab.client(async |c| c.write(vec![put(KEY, "new")]).await.map(drop))?;
    for untimed in [1, 0] {
        same("the value", lab.must(&reader, read)?, "new".into())?;
        same("untimed attempts", count(&reader.net().take_sent(), is_untimed), untimed)?;
    }
    Ok(())
}

/// The region hears nothing of the new version, and its leader's time stands still.
pub fn an_untimed_read_obeys_the_shared_version_and_expiry() -> Outcome {
    let mut lab = Lab::with_getter(left_and_right());
    let other = lab.tapped();
    let expires_at = unix_ms(lab.times(1)) + 20_000;
    lab.must(&other, async move |c| c.write(vec![Mutation { expires_at, ..put(KEY, "live") }]).await)?;
    let reader = lab.untimed_reader()?;
    same("before the expiry", lab.must(&reader, read)?, "live".into())?;
    lab.0.run(20_000);
    same("after the expiry", lab.must(&reader, read)?, Bytes::new())?;

    lab.must(&other, async |c| c.announce(1).await)?;
    reader.net().take_sent();
    reader.net().hold(|command| matches!(command, Command::Time(_)));
    let task = lab.start(read(reader.clone()));
    lab.until_held(&reader)?;
    lab.0.run(200);
    same("untimed attempts", count(&reader.net().take_sent(), is_untimed), 1)?;
    same("answered without a timestamp", has_ended(&task), false)?;
    reader.net().release();
    same("the read", lab.join(&task)?, Err(ClusterError::StaleState(1)))
}

/// A write to the left region precedes the read, and the read precedes the delayed write. A snapshot must not
/// contain the last without the first.
pub fn a_delayed_write_commits_above_what_preceded_an_untimed_read() -> Outcome {
    for moves_leader in [false, true] {
        let mut lab = Lab::with_getter(left_and_right());
        let (slow, quick) = (lab.tapped(), lab.tapped());
        lab.must(&slow, async |c| c.write(vec![put(KEY, "old")]).await)?;
        let reader = lab.untimed_reader()?;
        slow.net().hold(|command| matches!(command, Command::Write(_)));
        let delayed = slow.clone();
        let write = lab.start(async move { delayed.write(vec![put(KEY, "late")]).await });
        lab.until_held(&slow)?;
        let first = lab.must(&quick, async |c| c.write(vec![put(key("a"), "")]).await)?;
        same("the value", lab.must(&reader, read)?, "old".into())?;
        same("requests", count(&reader.net().take_sent(), |c| matches!(c, Command::Run(_))), 1)?;
        if moves_leader {
            let to = lab.leader(RIGHT) % 3 + 1;
            lab.client(async move |c| c.move_leader(RIGHT, to).await)?;
        }
        slow.net().release();
        let last = lab.join(&write)?.map_err(|error| error.to_string())?;
        same("the delayed write commits later", last > first, true)?;
        same("the value", lab.must(&reader, read)?, "late".into())?;
    }
    Ok(())
}
