//! Disks through their public interface: on files with both engines, simulated, and encrypted.

#![allow(clippy::unwrap_used)] // in helpers too: a panic there fails the test

mod behaviour;
mod encrypted;
mod files;
mod fuse;
mod reactor;

use gemel_disk::{Engine, EnginePreference};

/// This engine, or a reported skip where the kernel does not allow it.
fn engine(preference: EnginePreference) -> Option<Engine> {
    Engine::start(preference).inspect_err(|error| gemel_test_support::skip(&error.to_string())).ok()
}
