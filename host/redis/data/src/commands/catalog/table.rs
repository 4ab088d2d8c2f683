//! The list of all data commands.

use crate::commands::*;

static GROUPS: &[&[Command]] = &[
    bloom::COMMANDS,
    connection::COMMANDS,
    geo::COMMANDS,
    geo::search::COMMANDS,
    hash_expiry::COMMANDS,
    hashes::COMMANDS,
    json::COMMANDS,
    json::arrays::COMMANDS,
    json::values::COMMANDS,
    keys::COMMANDS,
    keys::databases::COMMANDS,
    keys::dump::COMMANDS,
    keys::expiry::COMMANDS,
    keys::object::COMMANDS,
    keys::scan::COMMANDS,
    keys::sort::COMMANDS,
    lists::COMMANDS,
    lists::blocking::COMMANDS,
    messaging::COMMANDS,
    moves::COMMANDS,
    sets::COMMANDS,
    streams::COMMANDS,
    streams::claims::COMMANDS,
    streams::consumer_groups::COMMANDS,
    streams::deletes::COMMANDS,
    streams::idempotence::COMMANDS,
    streams::info::COMMANDS,
    streams::reads::COMMANDS,
    strings::COMMANDS,
    strings::bitfield::COMMANDS,
    strings::bits::COMMANDS,
    strings::conditions::COMMANDS,
    strings::hyperloglog::COMMANDS,
    strings::increx::COMMANDS,
    strings::lcs::COMMANDS,
    strings::numbers::COMMANDS,
    zsets::COMMANDS,
    zsets::combine::COMMANDS,
    zsets::pops::COMMANDS,
    zsets::ranges::COMMANDS,
];

/// All data commands, without their subcommands.
pub fn all() -> impl Iterator<Item = &'static Command> {
    GROUPS.iter().copied().flatten()
}
