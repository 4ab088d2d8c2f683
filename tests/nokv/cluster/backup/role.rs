//! No copy of a cluster's data has its role as a replica, or passes a part of a full sync for the whole.

use nokv::cluster::backup::{BackupError, Backups, export};
use nokv::{Db, Options};
use nokv_client::space::front::SYSTEM;
use nokv_client::{Bytes, Mutation, Span, put};
use nokv_core::formats::redis::{FAMILY_SYSTEM, SYSTEM_MASTER};
use nokv_redis_cluster::internal::ROLE_ROW;
use nokv_vfs_mem::MemFs;

use super::{World, key};

fn system(name: &[u8]) -> Bytes {
    SYSTEM.key(name).unwrap()
}

#[test]
fn clients_and_gateways_agree_on_the_key_of_the_role() {
    assert_eq!(system(ROLE_ROW), nokv_proto::ROLE_KEY);
}

impl World {
    /// Writes as the gateway does that follows the master.
    fn load(&self, mutations: Vec<Mutation>) {
        let loader = self.client.unfenced();
        let version = loader.wait(loader.cluster().write(mutations)).unwrap();
        loader.wait(loader.cluster().announce(version)).unwrap();
    }

    /// Stores the rows of a cluster that follows `h:1`.
    fn follow_master(&self, is_partial: bool) {
        let role = vec![u8::from(is_partial), 0, 1, b'h'];
        self.load(vec![put(system(ROLE_ROW), role), put(system(SYSTEM_MASTER), "position")]);
    }

    fn has_role(&self) -> bool {
        let content = self.content(0);
        [ROLE_ROW, SYSTEM_MASTER].iter().any(|name| content.contains_key(&system(name)))
    }
}

#[test]
fn backups_stored_changes_and_exports_give_no_role() {
    let source = World::for_copies(1);
    let backups = Backups::on(MemFs::new(), "b");
    source.follow_master(false);
    let mut follower = backups.follow(&source.client, false, &mut |_| {}).unwrap();
    source.follow_master(false);
    source.load(vec![put(key(1), "paid")]);
    follower.catch_up().unwrap();

    for number in [Some(1), None] {
        let target = World::for_copies(1);
        backups.restore(&target.client, number, &mut |_| {}).unwrap();
        assert!(source.has_role() && !target.has_role());
        assert_eq!(target.content(0).contains_key(&key(1)), number.is_none());
    }

    source.refuses_records("set k v", "follows a master");
    export(&source.client, &Span::default(), source.path("out").as_ref(), &mut |_| {}).unwrap();
    let db = Db::open(Options::new(source.path("out"))).unwrap();
    let family = db.cf(FAMILY_SYSTEM).unwrap();
    assert!([ROLE_ROW, SYSTEM_MASTER].iter().all(|name| db.get_cf(family, name).unwrap().is_none()));
}

#[test]
fn a_moment_in_a_full_sync_is_not_copied_and_is_restored_only_on_request() {
    let (source, target) = (World::for_copies(1), World::for_copies(1));
    let backups = Backups::on(MemFs::new(), "b");
    let mut follower = backups.follow(&source.client, false, &mut |_| {}).unwrap();
    source.follow_master(true);
    source.load(vec![put(key(1), "a part")]);
    follower.catch_up().unwrap();

    source.refuses_records("scan", "only a part");
    assert!(matches!(backups.take(&source.client, &mut |_| {}), Err(BackupError::Syncing)));
    let exported = export(&source.client, &Span::default(), source.path("out").as_ref(), &mut |_| {});
    assert!(matches!(exported, Err(BackupError::Syncing)));
    assert!(matches!(backups.restore(&target.client, None, &mut |_| {}), Err(BackupError::Incomplete(_))));
    assert!(target.content(0).is_empty());
    backups.clone().accepting_loss(true).restore(&target.client, None, &mut |_| {}).unwrap();
    assert!(target.content(0).contains_key(&key(1)) && !target.has_role());

    source.follow_master(false);
    follower.catch_up().unwrap();
    backups.restore(&World::for_copies(1).client, None, &mut |_| {}).unwrap();
}
