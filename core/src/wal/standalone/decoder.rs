//! Payload decoding hooks for log readers.
//!
//! For applications that wrap their records: see [`LogReader::with_decoder`].
//!
//! [`LogReader::with_decoder`]: crate::wal::LogReader::with_decoder

use alloc::vec::Vec;

use crate::error::Result;

/// Turns the bytes of a record into what the reader hands out.
///
/// ```
/// use nokv_core::wal::RecordDecoder;
///
/// /// Leaves out a tag of one byte.
/// struct Untag;
/// impl RecordDecoder for Untag {
///     fn decode<'a>(&self, payload: &'a [u8], _: &'a mut Vec<u8>) -> nokv_core::Result<&'a [u8]> {
///         Ok(payload.get(1..).unwrap_or_default())
///     }
/// }
/// # assert_eq!(Untag.decode(b"-x", &mut Vec::new()).unwrap(), b"x");
/// ```
pub trait RecordDecoder: Send + Sync {
    /// Returns a slice of `payload` or of `scratch`, which is initially empty.
    ///
    /// # Errors
    /// The reader returns the error without advancing.
    fn decode<'a>(&self, payload: &'a [u8], scratch: &'a mut Vec<u8>) -> Result<&'a [u8]>;
}

/// Returns payloads unchanged.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoopDecoder;

impl RecordDecoder for NoopDecoder {
    fn decode<'a>(&self, payload: &'a [u8], _: &'a mut Vec<u8>) -> Result<&'a [u8]> {
        Ok(payload)
    }
}
