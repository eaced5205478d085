#!/bin/sh
# The checks of `make test`. Writes nothing outside target/.
# With --install it first installs what the tests need.
set -eu
cd "$(dirname "$0")/.."
if [ "${1:-}" = --install ]; then
    installing=$(date +%s)
    scripts/prerequisites.sh test
fi
# shellcheck source=scripts/steps.sh
. scripts/steps.sh
if [ -n "${installing:-}" ]; then
    began=$installing
    note prerequisites "$installing" ok
fi

# Each change under crates/ tries new simulator seeds, and the same ones on every run. They stay below the seeds' flag bits.
tree=$(git rev-parse --verify --quiet HEAD:crates 2>/dev/null || echo 0)
SEED_OFFSET=${SEED_OFFSET:-$((0x$(echo "$tree" | cut -c 1-7)))}
export SEED_OFFSET
echo "simulator seeds: SEED_OFFSET=$SEED_OFFSET"

binaries=target/tmp/test-binaries.json
build_tests() {
    cargo nextest list --locked --workspace --list-type binaries-only --message-format json >"$binaries"
}
# From the list, without cargo: that would wait for clippy's lock on target/.
run_tests() {
    cargo nextest run --binaries-metadata "$binaries" --no-fail-fast
}

step format cargo fmt --all --check
step build build_tests
# The tests mostly wait, so clippy runs in parallel on the idle processor time. It also checks the library's released shapes.
step clippy idle cargo clippy --quiet --locked --workspace --all-targets --all-features -- -D warnings &
step tests run_tests || true
wait
