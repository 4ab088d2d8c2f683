//! Nothing: the examples of the README and the manual run in `tests/programs.rs`. They have a package of
//! their own, so that an edit of a page compiles them alone. They use `nokv::Db`, `nokv_core::wal`,
//! `nokv_vfs_mem::MemFs` and `serde::Serialize`.
#![forbid(unsafe_code)]
