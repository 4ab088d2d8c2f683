//! The users and the password that `CONFIG REWRITE` stores.

use std::rc::Rc;

use super::sources::Source;
use super::words;
use crate::acl::{Acl, Conflict, DEFAULT, User};
use crate::config::Config;

/// Returns the arguments of a `user` line for each of `users` that needs one. `running` has all users of the
/// server.
///
/// # Errors
/// A user of another file was changed or deleted. No line can store that, because a user is defined only
/// once. Or the `aclfile` has another password than `requirepass`.
pub(crate) fn user_lines(
    config: &Config,
    running: &Acl,
    users: &[Rc<User>],
) -> Result<Vec<Vec<Vec<u8>>>, String> {
    let sources = &config.sources;
    let password = next_password(config);
    if let Some(file) = &config.acl_file
        && password != running.start_password
        && Acl::of_file(file, config.all_channels)?.require(password.as_deref()).is_err()
    {
        return Err(format!(
            "{} has another password for the default user: run ACL SAVE first",
            file.display()
        ));
    }

    let defined = users_of_lines(config)?;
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
    if !defined.is_declared(DEFAULT) {
        // `requirepass` gives this user again, and a line would conflict with a later edit of that setting.
        let mut implied = User::everything(DEFAULT);
        implied.set_only_password(password.as_deref());
        stored.retain(|user| user.words() != implied.words());
    }
    Ok(stored.iter().map(|user| user.stored_words(password.as_deref())).collect())
}

/// The users that the present `user` lines give at the next start. A line that conflicts with `requirepass`
/// gives its own passwords, so it differs from the running user.
pub(super) fn users_of_lines(config: &Config) -> Result<Acl, String> {
    let mut acl = Acl::of_lines(config)?;
    match acl.require(next_password(config).as_deref()) {
        Ok(()) | Err(Conflict) => Ok(acl),
    }
}

/// The `requirepass` of a start with the same flags, once the file has that of `config`.
pub(crate) fn next_password(config: &Config) -> Option<String> {
    let sources = &config.sources;
    let flag = sources.line("requirepass", Source::Flag).and_then(|line| words(line.as_bytes()).ok()?);
    match flag {
        Some((_, values)) => String::from_utf8(values.concat()).ok().filter(|password| !password.is_empty()),
        None => config.password.clone(),
    }
}
