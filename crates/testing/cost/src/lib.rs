//! Reads callgrind's dumps, and reports and checks what a command costs. The program in `main.rs` produces the dumps.

pub mod counts;
pub mod dump;
pub mod report;
