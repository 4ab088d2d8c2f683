//! `NOKV-CHECKPOINT`: an online copy of the whole database.

use std::path::Path;

use super::{Answer, Call, Command, Fail, Flags, Reply};

/// The commands.
pub const COMMANDS: &[Command] = &[Command {
    name: "nokv-checkpoint",
    arity: 2,
    flags: Flags::ADMIN.and(Flags::NO_SCRIPT).and(Flags::NO_MULTI),
    handler: checkpoint,
    group: "server",
    since: "7.2.0",
    summary: "Writes a consistent copy of the database to a directory on the server.",
    usage: "directory",
    ..Command::NEW
}];

fn checkpoint(call: &mut Call<'_>) -> Answer<Reply> {
    let target = std::str::from_utf8(call.args[1]).map_err(|_| Fail::of("ERR the directory is no UTF-8"))?;
    if !Path::new(target).is_absolute() {
        return Err(Fail::of("ERR name the directory with its whole path"));
    }
    let target = target.to_owned();
    let backend = call.keys.txn().backend().clone();
    call.work(move || {
        let made = backend.checkpoint(&target);
        Box::new(move |_| Ok(Reply::count(made?)))
    })
}
