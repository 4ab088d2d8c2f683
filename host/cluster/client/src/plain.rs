//! What the blocking and the asynchronous client share: plain keys, and their refusal after `SWAPDB`.

use nokv_db::{CfId, Entry, IterOptions};
use nokv_proto::Bytes;

use crate::blocking::api::entry_of;
use crate::blocking::snapshot::{plain, span_of};
use crate::cluster::swapped::Numbering;
use crate::error::Result;
use crate::space::cluster_key;
use crate::{Cluster, Span, Wire};

impl Numbering {
    /// The cluster key of a plain key.
    pub(crate) fn key(self, cf: CfId, key: &[u8]) -> Result<Bytes> {
        self.check(cf)?;
        cluster_key(cf, key)
    }

    /// The cluster keys in the range of `options`.
    pub(crate) fn span(self, options: &IterOptions) -> nokv_db::Result<Span> {
        self.check(options.cf)?;
        span_of(options)
    }
}

impl Cluster<Wire> {
    /// Reads the latest value of a plain key. The inner error says that it is a Redis collection.
    pub(crate) async fn get_plain(&self, cf: CfId, key: &[u8]) -> Result<nokv_db::Result<Option<Entry>>> {
        let key = cluster_key(cf, key)?;
        let found = self.get(key.clone()).await?;
        // ORDER: the read may have brought a newer shared-state version.
        self.check_family(cf).await?;
        Ok(plain(&key, found).map(|found| found.map(|found| entry_of(found, self.clock_offset()))))
    }
}
