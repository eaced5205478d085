//! Rescue on simulated pools: named scenarios, exports, and random damage.

#![allow(clippy::unwrap_used)] // in helpers too: what fails there fails the test

mod exports;
mod random_damage;
mod scenarios;
