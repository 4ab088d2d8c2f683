//! The users that `CONFIG REWRITE` stores.

use std::rc::Rc;

use super::rewrite::setting_line;
use super::sources::{Source, Sources};
use crate::acl::{Acl, DEFAULT, User};
use crate::config::Config;
use crate::settings;

/// Returns the arguments of a `user` line for each of `users` that needs one. `running` has all users of the
/// server.
///
/// # Errors
/// A user of another file was changed or deleted. No line can store that, because a user is defined only
/// once.
pub(crate) fn user_lines(
    config: &Config,
    running: &Acl,
    users: &[Rc<User>],
) -> Result<Vec<Vec<Vec<u8>>>, String> {
    let sources = Sources::of(config);
    let defined = Acl::of_lines(config)?;
    for user in defined.all() {
        let name = &user.name;
        let Some(file) = sources.other_file_of_user(name) else { continue };
        if running.get(name).is_none_or(|current| current.words() != user.words()) {
            return Err(format!(
                "user '{name}' differs from its line in {file}, which is not rewritten: \
                 undo the change, or make it in that file and restart"
            ));
        }
    }

    let mut stored = users.to_vec();
    stored.retain(|user| sources.other_file_of_user(&user.name).is_none());
    if !defined.is_declared(DEFAULT) && !is_password_flag_outdated(config, &sources) {
        // `requirepass` gives this user again, and a line would override every later change of that setting.
        let mut implied = User::everything(DEFAULT);
        implied.set_only_password(config.password.as_deref());
        stored.retain(|user| user.words() != implied.words());
    }
    Ok(stored.iter().map(|user| user.words()).collect())
}

/// Returns whether a restart with the same `--requirepass` would bring back an old password, or none.
fn is_password_flag_outdated(config: &Config, sources: &Sources) -> bool {
    let Some(setting) = settings::find("requirepass") else { return false };
    sources.line(setting.name, Source::Flag).is_some_and(|flag| flag != setting_line(setting, config))
}
