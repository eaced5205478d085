//! Hides a large type from the compiler's checks of `Send` and `Sync`.
//!
//! Every management call must be `Send`, and for each the compiler walks all the types that its services can reach. That takes
//! most of the time to compile the calls. The walk ends at a trait object.

use std::borrow::Borrow;
use std::ops::Deref;

/// A `T` that was shown to be `Send` and `Sync` once, when it was wrapped.
pub struct Opaque<T: 'static>(Box<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync> From<T> for Opaque<T> {
    fn from(value: T) -> Self {
        Self(Box::new(value))
    }
}

impl<T> Deref for Opaque<T> {
    type Target = T;

    fn deref(&self) -> &T {
        (*self.0).borrow()
    }
}
