//! How commands change users and settings on a cluster.
//!
//! A command writes rows in its transaction. It also *stages* the change in the server's state, so that later
//! commands of the same `MULTI` see it. [`SharedState::unstage`] takes that back at the end of every attempt,
//! before other clients run. The change takes effect when the committed rows are loaded.

use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;

use super::owners::{ALWAYS, Ownership};
use super::rows::{self, Rows, Saved};
use super::{GUARD, SharedState};
use crate::acl::user::Hash;
use crate::acl::{DEFAULT, User};
use crate::commands::Call;
use crate::config::Config;
use crate::fail::{Answer, Fail};
use crate::server::clock::now_ms;
use crate::server::state::State;
use crate::settings::Setting;
use crate::store::backend::{Table, Unchanged};

/// The times of files come from a coarse clock. An edit after `ACL SAVE` must not look older than it.
const FILE_CLOCK_LAG_MS: u64 = 20;

/// Where the new definition of a user comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Command,
    /// A file has exactly this definition now, and owns the user.
    File,
}

impl SharedState {
    /// Rolls back the changes staged by the last attempt.
    pub(crate) fn unstage(&mut self, state: &mut State) {
        if self.staged.take().is_some() {
            self.show_rows(state);
        }
    }

    /// Derives the users and the shared settings from the staged rows, or else from the loaded ones.
    pub(super) fn show_rows(&self, state: &mut State) {
        let Self { own, staged, rows, passwords, .. } = self;
        let rows = staged.as_ref().unwrap_or(rows);
        state.access.acl.replace_all(own.effective_users(rows));
        own.configure(rows, &mut state.config);
        state.access.acl.all_channels = state.config.all_channels;
        // Only hashes are stored, so CONFIG GET can show only a password that this gateway was told.
        let hashes = state.access.acl.get(DEFAULT).map(|user| &user.passwords[..]);
        let is_current =
            |password: &&String| hashes == Some(&[crate::acl::user::hash(password.as_bytes())][..]);
        state.config.password =
            passwords.iter().chain([&own.config.password]).flatten().find(is_current).cloned();
    }

    /// Refuses a default user that this gateway's own configuration would override.
    pub(crate) fn check_user(&self, user: &User) -> Answer<()> {
        match self.own.protection_against(user) {
            Some(_) => Err(Fail::of(
                "ERR the configuration of this gateway protects the default user: change it there, and restart the gateway",
            )),
            None => Ok(()),
        }
    }

    /// What `CONFIG REWRITE` writes on a gateway: the users that its files own, and its own values of shared
    /// settings. Copies of the cluster's values would override later changes.
    pub(crate) fn own_configuration(&self, state: &State) -> (Config, Vec<Rc<User>>) {
        let own = &self.own;
        // Beside an `aclfile`, the line of the password is the definition that the cluster's row replaces.
        let current = if own.config.acl_file.is_none() { state.config.password.as_ref() } else { None };
        let password = own.config.password.as_ref().map(|password| current.unwrap_or(password).clone());
        let mut config = Config { password, ..state.config.clone() };
        own.configure(&Rows::new(), &mut config);
        config.replicated.master.clone_from(&own.config.replicated.master);
        (config, own.users.iter().filter_map(|user| state.access.acl.get(&user.name).cloned()).collect())
    }

    /// What `ACL GETUSER` shows as the owner of a user.
    pub(crate) fn owner_of(&self, name: &str) -> &'static str {
        if self.own.belongs_to_files(self.staged.as_ref().unwrap_or(&self.rows), name) {
            "files"
        } else {
            "cluster"
        }
    }

    /// Prepares a change: applies the users and settings of the transaction's snapshot, and makes the
    /// transaction conflict with any other change.
    pub(crate) fn stage(&mut self, call: &mut Call<'_>) -> Answer<()> {
        if self.staged.is_some() {
            return Ok(());
        }
        let txn = call.keys.txn();
        self.staged = Some(rows::collect(txn.scan(Table::System, rows::PREFIX, Some(rows::END), false)?)?);
        txn.require(Unchanged { table: Table::System, key: GUARD.to_vec(), since: txn.since() });
        self.show_rows(call.state);
        Ok(())
    }

    /// Writes or deletes a row, unless it is as wanted already.
    pub(super) fn store_row(&mut self, call: &mut Call<'_>, key: Vec<u8>, value: Option<Vec<u8>>) {
        let Some(staged) = self.staged.as_mut().filter(|staged| staged.get(&key) != value.as_ref()) else {
            return;
        };
        match value {
            Some(value) => {
                call.keys.txn().set(Table::System, &key, value.clone());
                staged.insert(key, value);
            }
            None => {
                call.keys.txn().delete(Table::System, &key);
                staged.remove(&key);
            }
        }
    }

    /// Creates or replaces a user.
    pub(crate) fn store_user(&mut self, call: &mut Call<'_>, user: User) {
        self.change_user(call, &user.name.clone(), Some(user), Source::Command);
    }

    /// Makes an explicit `off` hold at all gateways, even if this gateway's files say so already.
    pub(crate) fn switch_off(&mut self, call: &mut Call<'_>, name: &str) {
        let Some(mut owner) = self.staged.as_ref().map(|stored| rows::ownership(stored, name)) else {
            return;
        };
        owner.switch_off();
        self.store_row(call, rows::owner_key(name), Some(owner.encode()));
    }

    pub(crate) fn delete_user(&mut self, call: &mut Call<'_>, name: &str) {
        self.change_user(call, name, None, Source::Command);
    }

    /// Stores a user, or deletes it if `new` is `None`.
    fn change_user(&mut self, call: &mut Call<'_>, name: &str, new: Option<User>, source: Source) {
        let Some(stored) = &self.staged else { return };
        let now = call.keys.txn().since();
        let key = rows::user_key(name);
        let old = call.state.access.acl.get(name).cloned();
        let mut owner = rows::ownership(stored, name);
        let in_own_files = self.own.user(name);
        let row = new.as_ref().map(rows::encode_user);

        // Collect the definitions in files that the stored row replaces, each with the latest start timestamp
        // of a gateway at which it does.
        let mut replaced = Vec::new();
        if source == Source::File {
            owner.hand_to_files(now);
            replaced.extend(in_own_files.map(|(_, definition)| (definition, now)));
            replaced.extend(row.as_ref().map(|row| (rows::definition_hash(&key, row), ALWAYS)));
        } else if let Some((_, definition)) = in_own_files {
            // A command changes a user that this gateway's files define.
            if owner.visible_until == ALWAYS {
                // Gateways that have the user from the cluster keep it until they restart.
                owner.visible_until = if stored.contains_key(&key) { now } else { 0 };
            }
            let is_replaced = owner.replaces(&definition, self.own.started) == Some(true)
                || self.own.is_reloaded(stored, name);
            if !is_replaced {
                replaced.push((definition, ALWAYS));
            }
        } else if old.is_none() && new.is_some() {
            // A command creates a user, which belongs to the cluster.
            owner.visible_until = ALWAYS;
        }

        // A file that says `off` takes the user away only while it says so.
        let is_created_off =
            source == Source::File && old.is_none() && new.as_ref().is_some_and(|new| !new.is_on);
        let before = if is_created_off { new.as_ref() } else { old.as_deref() };
        owner.note_change(in_own_files.map(|(user, _)| user), before, new.as_ref(), now);

        self.store_replaced(call, &mut owner, replaced);

        // A user that only the cluster has ever had leaves no row behind.
        let is_forgotten = new.is_none() && old.is_some() && !owner.has_files();
        self.store_row(call, rows::owner_key(name), (!is_forgotten).then(|| owner.encode()));
        if old.is_none() || new.is_none() {
            self.store_row(call, rows::created_key(name), new.is_some().then(|| now.to_be_bytes().to_vec()));
        }

        if new.is_none() {
            self.store_row(call, rows::saved_key(name), None);
        }

        if name == DEFAULT && new.as_ref().is_some_and(|user| !rows::is_open(user)) {
            self.store_row(call, rows::PROTECTED.to_vec(), row.clone());
        }
        self.store_row(call, key, row);

        match new {
            Some(user) => drop(call.state.access.acl.insert(user)),
            None => drop(call.state.access.acl.remove(name)),
        }
    }

    /// Records which definitions in files the stored one replaces, in `owner` and in a row for each.
    fn store_replaced(&mut self, call: &mut Call<'_>, owner: &mut Ownership, replaced: Vec<(Hash, u64)>) {
        for (definition, until) in replaced {
            self.store_row(call, rows::adopted_key(&definition), Some(Vec::new()));
            if let Some(dropped) = owner.replace(definition, until) {
                self.store_row(call, rows::adopted_key(&dropped), None);
            }
        }
    }

    /// Stores the value that a shared setting has in the server's configuration. It replaces the gateway's
    /// own one.
    pub(crate) fn store_setting(&mut self, call: &mut Call<'_>, setting: &Setting) {
        let key = rows::setting_key(setting.name);
        let value = setting.get(&call.state.config);
        if let Some(own) = self.own.rows.get(&key) {
            let adopted = rows::adopted_key(&rows::definition_hash(&key, own));
            self.store_row(call, adopted, Some(Vec::new()));
        }
        self.store_row(call, key, Some(value.into_bytes()));
    }

    /// Stores the default user that `CONFIG SET requirepass` has made. `old` is the password before.
    pub(crate) fn store_password(&mut self, call: &mut Call<'_>, default: User, old: Option<String>) {
        self.passwords = [call.state.config.password.clone(), old];
        self.store_user(call, default);
    }

    /// `ACL LOAD`: replaces all users by those of a file. The inner error says what is wrong with the file.
    pub(crate) fn load_users(&mut self, call: &mut Call<'_>, file: &Path) -> Answer<Result<(), String>> {
        self.stage(call)?;
        // The file must define the same users as it does at the next start.
        let all_channels = self.own.config.all_channels;
        let users =
            match call.state.access.acl.read(file, all_channels, call.state.config.password.as_deref()) {
                Ok(users) => users,
                Err(what) => return Ok(Err(what)),
            };

        for user in users.iter() {
            self.check_user(user)?;
        }

        let mut gone: BTreeSet<String> = call.state.access.acl.all().map(|user| user.name.clone()).collect();
        let now = call.keys.txn().since();
        let Some(stored) = &self.staged else { return Ok(Ok(())) };
        // Other gateways may have users that this one lacks.
        gone.extend(rows::user_names(stored).map(str::to_owned));
        gone.remove(DEFAULT);

        let has_default = users.iter().any(|user| user.name == DEFAULT);
        let loaded = [now, if has_default { now } else { rows::loaded_at(stored, DEFAULT) }];
        for user in users {
            gone.remove(&user.name);
            self.change_user(call, &user.name.clone(), Some(user), Source::File);
        }
        for name in gone {
            self.delete_user(call, &name);
        }

        self.store_row(call, rows::LOADED.to_vec(), Some(loaded.map(u64::to_be_bytes).concat()));
        Ok(Ok(()))
    }

    /// Hands the users that `ACL SAVE` or `CONFIG REWRITE` writes to the file.
    pub(crate) fn save_users(&mut self, call: &mut Call<'_>, users: &[Rc<User>]) {
        for user in users {
            let Some(stored) = &self.staged else { return };
            // Otherwise it comes from this gateway's own configuration, which other gateways must not get.
            let is_stored =
                stored.get(&rows::user_key(&user.name)).is_some_and(|row| *row == rows::encode_user(user));
            if !is_stored || !self.own.follows(stored, &user.name) {
                continue;
            }
            if user.name != DEFAULT && self.own.config.acl_file.is_some() {
                let saved = Saved {
                    unix_ms: now_ms().saturating_sub(FILE_CLOCK_LAG_MS),
                    was_of_cluster: !self.own.belongs_to_files(stored, &user.name)
                        || Saved::of(stored, &user.name).is_some_and(|saved| saved.was_of_cluster),
                    file: self.own.file,
                };
                self.store_row(call, rows::saved_key(&user.name), Some(saved.encode()));
            }
            self.change_user(call, &user.name, Some(User::clone(user)), Source::File);
        }
    }
}
