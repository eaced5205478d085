//! A program that uses every released item of the library in its released shape. It is only compiled: an error in
//! `released.rs` means that a program written for a release no longer compiles (docs/internals/library.md).

#![allow(unexpected_cfgs)] // `scripts/shapes` sets `exceptions`

extern crate gemel_library as gemel;

#[macro_use]
mod macros;
mod unnamed;

#[allow(warnings, clippy::all, clippy::pedantic, clippy::restriction)] // generated
mod released {
    use std::fmt::{Debug, Display};
    use std::hash::Hash;
    use std::panic::{RefUnwindSafe, UnwindSafe};
    use std::pin::Pin;
    use std::rc::Rc;
    use std::sync::Arc;
    use std::time::Duration;

    use crate::macros::*;
    use crate::unnamed;

    include!("released.rs");
}

fn main() {}
