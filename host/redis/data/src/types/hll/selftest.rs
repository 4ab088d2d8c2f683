//! `PFSELFTEST`: checks register access, agreement of the sparse and dense encodings, and the estimation
//! error.

use super::{DENSE_BYTES, HEADER_BYTES, Hll, REGISTERS, dense_get, dense_set};
use crate::fail::{Answer, Fail};

/// How often all registers are written.
const CYCLES: u8 = 16;
/// Elements that are added. The estimate is checked after 1, 10, 100, ...
const ELEMENTS: u64 = 100_000;

/// Runs the tests; `seed` chooses the elements.
///
/// # Errors
/// The first failed check.
pub fn selftest(seed: u64, sparse_max: usize) -> Answer<()> {
    let failed = |what: String| Err(Fail::text(format!("ERR TESTFAILED {what}")));
    let mut registers = vec![0; DENSE_BYTES - HEADER_BYTES];
    for cycle in 0..CYCLES {
        let value = |at: usize| (at as u64 * 31 + (at >> 6) as u64).wrapping_add(seed) as u8 ^ cycle;
        (0..REGISTERS).for_each(|at| dense_set(&mut registers, at, value(at) & 63));
        let wrong = (0..REGISTERS).find(|at| dense_get(&registers, *at) != value(*at) & 63);
        if let Some(at) = wrong {
            let value = value(at) & 63;
            let got = dense_get(&registers, at);
            return failed(format!("Register {at} should be {value} but is {got}"));
        }
    }

    let mut dense = Hll::new();
    let mut hll = Hll::new();
    dense.make_dense()?;
    let mut look_at = 1;
    for n in 1..=ELEMENTS {
        let element = (n ^ seed).to_le_bytes();
        dense.add(&element, sparse_max)?;
        hll.add(&element, sparse_max)?;
        if n != look_at {
            continue;
        }
        look_at *= 10;

        // An element adds up to four bytes: its value, and the runs on either side.
        if !hll.is_sparse() && 4 * n + 18 < sparse_max as u64 {
            return failed("sparse encoding not used".to_owned());
        }
        let count = dense.count()?;
        if hll.count()? != count {
            return failed("dense/sparse disagree".to_owned());
        }

        // Allow six times the standard error. For ten elements allow 1, because two may share a register.
        let error = count.abs_diff(n);
        let most = if n == 10 { 1.0 } else { (6.0 * 1.04 / (REGISTERS as f64).sqrt() * n as f64).ceil() };
        if error as f64 > most {
            return failed(format!("Too big error. card:{n} abserr:{error}"));
        }
    }
    Ok(())
}
