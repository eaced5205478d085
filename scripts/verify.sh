#!/bin/sh
# The checks of `make test`. Writes nothing outside target/.
# With --install it first installs what the tests need.
set -eu
cd "$(dirname "$0")/.."
# shellcheck source=scripts/steps.sh
. scripts/steps.sh
check_selection format build clippy tests
if [ "${1:-}" = --install ]; then
    timed prerequisites scripts/prerequisites.sh test
    find_tools
fi
# See .ci/rustc.sh.
export GEMEL_BUILD_ONCE=1

# Each change under crates/ tries new simulator seeds, and the same ones on every run. They stay below the seeds' flag bits.
tree=$(git rev-parse --verify --quiet HEAD:crates 2>/dev/null || echo 0)
SEED_OFFSET=${SEED_OFFSET:-$((0x$(echo "$tree" | cut -c 1-7)))}
export SEED_OFFSET
echo "simulator seeds: SEED_OFFSET=$SEED_OFFSET"

binaries=target/tmp/test-binaries.json
build_tests() {
    cargo nextest list --locked --config .ci/cargo.toml --workspace --list-type binaries-only --message-format json >"$binaries"
}
# From the list, without cargo: that would wait for clippy's lock on target/.
run_tests() {
    cargo nextest run --binaries-metadata "$binaries" --no-fail-fast
}

step format cargo fmt --all --check
step build build_tests
# Clippy takes the processor time that waiting tests leave.
step clippy idle env CARGO_INCREMENTAL=0 cargo clippy --config .ci/cargo.toml --quiet --locked --workspace \
    --all-targets --all-features -- -D warnings &
step tests run_tests || true
wait
