//! Using one cluster's feed positions and timestamps on another cluster, such as a restored one.

use nokv::cluster::backup::Backups;
use nokv_client::{ClusterError, Net, Position, Span, put};
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Changes, FeedPosition, Refusal, Request};
use nokv_vfs_mem::MemFs;

use super::{World, interrupt, key};
use crate::fixture::until;

impl World {
    fn open_error(&self, from: &Position) -> Option<ClusterError> {
        self.client.wait(self.client.cluster().changes_since(&Span::default(), from.clone())).err()
    }

    /// Asks the first data region over gRPC: the next position, or `None` if this one is refused.
    fn ask_store(&self, after: u64, cluster: u64) -> Option<FeedPosition> {
        let from = Some(FeedPosition { after, cluster, ..FeedPosition::default() });
        let changes = Changes {
            start: key(0),
            end: key(9),
            from,
            at: self.now(),
            bytes: 1 << 16,
            ..Changes::default()
        };
        let request = Request {
            cluster: self.client.cluster().id(),
            region: 2,
            region_version: 1,
            timeout_ms: 60_000,
            command: Some(Command::Changes(changes)),
            ..Request::default()
        };
        until("the store answers", || {
            let call = async { Ok(self.client.cluster().net().call(&self.address(), request.clone()).await) };
            match self.client.wait(call).unwrap().unwrap().answer {
                Some(Answer::ChangeList(list)) => Some(list.next),
                Some(Answer::Refusal(Refusal { why: Some(Why::RolledBack(_)) })) => Some(None),
                _ => None,
            }
        })
    }
}

#[test]
fn a_position_of_another_cluster_is_refused() {
    let (one, other) = (World::for_copies(1), World::for_copies(1));
    let begin = one.json(&["changes"]).remove(0);
    one.write(vec![put(key(1), "one")]);
    for line in one.json(&["changes", "--since", begin["position"].as_str().unwrap()]) {
        let text = line["position"].as_str().unwrap();
        other.refuses(&["changes", "--since", text], "belongs to another cluster");
        let position: Position = text.parse().unwrap();
        assert_eq!(other.open_error(&position), Some(ClusterError::HistoryGone(position.timestamp())));
        assert_eq!(one.open_error(&position), None);
    }
    let next = one.ask_store(one.now(), 0).expect("a position without a cluster");
    assert_eq!(next.cluster, one.client.cluster().id());
    assert_eq!(other.ask_store(other.now(), next.cluster), None);
    assert!(one.ask_store(next.after, next.cluster).is_some());
}

#[test]
fn a_restored_cluster_refuses_earlier_timestamps_unless_they_name_it() {
    let (source, target) = (World::for_copies(1), World::for_copies(1));
    let (backups, all) = (Backups::on(MemFs::new(), "backups"), Span::default());
    source.write(vec![put(key(1), "one")]);
    backups.take(&source.client, &mut |_| {}).unwrap();
    let before = target.now();
    let (bare, gone) = (Position::after(before), Some(ClusterError::HistoryGone(before)));
    let mut unknown = target.feed(&all, bare.clone());
    let mut own = target.feed(&all, bare.clone().in_cluster(target.client.cluster().id()));
    assert_eq!([target.drain(&mut unknown), target.drain(&mut own)].concat(), []);

    interrupt(|progress| backups.restore(&target.client, None, progress));
    assert_eq!(target.open_error(&bare), gone);
    backups.restore(&target.client, None, &mut |_| {}).unwrap();
    assert_eq!(target.open_error(&bare), gone);
    assert_eq!(target.ask_store(before, 0), None);
    target.refuses(&["changes", "--since", &before.to_string()], "restored");
    assert!(matches!(target.client.wait(unknown.next()), Err(ClusterError::HistoryGone(_))));
    let (client, cluster) = (&target.client, target.client.cluster());
    assert_eq!(client.wait(cluster.get_many_at(before, &[key(1)])), Err(ClusterError::RolledBack));
    let span = Span { start: key(0), ..Span::default() };
    assert_eq!(client.wait(cluster.scan(before, &span, 0)), Err(ClusterError::RolledBack));

    assert!(target.drain(&mut own).iter().any(|change| change.key == key(1)));
    let after = Position::after(target.now());
    target.write(vec![put(key(2), "two")]);
    assert_eq!(target.drain(&mut target.feed(&all, after)).len(), 1);
}
