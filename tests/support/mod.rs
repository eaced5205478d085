//! Helpers of the system tests. The benchmarks include some of them by path.

pub mod cluster;
pub mod demo;
pub mod guest;
pub mod node;
pub mod pair;
pub mod platform;
pub mod service;
pub mod site;
pub mod visit;

pub use gemel_counterparts::*;
