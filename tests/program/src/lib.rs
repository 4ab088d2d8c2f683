//! Campaigns and fuzz targets for the layers above the engine.
#![forbid(unsafe_code)]

pub mod hostile;
pub mod simulation;
