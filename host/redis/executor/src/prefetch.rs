//! Finds the keys and members that a command will read, so that they can be fetched together.

use nokv_redis_data::commands::reads::Reads;

use crate::catalog::Spec;
use crate::store::keyspace::Keyspace;

/// On a cluster: fetches a command's keys in one round trip and its members in another, instead of one by
/// one.
pub(crate) fn for_command(keys: &Keyspace, db: u8, spec: &Spec, args: &[&[u8]]) {
    if args.len() <= 3 {
        return;
    }
    let reads = Reads::of(spec.keys, spec.flags);
    if let Reads::Members(every) = reads {
        let members: Vec<&[u8]> = every.of(args).copied().collect();
        if members.len() > 1 {
            keys.prefetch_members(db, args[1], &members);
        }
    } else if reads != Reads::Key && !matches!(spec.keys, crate::commands::Keys::None) {
        let positions = spec.keys.positions(args).unwrap_or_default();
        keys.prefetch(db, &positions.into_iter().filter_map(|at| args.get(at).copied()).collect::<Vec<_>>());
    }
}
