#!/bin/sh
# Counts the work for each command under callgrind, and fails if a count has grown by 5 % (docs/benchmarks.md).
# Arguments select the cases whose names contain them. UPDATE=1 records the counts instead. `--build` only compiles.
set -eu
cd "$(dirname "$0")/.."

cargo build --locked --config scripts/cost-profile.toml --profile cost -p gemel-cost
[ "${1:-}" != --build ] || exit 0

# The test harness looks for the programs in the folders above its own.
place=target/counts
mkdir -p $place/bin
for name in bin/gemel-cost gemel gemeld gemel-witness; do ln -f target/cost/gemel-cost $place/$name; done
exec $place/bin/gemel-cost $place/dumps crates/testing/cost/counts.txt "$@"
