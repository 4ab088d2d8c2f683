//! Presents the state of a cluster as text, as metrics and on the web page.

pub(crate) mod diagnostics;
pub(crate) mod metrics;
pub(crate) mod page;
pub(crate) mod report;
pub(crate) mod table;
pub(crate) mod top;
pub(crate) mod view;
