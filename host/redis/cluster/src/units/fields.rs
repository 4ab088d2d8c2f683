//! Encodes a borrowed unit as a `RedisCommand`. The generated message would need a copy of every argument
//! first.

use nokv_proto::v1::RedisWatch;
use nokv_proto::{Bytes, Message};
use nokv_redis_data::store::backend::Table;
use nokv_redis_data::unit::{Args, Multi, Unit, Watched};

/// The protobuf tags of the length-delimited fields 1 to 3.
pub(super) const FIRST: u8 = 1 << 3 | 2;
const SECOND: u8 = 2 << 3 | 2;
const THIRD: u8 = 3 << 3 | 2;

/// The size of a field with `len` bytes of content.
pub(super) const fn size(len: usize) -> usize {
    2 + (len | 1).ilog2() as usize / 7 + len
}

/// Writes the tag and the length of a field.
pub(super) fn begin(out: &mut Vec<u8>, tag: u8, mut len: usize) {
    out.push(tag);
    while len >= 0x80 {
        out.push(len as u8 | 0x80);
        len >>= 7;
    }
    out.push(len as u8);
}

pub(super) fn write_bytes(out: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    begin(out, tag, bytes.len());
    out.extend_from_slice(bytes);
}

fn args_len(args: &Args) -> usize {
    args.iter().map(|arg| size(arg.len())).sum()
}

fn watch_of(Watched { db, condition, existed, is_dirty }: &Watched) -> RedisWatch {
    RedisWatch {
        db: (*db).into(),
        space: if let Table::Keys(space) = condition.table { space.into() } else { 0 },
        key: Bytes::copy_from_slice(&condition.key),
        since: condition.since,
        existed: *existed,
        dirty: *is_dirty,
    }
}

fn multi_len(multi: &Multi) -> usize {
    let watches = multi.watches.iter().map(|watched| watch_of(watched).encoded_len());
    multi.commands.iter().map(args_len).chain(watches).map(size).sum()
}

/// The size of the content of a unit's `RedisCommand`.
pub(super) fn unit_len(Unit { args, multi, ready }: &Unit) -> usize {
    args_len(args) + multi.iter().map(multi_len).chain(ready.iter().map(Vec::len)).map(size).sum::<usize>()
}

/// Writes a unit as an element of `RedisBatch.commands`.
pub(super) fn write_unit(out: &mut Vec<u8>, unit: &Unit) {
    begin(out, FIRST, unit_len(unit));
    for arg in unit.args.iter() {
        write_bytes(out, FIRST, arg);
    }
    if let Some(multi) = &unit.multi {
        begin(out, SECOND, multi_len(multi));
        for args in &multi.commands {
            begin(out, FIRST, args_len(args));
            for arg in args.iter() {
                write_bytes(out, FIRST, arg);
            }
        }
        for watched in &multi.watches {
            write_bytes(out, SECOND, &watch_of(watched).encode_to_vec());
        }
    }
    if let Some(key) = &unit.ready {
        write_bytes(out, THIRD, key);
    }
}

#[cfg(test)]
mod tests {
    use nokv_proto::v1::{RedisArgs, RedisBatch, RedisCommand, RedisMulti};
    use nokv_redis_data::store::backend::Unchanged;

    use super::*;

    #[test]
    fn a_unit_is_encoded_like_the_generated_message() {
        for len in [0, 1, 120, 127, 128, 16_383, 16_384] {
            let arg = vec![7; len];
            let bytes = Bytes::from(vec![7; len]);
            let condition = Unchanged { table: Table::Keys(3), key: arg.clone(), since: 9 };
            let watched = Watched { db: 2, condition, existed: true, is_dirty: false };
            let multi = RedisMulti {
                commands: vec![RedisArgs { args: vec![bytes.clone(); 2] }; 2],
                watches: vec![watch_of(&watched)],
            };
            let command =
                RedisCommand { args: vec![bytes.clone()], multi: Some(multi), ready: Some(bytes.clone()) };
            let multi =
                Multi { commands: vec![vec![bytes.clone(); 2]; 2], watches: vec![watched], is_broken: false };
            let unit = Unit { args: vec![bytes], multi: Some(multi), ready: Some(arg) };
            let mut out = Vec::new();
            write_unit(&mut out, &unit);
            assert_eq!(out, RedisBatch { commands: vec![command], ..RedisBatch::default() }.encode_to_vec());
            assert_eq!(out.len(), size(unit_len(&unit)));
        }
    }
}
