//! The former interface between a server and a cluster, whose leaders ran only single commands.

pub use nokv_redis_data::cluster::*;

/// Runs commands at the leader of a region.
pub mod leader {
    use std::ops::Range;
    use std::sync::Arc;

    pub use nokv_redis_executor::catalog::Needs;

    use super::{Batch, Report};
    use crate::store::backend::Backend;
    use crate::store::keyspace::Keyspace;

    /// Runs batches of single commands.
    pub struct Runner(nokv_redis_executor::leader::Runner);

    impl Runner {
        /// Creates a runner.
        ///
        /// # Errors
        /// None.
        pub fn new() -> Result<Self, String> {
            Ok(Self(crate::executor::leader_runner()))
        }

        /// Runs the commands of a batch at the time `now`. Stops early once `has_room` returns false.
        #[deprecated(note = "a node's coprocessor runs the commands, and also transactions and scripts")]
        pub fn run(
            &mut self,
            batch: &Batch,
            backend: Arc<dyn Backend>,
            (now, numbers): (u64, Range<u64>),
            has_room: impl Fn() -> bool,
        ) -> Report {
            self.0.begin_request();
            let mut keys = Keyspace::transient(backend, Default::default(), 0..0);
            self.0.run_units(&batch.clone().into(), &mut keys, (now, numbers), has_room).into()
        }
    }
}
