//! Former names of public items, kept so that existing programs compile.

use nokv_vfs_mem::MemFs;

use crate::simulation::{Failure, Plan, WorkloadContext};
use crate::{Rng, World};

/// Former name of [`Rng`].
#[deprecated(note = "renamed to `Rng`")]
pub type Dice = Rng;

/// Former name of [`crate::simulation`].
#[deprecated(note = "renamed to `simulation`")]
pub mod storm {
    pub use crate::simulation::{
        Failure, Part, Plan, Report, Stats as Tally, Workload as Guests, WorkloadContext as Visit,
    };
}

pub(crate) mod history {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `OpKind`")]
    pub use crate::history::OpKind as Did;
}

impl World {
    /// Former name of [`Self::rng`].
    #[deprecated(note = "renamed to `rng`")]
    pub const fn dice(&mut self) -> &mut Rng {
        self.rng()
    }

    /// Former name of [`Self::fingerprint`].
    #[deprecated(note = "renamed to `fingerprint`")]
    pub const fn print(&self) -> u64 {
        self.fingerprint()
    }

    /// Former name of [`Self::incarnation`].
    #[deprecated(note = "renamed to `incarnation`")]
    pub fn life(&self, id: u64) -> Option<u64> {
        self.incarnation(id)
    }

    /// Former name of [`Self::resume`].
    #[deprecated(note = "renamed to `resume`")]
    pub fn go_on(&mut self, id: u64) {
        self.resume(id);
    }

    /// Former name of [`Self::roll_back_disk`].
    #[deprecated(note = "renamed to `roll_back_disk`")]
    pub fn set_disk_back(&mut self, id: u64, older: MemFs) {
        self.roll_back_disk(id, older);
    }

    /// Former name of [`Self::restore_disk`].
    #[deprecated(note = "renamed to `restore_disk`")]
    pub fn return_disk(&mut self, id: u64) {
        self.restore_disk(id);
    }
}

impl Plan {
    /// Former name of [`Self::from_seed`].
    #[deprecated(note = "renamed to `from_seed`")]
    pub fn drawn(seed: u64, operations: u64) -> Self {
        Self::from_seed(seed, operations)
    }
}

impl Failure {
    /// Former name of [`Self::append_test`].
    #[deprecated(note = "renamed to `append_test`")]
    pub fn leave_test(&self, path: &str) -> std::io::Result<()> {
        self.append_test(path)
    }
}

impl WorkloadContext {
    /// Former name of [`Self::count_operation`].
    #[deprecated(note = "renamed to `count_operation`")]
    pub fn answered(&self) {
        self.count_operation();
    }

    /// Former name of [`Self::fail`].
    #[deprecated(note = "renamed to `fail`")]
    pub fn wrong(&self, symptom: &'static str, details: String) {
        self.fail(symptom, details);
    }
}
