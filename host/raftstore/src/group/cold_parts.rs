//! Divides the disk reads of a parked command among several jobs, so that they overlap within one region.
//!
//! A part only names rows to load. It is never evaluated at the leader.

use nokv_proto::v1::request::Command;
use nokv_proto::v1::{Commit, Prewrite, Run, Write};

use super::coprocessor::Evaluator;

pub(super) const PARTS_MAX: usize = 8;
/// Fewer keys are not worth waking another thread.
const PART_KEYS_MIN: usize = 4;

fn chunks<T: Clone>(items: &[T], part: impl Fn(Vec<T>) -> Command) -> Vec<Command> {
    let len = items.len().div_ceil(PARTS_MAX).max(PART_KEYS_MIN);
    items.chunks(len).map(|chunk| part(chunk.to_vec())).collect()
}

/// Returns commands that together read the rows of `command`. Empty if it cannot be divided.
pub(super) fn divide(command: &Command, evaluator: Option<&dyn Evaluator>) -> Vec<Command> {
    match (command, evaluator) {
        (Command::Write(all), _) => chunks(&all.mutations, |mutations| {
            Command::Write(Write { start: all.start, mutations, ..Write::default() })
        }),
        (Command::Prewrite(all), _) => chunks(&all.mutations, |mutations| {
            Command::Prewrite(Prewrite { start: all.start, mutations, ..Prewrite::default() })
        }),
        (Command::Commit(all), _) => {
            chunks(&all.keys, |keys| Command::Commit(Commit { start: all.start, keys, ..Commit::default() }))
        }
        (Command::Run(all), Some(evaluator)) => {
            let programs = evaluator.divide(&all.program, PARTS_MAX).into_iter().flatten();
            programs.map(|program| Command::Run(Run { program, ..all.clone() })).collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::validate::keys_of;

    #[test]
    fn divide_puts_each_key_in_one_of_a_bounded_number_of_parts() {
        for (count, expected) in [(4_u8, 1), (9, 3), (201, PARTS_MAX)] {
            let keys = (0..count).map(|key| vec![key].into()).collect();
            let command = Command::Commit(Commit { keys, ..Commit::default() });
            let parts = divide(&command, None);
            assert_eq!(parts.len(), expected);
            assert!(parts.iter().flat_map(keys_of).eq(keys_of(&command)));
        }
    }
}
