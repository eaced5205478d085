//! The site test: seeded random walks over a pair, its witness and a third site, as real processes or simulated.
//!
//! [`draw()`] makes a list of acts from a seed, [`run`] carries it out under the oracles, and a [`Runner`] shortens a list that
//! fails. The crate knows the product only by its manual. `docs/internals/site-test.md` says how to use it.

#![allow(clippy::unwrap_used)] // what fails here fails the test

mod act;
mod contents;
mod draw;
mod model;
mod oracles;
mod report;
mod requests;
mod search;
mod shrink;
mod site;
mod view;
mod walk;
mod world;

pub use act::Act;
pub use draw::draw;
pub use report::{Counts, Finding, Report};
pub use search::{ACTS, Candidate, Runner, variable};
pub use walk::run;
pub use world::{Simulator, Task, World};
