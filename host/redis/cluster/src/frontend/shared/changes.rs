//! How commands change users and settings on a cluster.
//!
//! A command writes rows in its transaction. It also *stages* the change in the server's state, so that later commands
//! of the same `MULTI` see it. [`SharedState::unstage`] takes that back at the end of every attempt, before other
//! clients run. The change takes effect when the committed rows are loaded.

use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;

use nokv_redis::acl::{Acl, DEFAULT, User};
use nokv_redis::commands::Call;
use nokv_redis::config::Config;
use nokv_redis::fail::{Answer, Fail};
use nokv_redis::server::state::State;
use nokv_redis::settings::Setting;
use nokv_redis::store::backend::{Table, Unchanged};

use super::rows::{self, Rows};
use super::{GUARD, SharedState};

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
        state.acl.replace_all(own.effective_users(rows));
        own.configure(rows, &mut state.config);
        state.acl.all_channels = state.config.all_channels;
        // Only hashes are stored, so CONFIG GET can show only a password that this gateway was told.
        let hashes = state.acl.get(DEFAULT).map(|user| &user.passwords[..]);
        let is_current =
            |password: &&String| hashes == Some(&[nokv_redis::acl::user::hash(password.as_bytes())][..]);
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

    /// What `CONFIG REWRITE` writes on a gateway: users and shared settings stay as its own configuration had them.
    /// Copies of the cluster's values would override later changes.
    pub(crate) fn own_configuration(&self, state: &State) -> (Config, Vec<Rc<User>>) {
        let own = &self.own;
        let mut config = Config { password: own.config.password.clone(), ..state.config.clone() };
        own.configure(&Rows::new(), &mut config);
        config.replicated.master.clone_from(&own.config.replicated.master);
        (config, own.users.clone())
    }

    /// Before a change: shows the users and settings of the transaction's snapshot, and makes the transaction conflict
    /// with any other change.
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

    /// Stores a user or a setting, which replaces the gateway's own definition.
    fn store_definition(&mut self, call: &mut Call<'_>, key: Vec<u8>, value: Option<Vec<u8>>) {
        if let Some(own) = self.own.rows.get(&key) {
            let adopted = rows::adopted_key(&key, own);
            self.store_row(call, adopted, Some(Vec::new()));
        }
        self.store_row(call, key, value);
    }

    /// Creates or replaces a user.
    pub(crate) fn store_user(&mut self, call: &mut Call<'_>, user: User) {
        if call.state.acl.get(&user.name).is_none() {
            let created = call.keys.txn().since().to_be_bytes().to_vec();
            self.store_row(call, rows::created_key(&user.name), Some(created));
        }
        if user.name == DEFAULT && !rows::is_open(&user) {
            self.store_row(call, rows::PROTECTED.to_vec(), Some(rows::encode_user(&user)));
        }
        self.store_definition(call, rows::user_key(&user.name), Some(rows::encode_user(&user)));
        call.state.acl.insert(user);
    }

    pub(crate) fn delete_user(&mut self, call: &mut Call<'_>, name: &str) {
        self.store_row(call, rows::created_key(name), None);
        self.store_definition(call, rows::user_key(name), None);
        call.state.acl.remove(name);
    }

    /// Stores the value that a shared setting has in the server's configuration.
    pub(crate) fn store_setting(&mut self, call: &mut Call<'_>, setting: &Setting) {
        let value = setting.get(&call.state.config);
        self.store_definition(call, rows::setting_key(setting.name), Some(value.into_bytes()));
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
        let users = match Acl::read(file, all_channels) {
            Ok(users) => users,
            Err(what) => return Ok(Err(what)),
        };
        users.iter().try_for_each(|user| self.check_user(user))?;
        let mut gone: BTreeSet<String> = call.state.acl.all().map(|user| user.name.clone()).collect();
        gone.remove(DEFAULT);
        for user in users {
            gone.remove(&user.name);
            self.adopt(call, &user);
            self.store_user(call, user);
        }
        for name in gone {
            self.delete_user(call, &name);
        }
        Ok(Ok(()))
    }

    /// `ACL SAVE`: the file gets copies of the cluster's users, which must not override them after a restart.
    pub(crate) fn adopt_saved_users(&mut self, call: &mut Call<'_>) -> Answer<()> {
        self.stage(call)?;
        for user in call.state.acl.all().cloned().collect::<Vec<_>>() {
            let key = rows::user_key(&user.name);
            let is_copy = self
                .staged
                .as_ref()
                .is_some_and(|rows| rows.contains_key(&key) && self.own.overriding(rows, &key).is_none());
            if is_copy {
                self.adopt(call, &user);
            }
        }
        Ok(())
    }

    fn adopt(&mut self, call: &mut Call<'_>, user: &User) {
        let key = rows::adopted_key(&rows::user_key(&user.name), &rows::encode_user(user));
        self.store_row(call, key, Some(Vec::new()));
    }
}
