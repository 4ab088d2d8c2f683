//! For the other packages of NoKV. Not part of the API: any release may change it.

pub use crate::history::lists::{Constraints, check_serializable};
pub use crate::simulation::api::Anybody;
