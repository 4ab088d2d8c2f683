//! Finds the keys and members that a command will read, so that they can be fetched together.

use crate::catalog::Spec;
use crate::commands::Keys;
use crate::store::keyspace::Keyspace;

/// The first argument that names a member, and the distance to the next one.
pub fn members_of(command: &str) -> Option<(usize, usize)> {
    match command {
        "sadd" | "srem" | "sismember" | "smismember" | "hget" | "hmget" | "hdel" | "hexists" | "zrem"
        | "zscore" | "zmscore" => Some((2, 1)),
        "hset" | "hmset" | "hsetnx" | "hincrby" => Some((2, 2)),
        "zadd" | "zincrby" => Some((3, 2)),
        _ => None,
    }
}

/// On a cluster: fetches a command's keys in one round trip and its members in another, instead of one by one.
pub(crate) fn for_command(keys: &Keyspace, db: u8, spec: &Spec, args: &[&[u8]]) {
    if args.len() <= 3 {
        return;
    }
    if let Some((first, step)) = members_of(spec.name) {
        let members: Vec<&[u8]> = args.iter().skip(first).step_by(step).copied().collect();
        if members.len() > 1 {
            keys.prefetch_members(db, args[1], &members);
        }
    } else if !matches!(spec.keys, Keys::None | Keys::Range { last: 1, .. }) {
        let positions = spec.keys.positions(args).unwrap_or_default();
        keys.prefetch(db, &positions.into_iter().filter_map(|at| args.get(at).copied()).collect::<Vec<_>>());
    }
}
