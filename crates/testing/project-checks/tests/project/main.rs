//! Tests of the project as a whole: its structure, its documents, its messages and its scripts.

#![allow(clippy::unwrap_used)] // in helpers too: what fails there fails the test

mod dependencies;
mod documents;
mod layering;
mod messages;
mod module_layers;
mod setup_scripts;
mod step_scripts;
