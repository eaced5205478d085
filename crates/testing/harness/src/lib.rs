//! Runs gemel's programs and the servers around them as real processes, for the system tests and the benchmarks of the root package.

#![allow(clippy::unwrap_used)] // what fails here fails the test

pub mod cluster;
pub mod demo;
pub mod deploy;
pub mod directory;
pub mod fixture;
pub mod guest;
pub mod images;
pub mod loaded_rooms;
pub mod mail_server;
pub mod node;
pub mod pair;
pub mod platform;
pub mod programs;
pub mod replication;
pub mod service;
pub mod site;
pub mod users;
pub mod visit;

pub use gemel_counterparts::*;
