use proptest::prelude::*;

use super::*;

const SPARSE_MAX: usize = 3000;

/// FNV-1a of the string, which says whether it is the one that Redis has.
fn sum(hll: &Hll) -> u64 {
    hll.0
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |sum, byte| (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

fn filled(name: &str, count: usize) -> Hll {
    let mut hll = Hll::new();
    for n in 0..count {
        hll.add(format!("{name}{n}").as_bytes(), SPARSE_MAX).expect("a sound one");
    }
    hll
}

#[test]
fn strings_and_estimates_are_those_of_redis() {
    // Sums and estimates of what Redis 7.0.15 stores for the same elements.
    for (name, count, len, redis, estimate) in [
        ("a", 1, 21, 0x35c4_38d3_fe7c_99a1, 1),
        ("b", 100, 279, 0x235a_b9e5_4f92_1e6f, 100),
        ("c", 700, 1403, 0x4dfd_ff28_fc90_66f1, 700),
        ("d", 1500, 2699, 0x541b_e038_9b88_926f, 1495),
        ("e", 20_000, 12_304, 0x075d_2639_6862_b2bf, 19_901),
    ] {
        let mut hll = filled(name, count);
        assert_eq!((hll.0.len(), sum(&hll)), (len, redis), "{name}");
        assert_eq!(hll.count().expect("a sound one"), estimate);
        assert_eq!(hll.stored_count(), Some(estimate));
    }
}

#[test]
fn sparse_and_dense_encodings_hold_the_same_registers() {
    let mut hll = filled("x", 900);
    let (mut sparse, mut dense) = ([0; REGISTERS], [0; REGISTERS]);
    hll.merge_into(&mut sparse).expect("a sound one");
    assert_eq!(hll.make_dense().ok(), Some(true));
    hll.merge_into(&mut dense).expect("a sound one");
    assert!(sparse == dense && dense.iter().any(|value| *value > 5));
    assert_eq!(hll.make_dense().ok(), Some(false));
}

#[test]
fn truncated_sparse_run_is_corruption() {
    let mut hll = Hll::new();
    hll.0.pop();
    assert!(hll.count().is_err() && hll.add(b"a", SPARSE_MAX).is_err() && hll.make_dense().is_err());
}

proptest! {
    #[test]
    fn corruption_is_reported_without_a_panic(
        count in 0..400usize,
        damage in prop::collection::vec((0..2000usize, any::<u8>()), 1..6),
        cut in 0..20usize,
    ) {
        let mut bytes = filled("p", count).into_bytes();
        for (at, byte) in damage {
            let at = at % bytes.len();
            bytes[at] = byte;
        }
        bytes.truncate(bytes.len() - cut.min(bytes.len()));
        if let Ok(mut hll) = Hll::from_bytes(bytes) {
            let is_sound = hll.count().is_ok();
            prop_assert_eq!(hll.clone().make_dense().is_ok(), is_sound);
            for n in 0..50 {
                let _ = hll.add(&[n], 300);
            }
            let _ = hll.take_over(&[33; REGISTERS], SPARSE_MAX);
        }
    }

    #[test]
    fn any_dense_registers_have_an_estimate(value in 0..64u8, others in 0..64u8, at in 0..REGISTERS) {
        let mut all = [others; REGISTERS];
        all[at] = value;
        prop_assert!(i64::try_from(estimate(&all)).is_ok());
    }
}
