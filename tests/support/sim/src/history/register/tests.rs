//! Tests of the linearizability checker.
//!
//! Notation: `w1 0-3` writes 1 between times 0 and 3, `r1 4-5` reads 1, and `w2 6-` is a write without a
//! response.

use super::*;
use crate::Rng;

fn parse(text: &str) -> Vec<Op> {
    let op = |text: &str| {
        let words: Vec<_> = text[1..].split([' ', '-']).map(|word| word.parse().ok()).collect();
        let did = if text.starts_with('w') { OpKind::Set } else { OpKind::Found };
        Op { did: did(words[0].unwrap()), begun: words[1].unwrap(), ended: words[2] }
    };
    text.split(", ").map(op).collect()
}

#[test]
fn linearizable_histories_are_accepted() {
    for text in [
        "w1 0-9, r1 2-3, r1 4-5",
        "w1 0-1, w2 2-, r1 3-4",
        "w1 0-1, w2 2-, r2 3-4",
        "w1 0-, w2 1-2, r2 3-4, r1 5-6",
        "w1 0-1, r0 1-2",
        "r7 0-",
        "w1 0-5, w2 1-6, r2 2-3, r1 7-8",
        "w0 0-, w0 0-, w1 1-2, r0 3-4, w2 5-6, r0 7-8",
    ] {
        assert!(is_linearizable(&parse(text)), "{text}");
    }
}

#[test]
fn non_linearizable_histories_are_rejected() {
    for text in [
        "w1 0-1, w2 2-3, r1 4-5",
        "w1 0-9, r1 2-3, r0 4-5",
        "r7 0-1",
        "r1 0-1, w1 2-",
        "w1 0-1, w0 2-3, r1 4-5",
        "w1 0-, r1 1-2, w2 3-4, r1 5-6",
        "w1 0-3, w2 0-3, r1 4-5, r2 4-5",
        "w0 0-, w1 1-2, r0 3-4, w2 5-6, r0 7-8",
    ] {
        assert!(!is_linearizable(&parse(text)), "{text}");
    }
}

/// Reference checker: tries every order of the operations.
fn brute_force(left: &[Op], value: u64) -> bool {
    let Some(end) = left.iter().filter_map(|op| op.ended).min() else { return true };
    (0..left.len()).filter(|at| left[*at].begun <= end).any(|at| {
        let rest = [&left[..at], &left[at + 1..]].concat();
        match left[at].did {
            OpKind::Set(value) => brute_force(&rest, value),
            OpKind::Found(found) => found == value && brute_force(&rest, value),
        }
    })
}

/// Generates a linearizable history. About `overlap` operations are concurrent, and a fifth get no response.
fn draw(rng: &mut Rng, ops: u64, values: u64, overlap: u64) -> Vec<Op> {
    let mut value = 0;
    let op = |now| {
        let ended = rng.chance(800).then(|| now + rng.below(overlap));
        let mut did = OpKind::Found(value);
        if rng.chance(500) {
            let new = if rng.chance(100) { 0 } else { rng.below(values) };
            did = OpKind::Set(new);
            if ended.is_some() || rng.chance(500) {
                value = new;
            }
        }
        Op { did, begun: now - rng.below(overlap), ended }
    };
    (overlap..overlap + ops).map(op).collect()
}

#[test]
fn the_checker_agrees_with_a_brute_force_search() {
    let mut right = 0;
    for seed in 0..5000 {
        let (mut rng, values) = (Rng::new(seed), 2 + seed % 3);
        let mut history = draw(&mut rng, 10, values, 1 + seed % 4);
        for _ in 0..2 {
            history[rng.below(10) as usize].did = OpKind::Found(rng.below(values));
        }
        let expected = brute_force(&history, 0);
        assert_eq!(is_linearizable(&history), expected, "{history:?}");
        right += u32::from(expected);
    }
    assert!((1000..4000).contains(&right), "{right}");
}

#[test]
fn a_long_history_with_open_writes_is_checked() {
    let mut history = draw(&mut Rng::new(1), 10_000, u64::MAX, 8);
    assert!(is_linearizable(&history));
    history.extend(parse("w1 0-1, r1 20000-20001"));
    assert!(!is_linearizable(&history));
}
