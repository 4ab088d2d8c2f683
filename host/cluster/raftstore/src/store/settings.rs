//! Applies the cluster settings to this store. A value that an administrator has set replaces the store's
//! own.
//!
//! 1. The control region's leader reads the settings from its replica, and ignores those of other stores.
//!    Only the leader uses the GC lifetime, so the safe point never follows an outdated one.
//! 2. The leader repeats the settings in every heartbeat. Other stores keep them in memory only, so a store
//!    that restarts, joins or was cut off has them one heartbeat later.

use nokv_db::{MemIndex, Result, Vfs};
use nokv_proto::v1::{Beat as StoreHeartbeat, Settings};

use super::replicas::split_policy::AutomaticSplits;
use super::{Store, StoreOptions};
use crate::group::control;
use crate::limits::SNAPSHOT_RATE;

/// The sources of a store's settings.
pub(super) struct StoreSettings {
    /// The values that an administrator has set.
    pub set: Settings,
    /// The values that the store was started with.
    pub defaults: Settings,
    pub automatic: AutomaticSplits,
    /// The scheduler's last decision about the automatic split size.
    pub raised_split_bytes: Option<u64>,
}

impl StoreSettings {
    pub fn new(options: &StoreOptions) -> Self {
        let defaults = Settings {
            gc_lifetime_ms: Some(options.history_ms),
            split_bytes: Some(options.split_bytes),
            split_load: Some(options.split_load),
            snapshot_rate: Some(SNAPSHOT_RATE),
            ..Settings::default()
        };
        Self {
            set: Settings::default(),
            defaults,
            automatic: AutomaticSplits::default(),
            raised_split_bytes: None,
        }
    }
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Sets the snapshot rate that applies unless an administrator has set one.
    #[cfg(feature = "server")]
    pub(crate) const fn set_default_snapshot_rate(&mut self, bytes_per_second: u64) {
        self.settings.defaults.snapshot_rate = Some(bytes_per_second);
    }

    /// The limit on snapshot traffic, in bytes per second. The driver enforces it.
    #[cfg(feature = "server")]
    pub(crate) fn snapshot_rate(&self) -> u64 {
        self.settings.set.snapshot_rate.or(self.settings.defaults.snapshot_rate).unwrap_or(SNAPSHOT_RATE)
    }

    fn leads_control(&self) -> bool {
        self.groups.get(&control::REGION).is_some_and(|group| group.leader_term().is_some())
    }

    /// The settings for this store's heartbeat: `None` unless it leads the control region.
    pub(super) fn settings_to_send(&self) -> Option<Settings> {
        self.groups.get(&control::REGION).filter(|group| group.raft().serves()).map(|_| self.settings.set)
    }

    /// Reloads the settings if this store leads the control region. Call it after applying entries of that
    /// region.
    pub(super) fn reload_settings(&mut self) -> Result<()> {
        if self.leads_control() {
            self.adopt_settings(control::settings::load(&self.db)?);
        }
        Ok(())
    }

    /// Adopts the settings in another store's heartbeat, if it has any.
    pub(super) fn receive_settings(&mut self, heartbeat: &StoreHeartbeat) {
        if let Some(set) = heartbeat.settings
            && !self.leads_control()
        {
            self.adopt_settings(set);
            self.adopt_raised_split_bytes(heartbeat.raised_split_bytes);
        }
    }

    fn adopt_settings(&mut self, set: Settings) {
        if std::mem::replace(&mut self.settings.set, set) == set {
            return;
        }
        tracing::info!(settings = ?set, "applied the cluster settings");
        let defaults = self.settings.defaults;
        let options = &mut self.options;
        options.history_ms = set.gc_lifetime_ms.unwrap_or(defaults.gc_lifetime_ms());
        options.split_bytes = set.split_bytes.unwrap_or(defaults.split_bytes());
        options.split_load = set.split_load.unwrap_or(defaults.split_load());
        // The cached split keys depend on the split size.
        self.reports.forget_sizes();
        self.reports.send_soon();
    }
}
