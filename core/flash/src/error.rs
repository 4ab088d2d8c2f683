//! Why a chip cannot be mounted or formatted.

use alloc::string::ToString;

use nokv_core::Error;
use nokv_core::vfs::IoError;

/// An error of [`FlashVfs::mount`](crate::FlashVfs::mount) or [`FlashVfs::format`](crate::FlashVfs::format).
///
/// Except after [`MountError::Driver`], nothing on the chip was changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MountError {
    /// The driver's sizes are outside the limits. Names the limit.
    #[error("unsupported flash: {0}")]
    UnsupportedChip(&'static str),
    /// The chip, or the part by which it has grown, is not blank and was not written by this crate.
    #[error("the flash holds other data; format it to discard that data")]
    Foreign,
    /// The journal is damaged in a way that no power cut explains.
    #[error("the flash journal is damaged at byte {offset}")]
    Damaged {
        /// Address on the chip.
        offset: u32,
    },
    /// The chip was formatted with a format version that this build cannot read.
    #[error("the flash has format version {0}, which this build cannot read")]
    UnsupportedVersion(u8),
    /// The chip was formatted with a larger capacity, or with another size of blocks or write units.
    #[error("the flash was formatted with another capacity, erase size or write size")]
    GeometryChanged,
    /// The driver failed. The code is 1 for `NotAligned`, 2 for `OutOfBounds` and 3 for any other error.
    #[error("the flash driver failed: {0}")]
    Driver(#[from] IoError),
}

impl From<MountError> for Error {
    fn from(error: MountError) -> Self {
        match error {
            MountError::Driver(source) => Self::io("mount", "flash", source),
            MountError::Damaged { offset } => {
                Self::corrupt("flash", offset.into(), "expected a journal record")
            }
            other => Self::InvalidArgument(other.to_string()),
        }
    }
}
