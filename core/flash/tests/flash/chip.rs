//! A strict NOR flash chip in memory, with counters and power cuts. The benchmark in `tests/bench/flash` uses
//! it too.
//!
//! It panics on a misaligned access, and on a program of a unit that was programmed, even in part, since its
//! last complete erase. A power cut leaves the interrupted operation in one of [`TEARS`] states, some with
//! bits that read differently each time, and one with words that cannot be read, as on flash with ECC.
//!
//! [`Rewrite`] selects other reactions to a second program.

use std::sync::{Arc, Mutex, MutexGuard};

use embedded_storage::nor_flash::{
    ErrorType, MultiwriteNorFlash, NorFlash, NorFlashErrorKind, ReadNorFlash, check_erase, check_read,
    check_write,
};

/// The number of ways in which an operation can be torn.
pub const TEARS: usize = 8;
/// The tear that leaves a program complete but for one unstable bit.
pub const FLICKER: usize = 0;
/// The tear that reads as erased.
pub const BLANK: usize = 1;
/// The tear that leaves random bytes.
pub const NOISE: usize = 5;
const UNREADABLE: usize = 7;

/// SplitMix64.
#[derive(Clone)]
pub struct Rng(pub u64);

impl Rng {
    pub fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ z >> 31) % bound as u64) as usize
    }

    pub fn byte(&mut self) -> u8 {
        self.below(256) as u8
    }

    pub fn bytes(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.byte()).collect()
    }
}

#[derive(Clone)]
pub enum Operation {
    Program(usize, Vec<u8>),
    Erase(usize, usize),
}

/// What a second program of a unit does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Rewrite {
    Panics,
    IsRefused,
    /// It succeeds, and the unit is unreadable.
    Spoils,
    /// It is allowed after a program that was torn without a trace, and leaves an unstable bit.
    IsAllowed,
}

/// In bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    pub read: u64,
    pub programmed: u64,
    pub erased: u64,
}

#[derive(Clone)]
pub struct State {
    pub bytes: Vec<u8>,
    /// For each byte: is a program forbidden?
    spent: Vec<bool>,
    /// Address and mask of the bits that read at random.
    unstable: Vec<(usize, u8)>,
    /// Bytes whose read is an error.
    pub unreadable: Vec<usize>,
    /// Address and mask of a bit that a torn program has charged too little to be read, until the next
    /// program.
    weak: Option<(usize, u8)>,
    /// For each erase block.
    pub erases: Vec<u32>,
    pub traffic: Traffic,
    /// Calls whose buffer is not aligned to 32 bytes.
    pub odd_buffers: usize,
    /// All operations, while it is `Some`.
    pub trace: Option<Vec<Operation>>,
    /// The number of operations that still complete, and the tear of the one after them.
    pub cut: Option<(usize, usize)>,
    pub is_off: bool,
    pub rewrite: Rewrite,
    pub rng: Rng,
}

impl State {
    pub fn run(&mut self, operation: &Operation) -> Result<(), NorFlashErrorKind> {
        if self.is_off {
            return Err(NorFlashErrorKind::Other);
        }
        if let Some(trace) = &mut self.trace {
            trace.push(operation.clone());
        }
        if let Operation::Program(at, bytes) = operation
            && let Some(spent) = (*at..at + bytes.len()).find(|at| self.spent[*at])
        {
            match self.rewrite {
                Rewrite::IsRefused => return Err(NorFlashErrorKind::Other),
                Rewrite::Spoils => self.unreadable.push(spent),
                Rewrite::Panics | Rewrite::IsAllowed => panic!("byte {spent} is programmed twice"),
            }
        }
        let tear = self.cut.take_if(|(left, _)| *left == 0).map(|(_, tear)| tear);
        if let Some((left, _)) = &mut self.cut {
            *left -= 1;
        }
        match *operation {
            Operation::Program(at, ref bytes) => self.program(at, bytes, tear),
            Operation::Erase(from, to) => self.erase(from, to, tear),
        }
        self.is_off = tear.is_some();
        if self.is_off { Err(NorFlashErrorKind::Other) } else { Ok(()) }
    }

    fn program(&mut self, at: usize, bytes: &[u8], tear: Option<usize>) {
        let range = at..at + bytes.len();
        self.spent[range.clone()].fill(true);
        self.traffic.programmed += bytes.len() as u64;
        let weak = self.weak.take_if(|(weak, _)| range.contains(weak));
        let (cells, rng) = (&mut self.bytes[range.clone()], &mut self.rng);
        cells.copy_from_slice(bytes);
        let weak = weak.map(|(weak, mask)| (weak, mask & bytes[weak - at]));
        let Some(tear) = tear else { return self.unstable.extend(weak) };
        let point = rng.below(bytes.len());
        match tear {
            FLICKER => self.unstable.push((at + point, !bytes[point] & bytes[point].wrapping_add(1))),
            BLANK => cells.fill(0xff),
            2 => cells[point..].fill(0xff),
            3 => cells.iter_mut().for_each(|cell| *cell |= rng.byte()),
            4 => self.unstable.extend((point..bytes.len()).map(|i| (at + i, !bytes[i]))),
            NOISE => cells.fill_with(|| rng.byte()),
            UNREADABLE => {
                cells[point..].fill(0xff);
                return self.unreadable.push(at + point);
            }
            _ => {}
        }
        if self.rewrite == Rewrite::IsAllowed && cells.iter().all(|cell| *cell == 0xff) {
            self.spent[range].fill(false);
            self.weak = Some((at + point, !bytes[point] & bytes[point].wrapping_add(1)));
        }
    }

    fn erase(&mut self, from: usize, to: usize, tear: Option<usize>) {
        let block_bytes = self.bytes.len() / self.erases.len();
        self.erases[from / block_bytes..to / block_bytes].iter_mut().for_each(|count| *count += 1);
        self.traffic.erased += (to - from) as u64;
        self.weak.take_if(|(at, _)| (from..to).contains(at));
        self.spent[from..to].fill(tear.is_some());
        let (cells, rng) = (&mut self.bytes[from..to], &mut self.rng);
        let Some(tear) = tear else {
            cells.fill(0xff);
            self.unreadable.retain(|at| !(from..to).contains(at));
            return self.unstable.retain(|(at, _)| !(from..to).contains(at));
        };
        // Mostly near the start, where headers are.
        let point = rng.below(cells.len()) >> rng.below(8);
        match tear {
            FLICKER => self.unstable.push((from + point, !cells[point])),
            BLANK => cells.fill(0xff),
            2 => cells[point..].fill(0xff),
            3 => cells.iter_mut().for_each(|cell| *cell |= rng.byte()),
            // Many chips program all cells before they erase them.
            4 => cells[point..].fill(0),
            NOISE => cells.fill_with(|| rng.byte()),
            UNREADABLE => self.unreadable.extend([from + point, from + rng.below(to - from)]),
            _ => {}
        }
    }

    /// Erases of the most worn block, divided by the mean.
    pub fn wear_ratio(&self) -> f64 {
        let most = self.erases.iter().copied().max().unwrap_or(0);
        f64::from(most) * self.erases.len() as f64 / f64::from(self.erases.iter().sum::<u32>())
    }
}

/// Clones are the same chip.
#[derive(Clone)]
pub struct Chip<const WRITE: usize = 4, const READ: usize = 1, const ERASE: usize = 4096>(Arc<Mutex<State>>);

impl<const WRITE: usize, const READ: usize, const ERASE: usize> Chip<WRITE, READ, ERASE> {
    pub fn blank(capacity: usize) -> Self {
        Self::with_image(vec![0xff; capacity])
    }

    pub fn with_image(bytes: Vec<u8>) -> Self {
        Self(Arc::new(Mutex::new(State {
            spent: bytes.iter().map(|byte| *byte != 0xff).collect(),
            unstable: Vec::new(),
            unreadable: Vec::new(),
            weak: None,
            erases: vec![0; bytes.len() / ERASE],
            traffic: Traffic::default(),
            odd_buffers: 0,
            trace: None,
            cut: None,
            is_off: false,
            rewrite: Rewrite::Panics,
            rng: Rng(0),
            bytes,
        })))
    }

    pub fn with_rewrite(self, rewrite: Rewrite) -> Self {
        self.state().rewrite = rewrite;
        self
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Another chip in the same state, with the power on.
    pub fn restarted(&self) -> Self {
        Self(Arc::new(Mutex::new(State { cut: None, is_off: false, ..self.state().clone() })))
    }
}

impl<const WRITE: usize, const READ: usize, const ERASE: usize> ErrorType for Chip<WRITE, READ, ERASE> {
    type Error = NorFlashErrorKind;
}

impl<const WRITE: usize, const READ: usize, const ERASE: usize> ReadNorFlash for Chip<WRITE, READ, ERASE> {
    const READ_SIZE: usize = READ;

    fn read(&mut self, offset: u32, buf: &mut [u8]) -> Result<(), Self::Error> {
        check_read(self, offset, buf.len()).expect("a valid read");
        let (state, range) = (&mut *self.state(), offset as usize..offset as usize + buf.len());
        state.odd_buffers += usize::from(!buf.as_ptr().addr().is_multiple_of(32));
        if state.is_off || state.unreadable.iter().any(|at| range.contains(at)) {
            return Err(NorFlashErrorKind::Other);
        }
        state.traffic.read += buf.len() as u64;
        buf.copy_from_slice(&state.bytes[range.clone()]);
        for (at, mask) in state.unstable.iter().filter(|(at, _)| range.contains(at)) {
            buf[at - range.start] ^= mask & state.rng.byte();
        }
        Ok(())
    }

    fn capacity(&self) -> usize {
        self.state().bytes.len()
    }
}

impl<const WRITE: usize, const READ: usize, const ERASE: usize> NorFlash for Chip<WRITE, READ, ERASE> {
    const WRITE_SIZE: usize = WRITE;
    const ERASE_SIZE: usize = ERASE;

    fn erase(&mut self, from: u32, to: u32) -> Result<(), Self::Error> {
        check_erase(self, from, to).expect("a valid erase");
        self.state().run(&Operation::Erase(from as usize, to as usize))
    }

    fn write(&mut self, offset: u32, bytes: &[u8]) -> Result<(), Self::Error> {
        check_write(self, offset, bytes.len()).expect("a valid program");
        self.state().odd_buffers += usize::from(!bytes.as_ptr().addr().is_multiple_of(32));
        self.state().run(&Operation::Program(offset as usize, bytes.to_vec()))
    }
}

/// Holds only with [`Rewrite::IsAllowed`].
impl<const WRITE: usize, const READ: usize, const ERASE: usize> MultiwriteNorFlash
    for Chip<WRITE, READ, ERASE>
{
}
