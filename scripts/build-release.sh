#!/bin/sh
# Builds the programs, or the package given, into target/release, with link-time optimization for gemeld alone.
# A Cargo profile can only turn it on for every program, and each of those links optimizes all its crates again.
set -eu
cd "$(dirname "$0")/.."

export RUSTFLAGS="${RUSTFLAGS:-} -C embed-bitcode=yes"
[ $# = 0 ] || exec cargo build --release --locked --package "$1"
cargo build --release --locked --bin gemel --bin gemel-witness
cargo rustc --release --locked --bin gemeld -- -C lto=thin
