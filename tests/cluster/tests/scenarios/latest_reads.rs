//! Scenarios for `Cluster::get`: its order against snapshots, its timestamps, and its availability.

use nokv_client::{Cluster, ReadFrom};

use super::regions::RIGHT;
use super::tap::{Tap, count, has_ended, key, left_and_right, same};
use super::*;

async fn get(cluster: Cluster<Tap>) -> nokv_client::Result<Bytes> {
    Ok(cluster.get(KEY).await?.unwrap_or_default().value)
}

const fn is_time(command: &Command) -> bool {
    matches!(command, Command::Time(_))
}

impl Lab {
    /// Makes the leader of `KEY` the one that issues timestamps, or another store.
    fn with_leaders(are_together: bool) -> Result<Self, String> {
        let mut lab = Self::with(left_and_right());
        let control = lab.leader(CONTROL);
        let to = if are_together { control } else { control % 3 + 1 };
        lab.client(async move |c| c.move_leader(RIGHT, to).await)?;
        lab.until("the leader has moved", |lab| lab.group(to, RIGHT).is_some_and(Group::serves))?;
        Ok(lab)
    }

    /// Reads `KEY` several times, and returns how many timestamps that has requested.
    fn timestamps_of_gets(&mut self, reader: &Cluster<Tap>, gets: usize) -> Result<usize, String> {
        reader.net().take_sent();
        reader.net().take_stamped();
        for _ in 0..gets {
            self.must(reader, get)?;
        }
        Ok(count(&reader.net().take_sent(), is_time) + reader.net().take_stamped())
    }
}

/// The write has its timestamp before the snapshot, and reaches its leader after the get.
pub fn a_snapshot_does_not_see_a_write_that_a_later_get_has_missed() -> Outcome {
    let routes = [
        ("after a timestamp", false, 0, ReadFrom::Leader),
        ("with the leader's timestamp", true, 1, ReadFrom::Leader),
        ("without a timestamp", false, 8, ReadFrom::Leader),
        ("at a follower", false, 8, ReadFrom::Followers),
    ];
    for (route, are_together, earlier_gets, read_from) in routes {
        let mut lab = Lab::with_leaders(are_together)?;
        let writer = lab.tapped();
        let reader = lab.tapped_with(ClusterOptions { read_from, ..ClusterOptions::default() });
        lab.must(&writer, async |c| c.write(vec![put(KEY, "old")]).await)?;
        lab.0.run(600);
        lab.timestamps_of_gets(&reader, earlier_gets)?;

        writer.net().hold(|command| matches!(command, Command::Write(_)));
        let delayed = writer.clone();
        let write = lab.start(async move { delayed.write(vec![put(KEY, "late")]).await });
        lab.until_held(&writer)?;
        let snapshot = lab.times(1);
        same(route, lab.must(&reader, get)?, "old".into())?;

        writer.net().release();
        lab.join(&write)?.map_err(|error| error.to_string())?;
        let seen = lab.must(&reader, async move |c| c.get_many_at(snapshot, &[KEY]).await)?;
        same(route, seen[0].clone().unwrap_or_default().value, "old".into())?;
        same(route, lab.must(&reader, get)?, "late".into())?;
    }
    Ok(())
}

pub fn gets_request_timestamps_only_while_their_region_is_written() -> Outcome {
    let mut lab = Lab::with_leaders(false)?;
    let client = lab.tapped();
    lab.must(&client, async |c| c.write(vec![put(KEY, "1")]).await)?;
    lab.0.run(600);
    same("in a quiet region", lab.timestamps_of_gets(&client, 20)?, 4)?;

    // A write to another region changes nothing.
    lab.must(&client, async |c| c.write(vec![put(key("a"), "")]).await)?;
    same("beside a written region", lab.timestamps_of_gets(&client, 3)?, 0)?;
    lab.must(&client, async |c| c.write(vec![put(KEY, "2")]).await)?;
    same("after a write", lab.timestamps_of_gets(&client, 3)?, 3)?;

    // Wherever the oracle is, the leader obtains them.
    for is_together in [false, true] {
        let mut lab = Lab::with_leaders(is_together)?;
        let client = lab.tapped();
        lab.must(&client, async |c| c.write(vec![put(KEY, "1")]).await)?;
        client.net().take_sent();
        lab.must(&client, get)?;
        same("requests of a get", client.net().take_sent().len(), 1)?;
    }
    Ok(())
}

pub fn a_get_needs_no_timestamp_oracle_once_its_region_is_quiet() -> Outcome {
    let mut lab = Lab::with_leaders(false)?;
    let (writer, reader) = (lab.tapped(), lab.tapped());
    reader.net().hold(is_time);
    lab.must(&writer, async |c| c.write(vec![put(KEY, "1")]).await)?;

    let read = lab.start(get(reader.clone()));
    for _ in 0..10 {
        lab.must(&writer, async |c| c.write(vec![put(KEY, "2")]).await)?;
        lab.0.run(100);
    }
    same("answered in a written region", has_ended(&read), false)?;
    same("the value", lab.join(&read)?, Ok("2".into()))
}

/// The oracle cannot reserve timestamps while the logs stall.
pub fn a_get_does_not_wait_for_the_stalled_log_of_its_leaders_oracle() -> Outcome {
    let mut lab = Lab::with_leaders(true)?;
    let client = lab.tapped();
    // The write ends a period of untimed gets.
    lab.0.run(600);
    lab.timestamps_of_gets(&client, 8)?;
    lab.must(&client, async |c| c.write(vec![put(KEY, "1")]).await)?;
    (1..=3).for_each(|id| lab.0.world.set_disk(id, Disk::Slow(6000)));
    lab.0.run(600);

    let read = lab.start(get(client));
    lab.0.run(1600);
    same("answered before its attempt or the writer's turn has ended", has_ended(&read), true)?;
    same("the value", lab.join(&read)?, Ok("1".into()))
}

/// The followers commit the oracle's next window, which their leader cannot apply.
pub fn a_get_does_not_wait_for_a_window_that_only_the_followers_have() -> Outcome {
    let mut lab = Lab::with_leaders(true)?;
    let client = lab.tapped();
    lab.must(&client, async |c| c.write(vec![put(KEY, "1")]).await)?;
    let leader = lab.leader(CONTROL);
    lab.0.world.set_disk(leader, Disk::Slow(6000));
    lab.times(1);
    lab.until("a window is committed", |lab| {
        lab.group(leader, CONTROL)
            .is_some_and(|group| group.raft().last_index() > group.applied_position().index)
    })?;
    lab.0.run(10);

    let get = Command::Get(Get { keys: vec![KEY], ordered: true, ..Get::default() });
    let call = lab.0.world.call(leader, Request { take_timestamps: 1, ..lab.request(leader, DATA, get) });
    same(
        "it is returned to its client",
        matches!(lab.0.world.wait(call, 300), Some(Answer::Refusal(_))),
        true,
    )
}

/// Each timestamp of the writer takes longer than a region needs to become quiet.
pub fn untimed_gets_do_not_starve_a_slow_writer() -> Outcome {
    let mut lab = Lab::with_leaders(false)?;
    let (writer, reader) = (lab.tapped(), lab.tapped());
    lab.0.run(600);
    lab.timestamps_of_gets(&reader, 8)?;

    writer.net().delay(is_time, 800);
    let write = lab.start(async move { writer.write(vec![put(KEY, "slow")]).await });
    for _ in 0..60 {
        lab.0.run(50);
        lab.must(&reader, get)?;
    }
    same("the write has ended", has_ended(&write), true)?;
    same("the value", lab.must(&reader, get)?, "slow".into())
}

/// The write has its commit timestamp, so a snapshot from before the get may contain it.
pub fn a_get_waits_only_for_the_proposed_write_of_its_own_key() -> Outcome {
    let mut lab = Lab::new();
    let (leader, start) = (lab.leader(DATA), lab.times(2));
    (1..=3).for_each(|id| lab.0.world.set_disk(id, Disk::Slow(600)));
    let write = lab.call(leader, DATA, write_of(start, "1", true));
    lab.0.run(20);

    let client = lab.tapped();
    let own = lab.start(get(client.clone()));
    lab.must(&client, async |c| c.get(key("other")).await)?;
    same("before the sync", (lab.0.world.answer(write).is_some(), has_ended(&own)), (false, false))?;
    same("after it", lab.join(&own)?, Ok("1".into()))
}
