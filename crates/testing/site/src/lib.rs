//! The site test: seeded random walks over a pair, its witness and a third site, as real processes.
//!
//! [`draw()`] makes a list of acts from a seed, [`run`] carries it out under the oracles, and [`shrink()`] shortens a list that
//! fails. The crate knows the product only by its manual. `docs/internals/site-test.md` says how to use it.

#![allow(clippy::unwrap_used)] // what fails here fails the test

mod act;
mod contents;
mod draw;
mod model;
mod oracles;
mod report;
mod requests;
mod shrink;
mod site;
mod view;
mod walk;

pub use act::Act;
pub use draw::draw;
pub use report::{Counts, Finding, Report};
pub use shrink::shrink;
pub use walk::{Settings, run};
