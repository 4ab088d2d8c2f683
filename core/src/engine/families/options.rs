//! The options of single column families. They affect only how new data is written, so they are not stored.

use alloc::collections::BTreeMap;
use alloc::format;

use nokv_formats::CfId;

use crate::engine::{Engine, EngineOptions};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::sync::{Arc, AtomicUsize, Mutex, Ordering};
use crate::table::compress;
use crate::table::family::{ByFamily, CfOptions};
use crate::vfs::Vfs;

pub(in crate::engine) struct FamilyOptions {
    /// The options of each column family that has its own. A leaf lock.
    all: Mutex<Arc<ByFamily>>,
    /// See [`Engine::separate_at_flush`]. A leaf lock.
    flush_thresholds: Mutex<BTreeMap<CfId, usize>>,
    /// The lowest and the highest value threshold since the open.
    threshold_min: AtomicUsize,
    threshold_max: AtomicUsize,
}

impl FamilyOptions {
    pub(in crate::engine) fn new(threshold: usize) -> Self {
        let all = Mutex::new(Arc::new(ByFamily::default()));
        Self {
            all,
            flush_thresholds: Mutex::new(BTreeMap::new()),
            threshold_min: AtomicUsize::new(threshold),
            threshold_max: AtomicUsize::new(threshold),
        }
    }

    pub(in crate::engine) fn all(&self) -> Arc<ByFamily> {
        self.all.lock().clone()
    }

    pub(in crate::engine) fn flush_thresholds(&self) -> BTreeMap<CfId, usize> {
        self.flush_thresholds.lock().clone()
    }

    pub(in crate::engine) fn threshold_max(&self) -> usize {
        self.threshold_max.load(Ordering::Relaxed)
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Sets how a column family's data is written from now until the close.
    ///
    /// # Errors
    /// [`Error::UnknownFamily`]; [`Error::InvalidArgument`] for a size out of range or a codec that is not
    /// compiled in.
    pub fn set_family_options(&self, cf: CfId, options: CfOptions) -> Result<()> {
        let families = self.families();
        if !families.is_live(cf) {
            return Err(Error::UnknownFamily(format!("number {}", cf.0)));
        }
        if let Some(codec) = options.compression.filter(|codec| !compress::is_available(*codec)) {
            return Err(Error::InvalidArgument(format!("this build has no {}", compress::name(codec))));
        }
        let mut merged: EngineOptions<_> = self.options.clone();
        merged.table.block_bytes = options.block_bytes.unwrap_or(merged.table.block_bytes);
        merged.value_threshold_bytes = options.value_threshold_bytes.unwrap_or(merged.value_threshold_bytes);
        merged.validate()?;
        let state = &self.family_options;
        let threshold = merged.separate_from();
        state.threshold_min.fetch_min(threshold, Ordering::Relaxed);
        state.threshold_max.fetch_max(threshold, Ordering::Relaxed);
        let options = CfOptions { value_threshold_bytes: Some(threshold), ..options };
        Arc::make_mut(&mut state.all.lock()).0.insert(cf, options);
        Ok(())
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// From now until the close, flushes move the values of `cf` that have at least `bytes` and no metadata
    /// byte to the value log.
    pub fn separate_at_flush(&self, cf: CfId, bytes: usize) {
        self.family_options.flush_thresholds.lock().insert(cf, bytes.max(1));
    }

    /// The lowest value threshold since the open. No shorter value goes to the value log when it is written.
    #[inline]
    pub fn value_threshold_min(&self) -> usize {
        self.family_options.threshold_min.load(Ordering::Relaxed)
    }
}
