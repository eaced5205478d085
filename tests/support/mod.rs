//! Helpers of the system tests. The benchmarks include some of them by path.

pub mod browser;
pub mod cluster;
pub mod conformance;
pub mod demo;
pub mod guest;
pub mod host;
pub mod initiator;
pub mod node;
pub mod pair;
pub mod ports;
pub mod service;
pub mod site;
pub mod visit;
pub mod web;
pub mod webhook;
