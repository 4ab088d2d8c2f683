//! Commands of whole databases.

use super::args::{is, parse_integer};
use super::{Answer, Call, Command, Fail, Flags, Reply};
use nokv_core::formats::redis::SPACES;

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "flushdb",
        flags: Flags::WRITE,
        handler: flushdb,
        group: "server",
        summary: "Empties the selected database; ASYNC and SYNC are equivalent.",
        usage: "[ASYNC | SYNC]",
        ..Command::NEW
    },
    Command {
        name: "flushall",
        flags: Flags::WRITE,
        handler: flushall,
        group: "server",
        summary: "Empties every database; ASYNC and SYNC are equivalent.",
        usage: "[ASYNC | SYNC]",
        ..Command::NEW
    },
    Command {
        name: "swapdb",
        arity: 3,
        flags: Flags::WRITE.and(Flags::FAST),
        handler: swapdb,
        group: "server",
        since: "4.0.0",
        summary: "Exchanges the numbers of two databases without moving data.",
        usage: "index1 index2",
        ..Command::NEW
    },
];

/// Validates `ASYNC` or `SYNC`. They are equivalent here, because a flush does not free keys one by one.
fn check_way(call: &Call<'_>) -> Answer<()> {
    match call.args {
        [_] => Ok(()),
        [_, way] if is(way, "async") || is(way, "sync") => Ok(()),
        _ => Err(Fail::SYNTAX),
    }
}

fn flushdb(call: &mut Call<'_>) -> Answer<Reply> {
    check_way(call)?;
    call.spare_watched(&[call.db])?;
    call.keys.flush(call.db)?;
    Ok(Reply::Ok)
}

fn flushall(call: &mut Call<'_>) -> Answer<Reply> {
    check_way(call)?;
    call.spare_watched(&std::array::from_fn::<u8, SPACES, _>(|db| db as u8))?;
    call.keys.flush_all();
    Ok(Reply::Ok)
}

fn swapdb(call: &mut Call<'_>) -> Answer<Reply> {
    let number =
        |arg: &[u8], wrong| parse_integer(arg).filter(|n| i32::try_from(*n).is_ok()).ok_or(Fail::of(wrong));
    let first = number(call.args[1], "ERR invalid first DB index")?;
    let second = number(call.args[2], "ERR invalid second DB index")?;
    let database = |number: i64| {
        let db = u8::try_from(number).ok().filter(|db| usize::from(*db) < SPACES);
        db.ok_or(Fail::of("ERR DB index is out of range"))
    };
    let first = database(first)?;
    let second = database(second)?;
    if first != second {
        call.swap_watched(first, second)?;
        call.keys.swap(first, second);
    }
    Ok(Reply::Ok)
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn databases_are_emptied_and_swapped() {
        Bench::new().script(
            r#"
            > SET a 1
            +OK
            > SELECT 1
            +OK
            > SET b 1
            +OK
            > SET c 1
            +OK
            > SWAPDB 0 1
            +OK
            > DBSIZE
            :1
            > SWAPDB a 1
            -ERR invalid first DB index
            > SWAPDB 0 b
            -ERR invalid second DB index
            > SWAPDB 0 16
            -ERR DB index is out of range
            > FLUSHDB FOO
            -ERR syntax error
            > FLUSHDB ASYNC
            +OK
            > DBSIZE
            :0
            > SELECT 0
            +OK
            > DBSIZE
            :2
            > FLUSHALL SYNC
            +OK
            > DBSIZE
            :0
            "#,
        );
    }
}
