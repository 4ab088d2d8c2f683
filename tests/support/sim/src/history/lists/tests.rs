//! Tests of the checkers of snapshot isolation and serializability.
//!
//! Notation: `x+1` appends 1 to list x, `x=12` reads [1, 2], `!` marks an abort and `?` an unknown outcome.
//! Transactions separated by `|` are concurrent. Transactions after a `;` begin when all earlier ones have
//! ended.

use super::*;
use crate::Rng;

const WRONG: &[(&str, &str)] = &[
    ("G0", "x+1 y+1 | x+2 y+2 ; x=12 y=21"),
    ("G0", "x+1 y+2 | y+1 z+2 | z+1 x+2 ; x=12 y=12 z=12"),
    ("G0", "x+1 x+3 | x+2 ; x=123"),
    ("G0", "x+1 ; x+2 ; x=21"),
    ("G0", "x+1 y+1 ? | x+2 y+2 ? ; x=12 y=21"),
    ("G1a", "x+1 ! | x=1"),
    ("G1a", "x+1 ! ; x+2 ; x=12"),
    ("G1a", "x+1 ! | x+2 x+3 | x=1 ; x=23"),
    ("G1b", "x+1 x+2 | x=1"),
    ("G1b", "x+1 x+2 ? | x=1 ; x=12"),
    ("G1c", "x+1 y=1 | y+1 x=1"),
    ("G1c", "x+1 y=1 | x+2 y+1 ; x=12"),
    ("G1c", "x+1 z=1 | y+1 x=1 | z+1 y=1"),
    ("G1c", "x=1 ; x+1"),
    ("G-single", "x+1 y+1 | x= y=1"),
    ("G-single", "x+1 | x= x=1"),
    ("G-single", "x+1 ; x= ; x=1"),
    ("G-single", "x+1 ? ; x=1 ; x="),
    ("G-single", "x+1 y+1 ? ; x=1 ; y="),
    ("G-single", "x+1 | x= x+2 ; x=12"),
    ("G-single", "x+1 | x=1 y+1 | y=1 x="),
    ("G-single", "x+1 y+1 | x=1 y= !"),
    ("G-single", "x= y=1 ? | x+1 ; y+1"),
    ("G-nonadjacent", "x+1 | y+1 | x=1 y= | x= y=1"),
    ("G-nonadjacent", "x+1 | y+1 | z+1 | x=1 y= | y=1 z= | z=1 x="),
    ("G-nonadjacent", "x+1 a+1 | y+1 b+1 | a+2 y= | b+2 x= ; a=12 b=12"),
    ("lost update", "x= x+1 | x= x+2"),
    ("lost update", "x+1 ; x=1 x+2 | x=1 x+3 ; x=13"),
    ("lost update", "x+1 x=1 ? | x+2 x=2 ; x=12"),
    ("lost element", "x+1 ; x="),
    ("lost element", "x+1 ; x+2 ; x=2"),
    ("lost element", "x+1 y+1 ; x=1 y="),
    ("lost element", "x+1 x+2 ? ; x=2"),
    ("doubled element", "x+1 ; x=11"),
    ("doubled element", "x+1 ? ; x+2 ; x=121"),
    ("invented element", "x=1"),
    ("invented element", "x+1 ; y=1"),
    ("incompatible order", "x+1 | x+2 | x=12 | x=21"),
    ("incompatible order", "x+1 ? | x+2 ? ; x=1 ; x=2"),
    ("incompatible order", "x+1 x+2 ; x=21"),
    ("own writes", "x+1 x="),
    ("own writes", "x+1 x+2 x=1"),
    ("own writes", "x=1 x+1"),
    ("own writes", "x+1 x=12 | x+2"),
    ("bad history", "x+1 | x+1"),
];

const RIGHT: &[&str] = &[
    // Valid histories in which transactions run one after another.
    "",
    "x=",
    "x+1 ; x=1",
    "x+1 ; x+2 ; x=12",
    "x= x+1 x=1 x+2 x=12 ; x=12",
    "x+1 y+1 ; x=1 y=1",
    "x= x+1 ; x=1 x+2 ; x=12 x+3",
    "x+1 ; x=1 ; x+2 ; x+3",
    // Valid histories with concurrent transactions.
    "x+1 | x=",
    "x+1 | x=1",
    "x+1 | x= x= ; x=1",
    "x+1 | x+2 ; x=21",
    "x+1 y+1 | x+2 y+2 ; x=21 y=21",
    "x+1 x+2 | x+3 ; x=312",
    "x+1 y+1 | x= y= | x=1 y=1",
    "x+1 | y+1 | x=1 y= | x=1 y=1",
    "x=1 x+2 | x= x+1",
    "x= x+1 | x+2 ; x=12",
    // Histories with write skew, which snapshot isolation allows. The last adds a reader that observes the
    // anomaly.
    "x= y+1 | y= x+1 ; x=1 y=1",
    "x= y= x+1 | x= y= y+1",
    "x= y+1 | y= z+1 | z= x+1",
    "x= y= x+1 | y= y+1 | x= y=1 ; x=1",
    // Valid histories with aborted transactions.
    "x+1 ! ; x=",
    "x+1 x=1 ! ; x+2 ; x=2",
    "x= x+1 | x= x+2 ! ; x=1",
    "x+1 ; x=1 y+1 ! ; y=",
    // Valid histories with transactions whose outcome is unknown.
    "x+1 ? ; x=",
    "x+1 ? ; x=1",
    "x+1 ? ; x= ; x=1",
    "x+1 ? ; x+2 ; x=21",
    "x= x+1 x=1 ? | x= x+2 ; x=2",
    "x+1 y+1 ? ; y= ; x=1 ; y=1",
    "x=1 ? ; x+1",
];

fn parse(text: &str) -> Vec<Txn> {
    let mut history = Vec::new();
    for (phase, begun) in text.split(';').zip((0..).step_by(2)) {
        for words in phase.split('|') {
            let mut txn = Txn { steps: Vec::new(), begun, end: End::Committed(begun + 1) };
            for word in words.split_whitespace().map(str::as_bytes) {
                let key = word[0].into();
                let list: Vec<u64> = word.iter().skip(2).map(|digit| (digit - b'0').into()).collect();
                match word {
                    b"!" => txn.end = End::Aborted,
                    b"?" => txn.end = End::Unknown,
                    [_, b'+', _] => txn.steps.push(Step::Append { key, value: list[0] }),
                    [_, b'=', ..] => txn.steps.push(Step::Read { key, list }),
                    _ => panic!("{words}"),
                }
            }
            history.push(txn);
        }
    }
    history
}

#[test]
fn anomalous_histories_are_rejected_with_the_anomalys_name() {
    for (name, text) in WRONG {
        let said = check(&parse(text)).expect_err(text).to_string();
        assert!(said.starts_with(&format!("{name}: ")) && said.contains("\n  T"), "{text}: {said}");
    }
}

#[test]
fn right_histories_are_accepted() {
    for text in RIGHT {
        assert_eq!(check(&parse(text)), Ok(()), "{text}");
    }
}

type Lists = BTreeMap<u64, Vec<u64>>;

/// Executes a transaction's reads and appends on the model database `lists`. Returns the same operations with
/// the results of the reads filled in.
fn run(steps: &[Step], lists: &mut Lists) -> Vec<Step> {
    let step = |step: &Step| match *step {
        Step::Read { key, .. } => Step::Read { key, list: lists.get(&key).cloned().unwrap_or_default() },
        Step::Append { key, value } => {
            lists.entry(key).or_default().push(value);
            step.clone()
        }
    };
    steps.iter().map(step).collect()
}

/// Brute-force reference checker for snapshot isolation: tries every commit order and every snapshot for the
/// transactions in `left`. `done` holds, for each transaction already ordered, its outcome and the database
/// state after it.
fn brute_force(left: &[&Txn], done: &mut Vec<(End, Lists)>) -> bool {
    let fits = |at: usize| {
        let (txn, rest) = (left[at], [&left[..at], &left[at + 1..]].concat());
        let is_before = |end| matches!(end, End::Committed(ended) if ended < txn.begun);
        if rest.iter().any(|other| is_before(other.end)) {
            return false;
        }
        let oldest = done.iter().rposition(|(end, _)| is_before(*end)).unwrap_or(0);
        let choices: &[bool] = match txn.end {
            End::Committed(_) => &[true],
            End::Aborted => &[false],
            End::Unknown => &[true, false],
        };
        choices.iter().any(|&commits| {
            let mut now = done[done.len() - 1].1.clone();
            let has_snapshot = done[oldest..].iter().any(|(_, then)| {
                let conflicts =
                    |step: &Step| matches!(step, Step::Append { key, .. } if then.get(key) != now.get(key));
                !(commits && txn.steps.iter().any(conflicts))
                    && run(&txn.steps, &mut then.clone()) == txn.steps
            });
            if commits {
                run(&txn.steps, &mut now);
            }
            done.push((txn.end, now));
            let fits = has_snapshot && brute_force(&rest, done);
            done.pop();
            fits
        })
    };
    left.is_empty() || (0..left.len()).any(fits)
}

fn draw_steps(rng: &mut Rng, txn: u64, keys: u64) -> Vec<Step> {
    let values = 4 * txn..=4 * txn + rng.below(3);
    let step = |value| match (rng.below(keys), rng.chance(500)) {
        (key, true) => Step::Append { key, value },
        (key, false) => Step::Read { key, list: Vec::new() },
    };
    values.map(step).collect()
}

/// Generates a history of a faulty database: stale and mixed snapshots, ignored conflicts, and wrongly
/// reported outcomes.
fn draw_sloppy(rng: &mut Rng) -> Vec<Txn> {
    let mut versions = vec![Lists::new()];
    let mut history = Vec::new();
    for at in 0..4 {
        let mut old = |key| Some((key, versions[(at - rng.below(at + 1) / 2) as usize].get(&key)?.clone()));
        let mut snapshot = (0..2).filter_map(&mut old).collect();
        let steps = run(&draw_steps(rng, at, 2), &mut snapshot);
        let begun = at + rng.below(4);
        let (end, takes_effect) = match rng.below(8) {
            0 => (End::Aborted, 100),
            1 => (End::Unknown, 500),
            _ => (End::Committed(begun + rng.below(4)), 970),
        };
        let mut now = versions[at as usize].clone();
        if rng.chance(takes_effect) {
            run(&steps, &mut now);
        }
        versions.push(now);
        history.push(Txn { steps, begun, end });
    }
    let steps = run(&[0, 1].map(|key| Step::Read { key, list: Vec::new() }), &mut versions[4]);
    history.push(Txn { steps, begun: 20, end: End::Committed(21) });
    history
}

#[test]
fn the_checker_agrees_with_a_brute_force_search() {
    let agreed = |history: &[Txn]| {
        let txns: Vec<&Txn> = history.iter().collect();
        let expected = brute_force(&txns, &mut vec![(End::Aborted, Lists::new())]);
        assert_eq!(check(history).is_ok(), expected, "{history:?}");
        expected
    };
    let right = (0..3000).filter(|seed| agreed(&draw_sloppy(&mut Rng::new(*seed)))).count();
    assert!((600..2400).contains(&right), "{right}");
    assert!(RIGHT.iter().all(|text| agreed(&parse(text))));
    assert!(WRONG.iter().all(|(name, text)| *name == "bad history" || !agreed(&parse(text))));
}

#[test]
fn one_stale_read_among_thousands_is_found_and_shown_briefly() {
    let (mut rng, mut lists) = (Rng::new(1), Lists::new());
    let txn = |at| {
        let steps = run(&draw_steps(&mut rng, at, 50), &mut lists);
        Txn { steps, begun: at, end: End::Committed(at + 5) }
    };
    let mut history: Vec<Txn> = (0..5000).map(txn).collect();
    assert_eq!(check(&history), Ok(()));
    let steps = vec![Step::Read { key: 0, list: lists[&0][..1].to_vec() }];
    history.push(Txn { steps, begun: 2500, end: End::Committed(2501) });
    let said = check(&history).unwrap_err().to_string();
    assert!(said.starts_with("G-single") && said.contains("T5000") && said.lines().count() < 6, "{said}");
}

/// Brute-force reference checker for strict serializability: tries every order of the transactions in `left`.
fn has_serial_order(left: &[&Txn], lists: &Lists) -> bool {
    let fits = |at: usize| {
        let (txn, rest, mut after) = (left[at], [&left[..at], &left[at + 1..]].concat(), lists.clone());
        let is_before = |other: &&Txn| matches!(other.end, End::Committed(ended) if ended < txn.begun);
        !rest.iter().any(is_before)
            && run(&txn.steps, &mut after) == txn.steps
            && ((txn.end != End::Aborted && has_serial_order(&rest, &after))
                || (!matches!(txn.end, End::Committed(_)) && has_serial_order(&rest, lists)))
    };
    left.is_empty() || (0..left.len()).any(fits)
}

#[test]
fn brute_force_agrees_on_serializability() {
    let drawn = (0..3000).map(|seed| draw_sloppy(&mut Rng::new(seed)));
    let written = RIGHT.iter().chain(WRONG.iter().map(|(_, text)| text)).filter(|text| **text != "x+1 | x+1");
    let (mut right, mut skewed) = (0, 0);
    for history in drawn.chain(written.map(|text| parse(text))) {
        let expected = has_serial_order(&Vec::from_iter(&history), &Lists::new());
        assert_eq!(check_serializable(&history, &Constraints::default()).is_ok(), expected, "{history:?}");
        right += usize::from(expected);
        skewed += usize::from(!expected && check(&history).is_ok());
    }
    assert!(right > 600 && skewed >= 4, "{right}, {skewed}");
}

fn anomaly(text: &str, constraints: &Constraints) -> Option<String> {
    let said = check_serializable(&parse(text), constraints).err()?.to_string();
    said.split(':').next().map(str::to_owned)
}

#[test]
fn a_session_takes_effect_in_order() {
    let constraints = Constraints { sessions: vec![vec![0, 1, 2]], ..Constraints::default() };
    for (text, expected) in [
        ("x+1 | z+1 | y+1 | x=1 y=", None),
        ("x+1 | z+1 | y+1 | x= y=1", Some("G-single")),
        ("x+1 | z+1 ! | y+1 | x= y=1", Some("G-single")),
        ("x+1 | z+1 | x+2 ; x=21", Some("G0")),
        ("x+1 | z+1 | x=", Some("G-single")),
        ("x=1 | z+1 | x+1", Some("G1c")),
        ("x+1 ? | z+1 ? | y+1 ? ; x= y=1", None),
        ("x+1 ? | z+1 ? | y+1 ? ; x= y=1 ; x=1", Some("G-single")),
    ] {
        assert_eq!(anomaly(text, &constraints).as_deref(), expected, "{text}");
        assert_eq!(anomaly(text, &Constraints::default()), None, "{text}");
    }
}

#[test]
fn key_scans_see_no_phantoms() {
    // The first transaction has listed x.
    let constraints = Constraints { listed: vec![(0, b'x'.into())], ..Constraints::default() };
    for (text, expected) in [
        ("y= | x+1 | y+1 ; x=1 y=1", None),
        ("y= | x+1 ?", None),
        ("y= | x+1 y+1 ; x=1 y=1", Some("G-single")),
        ("y= ; x+1 ; x=1", Some("G1c")),
        ("y= z+1 | z= y+1 | x+1 ; x=1 y=1 z=1", Some("G2")),
        ("y=", Some("invented key")),
        ("y= | x+1 !", Some("invented key")),
        ("x+1 | x+2 ; x=12", Some("invented key")),
    ] {
        assert_eq!(anomaly(text, &constraints).as_deref(), expected, "{text}");
    }
}
