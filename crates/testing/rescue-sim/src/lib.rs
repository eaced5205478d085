//! Tests `gemeld rescue` on small pools that the real store wrote on simulated disks, and that are then damaged.

#![allow(clippy::unwrap_used)] // what fails here fails the test

pub mod damage;
pub mod image;
pub mod oracle;
pub mod sample;
pub mod writer;
