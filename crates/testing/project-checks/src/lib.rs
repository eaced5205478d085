//! This crate has only tests: those of the project as a whole, in `tests/project`.
