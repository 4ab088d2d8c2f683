//! Tests of the store and the memory budget that need a server.

mod budget;
