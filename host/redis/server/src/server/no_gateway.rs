//! Stub for `gateway/` in builds without the `gateway` feature, where no package implements [`Router`].

use std::io::Read;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use super::clients::client::ClientRef;
use super::pending::Pending;
use super::remote::{Change, Event, Later, RemoteStatistics, Scoped, Subscription};
use super::state::{Server, Shared, State};
use crate::acl::User;
use crate::commands::{Call, Entry};
use crate::config::Config;
use crate::fail::Answer;
use crate::rdb::file::Outcome;
use crate::rdb::load::Loaded;
use crate::store::effects::Listeners;

/// A cluster, of which this build has none.
pub trait Router: Send + Sync {
    /// Shows that there is no such value.
    fn never(&self) -> !;
}

/// Never called.
///
/// # Errors
/// None.
pub fn import(
    cluster: &Arc<dyn Router>,
    _: &mut dyn Read,
    _: &dyn Fn() -> Answer<Box<dyn Read>>,
    _: u64,
    _: &mut Loaded,
) -> Outcome<()> {
    cluster.never()
}

/// An uninhabited placeholder, so none of its methods is ever called.
pub(crate) struct Frontend(!);

impl Frontend {
    pub(super) async fn attach(
        _: &Shared,
        router: Arc<dyn Router>,
        _: Option<IpAddr>,
        _: Scoped<'_, ()>,
    ) -> Answer<()> {
        router.never()
    }

    pub(crate) fn needs_no_round(&self, _: &State, _: &Entry, _: &[&[u8]]) -> bool {
        self.0
    }

    pub(crate) fn run(&self, _: ClientRef, _: Vec<Pending>) -> Later<Option<()>> {
        self.0
    }

    pub(crate) fn change(&self, _: &mut Call<'_>, _: Change<'_>) -> Answer<()> {
        self.0
    }

    pub(crate) fn publish(&self, _: Listeners, _: &[u8], _: &[u8]) {
        self.0
    }

    pub(crate) fn peer_waits_longer(&self, _: &Subscription, _: u32) -> bool {
        self.0
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.0
    }

    pub(crate) fn notify(&self, _: &mut State, _: Event<'_>) {
        self.0
    }

    pub(crate) fn tick(&self, _: &mut Server) {
        self.0
    }

    pub(crate) fn clean_up(&self) -> Later<()> {
        self.0
    }

    pub(crate) fn follow(&self, _: Option<(String, u16)>) -> Later<Answer<Later<()>>> {
        self.0
    }

    pub(crate) fn own_configuration(&self, _: &State) -> (Config, Vec<Rc<User>>) {
        self.0
    }

    pub(crate) fn owner_of(&self, _: &str) -> &'static str {
        self.0
    }

    pub(crate) fn statistics(&self) -> RemoteStatistics {
        self.0
    }

    pub(crate) fn has_writes_in_flight(&self) -> bool {
        self.0
    }

    pub(crate) fn close(&self) {
        self.0
    }
}
