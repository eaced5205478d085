//! Helpers of the system tests. The benchmarks include some of them by path.

pub mod cluster;
pub mod demo;
pub mod guest;
pub mod host;
#[cfg(target_arch = "x86_64")] // as the virtual machine is
pub mod linux_host;
pub mod node;
pub mod pair;
pub mod platform;
pub mod service;
pub mod site;
pub mod visit;

pub use gemel_counterparts::*;
