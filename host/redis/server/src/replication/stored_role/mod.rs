//! Carries the role from a switch over a restart, until the configuration has it.
//!
//! ```text
//! replica.role := "directory" identity
//!                 "configured" [host port]     the role that the configuration gave at the time
//!                 "role" [host port]           without a master's address, the server is a master
//!                 ["handover" id id]           a handover that has not ended
//!                 ["predecessor" id]           the id under which this master was asked to take over
//! ```
//! 1. Each item is a line, with words as in `redis.conf`. The file is replaced atomically and durably.
//! 2. Without it, a restart after a switch would give two masters or none. It follows later changes of the
//!    role, until `CONFIG REWRITE` stores that.
//! 3. A start ignores and deletes it if the configuration names a third role, or if it would make a new
//!    database the master.
//! 4. A copy of the directory does not start on it. It may replace its original, which needs the role, or run
//!    beside it, which must not have it: only the operator knows.

use std::io;
use std::path::Path;

use super::failover::{Address, Failover};
use super::handover::{Handover, Ids};
use crate::conf_file::{quoted, replace};
use crate::config::Config;
use crate::fail::{Answer, Fail};
use crate::rdb::save::sync_dir;
use crate::replication::Replication;
use crate::resp::request::split_words;
use crate::server::state::State;

const FILE: &str = "replica.role";

/// The contents of the file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Record {
    directory: String,
    configured: Option<Address>,
    master: Option<Address>,
    handover: Option<Ids>,
    predecessor: Option<String>,
}

impl Record {
    /// Returns whether a configuration with this master is the one of the time, or has the stored role.
    fn fits(&self, configured: &Option<Address>) -> bool {
        *configured == self.configured || *configured == self.master
    }

    fn encode(&self) -> String {
        let address = |master: &Option<Address>| {
            master
                .as_ref()
                .map_or_else(String::new, |(host, port)| format!(" {} {port}", quoted(host.as_bytes())))
        };
        let mut lines = vec![
            format!("directory {}", self.directory),
            format!("configured{}", address(&self.configured)),
            format!("role{}", address(&self.master)),
        ];
        lines.extend(self.handover.iter().map(|ids| format!("handover {} {}", ids.old, ids.next)));
        lines.extend(self.predecessor.iter().map(|id| format!("predecessor {id}")));
        lines.join("\n") + "\n"
    }

    fn decode(text: &str) -> Option<Self> {
        let mut record = Self::default();
        for line in text.lines() {
            let words = split_words(line.as_bytes())?;
            let words: Option<Vec<&str>> = words.iter().map(|word| std::str::from_utf8(word).ok()).collect();
            match words?[..] {
                ["directory", identity] => record.directory = identity.to_owned(),
                ["configured" | "role"] => {}
                ["configured", host, port] => record.configured = Some((host.to_owned(), port.parse().ok()?)),
                ["role", host, port] => record.master = Some((host.to_owned(), port.parse().ok()?)),
                ["handover", old, next] if record.master.is_some() => {
                    record.handover = Some(Ids { old: old.to_owned(), next: next.to_owned() });
                }
                ["predecessor", id] => record.predecessor = Some(id.to_owned()),
                _ => return None,
            }
        }
        // A missing line must not read as the role of a master.
        (record.encode() == text).then_some(record)
    }
}

/// What a restart would make of this server.
#[derive(Default)]
pub(crate) struct StoredRole {
    /// The master that the configuration names.
    configured: Option<Address>,
    /// `None` while the configuration alone decides.
    record: Option<Record>,
    /// The file does not have `record`, because a write has failed.
    is_unwritten: bool,
}

impl StoredRole {
    /// Reads the file at startup, and gives `config` its role. `is_new` says that the database is empty, and
    /// has never been filled. `owns_role` says that the directory is no copy.
    pub(crate) fn recall(config: &mut Config, is_new: bool, owns_role: bool) -> Answer<Self> {
        let configured = config.replicated.master.clone();
        let Some(mut record) = read(&config.dir)? else { return Ok(Self { configured, ..Self::default() }) };

        // A new database as the master would empty its replicas.
        let is_of_other_data = is_new && record.master.is_none();
        if is_of_other_data {
            tracing::warn!("{FILE} is from another database: the configuration decides the role");
        }
        let directory = identity(&config.dir);
        let is_copied = record.directory != directory && !owns_role;
        let changes_role = record.master != configured || record.handover.is_some();
        if is_of_other_data || !record.fits(&configured) || (is_copied && !changes_role) {
            remove(&config.dir).map_err(|error| unusable(&config.dir, &error))?;
            return Ok(Self { configured, ..Self::default() });
        }
        if is_copied {
            let dir = config.dir.display();
            return Err(Fail::text(format!(
                "ERR {dir} is a copy of a server whose role has changed in a FAILOVER: if it replaces that server, \
                 run nokv take-over --workdir {dir}; otherwise delete its file {FILE}"
            )));
        }

        if record.master != configured {
            let role = match &record.master {
                Some((host, port)) => format!("a replica of {host}:{port}"),
                None => "a master".to_owned(),
            };
            tracing::warn!("this server starts as {role}, its role since a FAILOVER: REPLICAOF changes that");
        }
        config.replicated.master.clone_from(&record.master);
        if record.configured != configured || record.directory != directory {
            record.directory = directory;
            record.configured.clone_from(&configured);
            write(&config.dir, &record).map_err(|error| unusable(&config.dir, &error))?;
        }
        Ok(Self { configured, record: Some(record), is_unwritten: false })
    }
}

impl Config {
    /// Returns whether the server will start as a replica. A role from a `FAILOVER` wins over `replicaof`.
    pub fn starts_as_replica(&self) -> bool {
        let configured = &self.replicated.master;
        let record = read(&self.dir).ok().flatten();
        let record = record.filter(|record| record.fits(configured));
        record.map_or(configured.is_some(), |record| record.master.is_some())
    }
}

impl Replication {
    /// Takes up what [`StoredRole::recall`] has found.
    pub(crate) fn resume_role(&mut self, stored: StoredRole) {
        let ids = stored.record.as_ref().and_then(|record| record.handover.clone());
        self.resync.failover = ids.map(|ids| Failover::InProgress(Handover::resumed(ids)));
        self.resync.stored_role = stored;
    }

    /// Returns whether a restart would undo the role, because its file cannot be written.
    pub(crate) const fn is_role_unwritten(&self) -> bool {
        self.resync.stored_role.is_unwritten
    }

    fn predecessor(&self) -> Option<&String> {
        self.resync.stored_role.record.as_ref()?.predecessor.as_ref()
    }

    /// Returns whether this server is a master because of a request to take over from `id`.
    pub(super) fn has_taken_over_from(&self, id: &[u8]) -> bool {
        self.predecessor().is_some_and(|predecessor| predecessor.as_bytes() == id)
    }
}

impl State {
    /// Stores the present role, which comes from a switch.
    pub(super) fn store_switched_role(&mut self, predecessor: Option<String>) {
        let dir = self.dir().ok().filter(|dir| !dir.as_os_str().is_empty());
        let record = Record {
            directory: dir.as_deref().map(identity).unwrap_or_default(),
            configured: self.replication.resync.stored_role.configured.clone(),
            master: self.config.replicated.master.clone(),
            handover: self.replication.handover().map(|handover| handover.ids.clone()),
            predecessor,
        };
        let is_needed =
            record.master != record.configured || record.handover.is_some() || record.predecessor.is_some();
        let record = is_needed.then_some(record);
        if record == self.replication.resync.stored_role.record {
            return;
        }

        self.replication.resync.stored_role.record = record;
        self.write_stored_role();
    }

    /// Brings the file up to date. A server with a full or failing disk must still be able to hand its role
    /// over, so a failure is only noted, and each tick tries again.
    pub(super) fn write_stored_role(&mut self) {
        let Some(dir) = self.dir().ok().filter(|dir| !dir.as_os_str().is_empty()) else { return };
        let stored = &mut self.replication.resync.stored_role;
        let written = stored.record.as_ref().map_or_else(|| remove(&dir), |record| write(&dir, record));
        if let Err(error) = &written
            && !stored.is_unwritten
        {
            tracing::error!(%error, "cannot write {FILE}: put the role into the configuration before a restart");
            // An outdated role is worse than none.
            let _ = remove(&dir);
        }
        stored.is_unwritten = written.is_err();
    }

    /// Keeps the file up to date after a change of the role, if there is a file.
    pub(crate) fn update_stored_role(&mut self) {
        if self.replication.resync.stored_role.record.is_some() {
            let predecessor = self.replication.predecessor().filter(|_| !self.is_replica()).cloned();
            self.store_switched_role(predecessor);
        }
    }

    /// Notes that `CONFIG REWRITE` has stored the present role.
    pub(crate) fn note_rewritten_role(&mut self) {
        // A flag wins over the file at the next start too.
        if !self.config.has_role_flag() {
            self.replication.resync.stored_role.configured.clone_from(&self.config.replicated.master);
            if self.replication.resync.stored_role.record.is_some() {
                self.store_switched_role(None);
            }
        }
    }
}

fn identity(dir: &Path) -> String {
    nokv_db::origin::stamp(dir).unwrap_or_else(|| "unknown".to_owned())
}

fn read(dir: &Path) -> Answer<Option<Record>> {
    if dir.as_os_str().is_empty() {
        return Ok(None);
    }
    match std::fs::read_to_string(dir.join(FILE)) {
        Ok(text) => Record::decode(&text).map(Some).ok_or_else(|| unusable(dir, &"it is damaged")),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Ok(None)
        }
        Err(error) => Err(unusable(dir, &error)),
    }
}

fn write(dir: &Path, record: &Record) -> io::Result<()> {
    replace(&dir.join(FILE), record.encode().as_bytes())
}

fn remove(dir: &Path) -> io::Result<()> {
    match std::fs::remove_file(dir.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_dir(Some(dir))),
    }
}

fn unusable(dir: &Path, error: &dyn std::fmt::Display) -> Fail {
    let path = dir.join(FILE);
    Fail::text(format!(
        "ERR cannot use {}: {error}; put this server's present role into its configuration, and delete the file",
        path.display()
    ))
}

#[cfg(test)]
mod tests;
