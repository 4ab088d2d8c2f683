//! The list of all data commands.

use super::*;

static GROUPS: &[&[Command]] = &[
    bitfield::COMMANDS,
    bits::COMMANDS,
    blocking_lists::COMMANDS,
    bloom::COMMANDS,
    conditions::COMMANDS,
    connection::COMMANDS,
    databases::COMMANDS,
    dump::COMMANDS,
    expiry::COMMANDS,
    geo::COMMANDS,
    geo_search::COMMANDS,
    hash_expiry::COMMANDS,
    hashes::COMMANDS,
    hyperloglog::COMMANDS,
    increx::COMMANDS,
    json::COMMANDS,
    json_arrays::COMMANDS,
    json_values::COMMANDS,
    keys::COMMANDS,
    lcs::COMMANDS,
    lists::COMMANDS,
    messaging::COMMANDS,
    numbers::COMMANDS,
    object::COMMANDS,
    scan::COMMANDS,
    sets::COMMANDS,
    sort::COMMANDS,
    stream_claims::COMMANDS,
    stream_deletes::COMMANDS,
    stream_groups::COMMANDS,
    stream_info::COMMANDS,
    stream_producers::COMMANDS,
    stream_reads::COMMANDS,
    streams::COMMANDS,
    strings::COMMANDS,
    zsets::COMMANDS,
    zsets_combine::COMMANDS,
    zsets_pops::COMMANDS,
    zsets_ranges::COMMANDS,
];

/// All data commands, without their subcommands.
pub fn all() -> impl Iterator<Item = &'static Command> {
    GROUPS.iter().copied().flatten()
}
