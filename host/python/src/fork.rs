//! Confines engine objects to the process that created them.
//!
//! A forked child has copies of the parent's objects, but not its threads, so their locks may be held forever. It also
//! shares the parent's WAL mapping and lock file, so a write or a close in the child would damage the database.

use pyo3::PyResult;

use crate::error;

/// A value that a forked child cannot reach, and leaks instead of dropping.
pub struct ProcessLocal<T> {
    /// `None` only during the drop.
    value: Option<T>,
    origin: forkguard::Guard,
}

impl<T> ProcessLocal<T> {
    pub fn new(value: T) -> Self {
        Self { value: Some(value), origin: forkguard::new() }
    }

    fn is_inherited(&self) -> bool {
        // A guard reports each fork once, so ask a copy.
        self.origin.clone().detected_fork()
    }

    /// The value, or `ForkError` in a forked child.
    pub fn get(&self) -> PyResult<&T> {
        self.value.as_ref().filter(|_| !self.is_inherited()).ok_or_else(error::forked)
    }

    /// The value, or `ForkError` in a forked child.
    pub fn get_mut(&mut self) -> PyResult<&mut T> {
        let is_inherited = self.is_inherited();
        self.value.as_mut().filter(|_| !is_inherited).ok_or_else(error::forked)
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        if self.is_inherited() {
            std::mem::forget(self.value.take());
        }
    }
}
