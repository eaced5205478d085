#!/bin/sh
# Runs an upgrade under load from the programs of the last release, or of the revision given, to those of this tree.
# PREVIOUS_PROGRAMS names a folder with that revision's programs, to use instead of building them.
set -eu
cd "$(dirname "$0")/.."
# shellcheck source=scripts/release.sh
. scripts/release.sh

unpack_release "${1:-}"
if [ -z "${PREVIOUS_PROGRAMS:-}" ]; then
    (cd "$release" && CARGO_INCREMENTAL=0 cargo build --locked --bins --target-dir target)
fi
format=$(git grep -h 'const NEWEST_FORMAT: ' "$revision" -- '*/state/format.rs' | sed 's/.* = \([0-9]*\);/\1/')
PREVIOUS=${PREVIOUS_PROGRAMS:-$release/target/debug} PREVIOUS_FORMAT=$format \
    cargo test --locked --workspace --test system -- --nocapture --ignored older_release
