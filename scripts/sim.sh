#!/bin/sh
# Random simulator runs. WORLD selects simulators, SEEDS=n sets the number of seeds, FIRST=n the first one, and SEED=n
# replays one. COVERAGE=1 requires every rare path and pair of features. `--build` only compiles.
# The last line is `sim: N seeds, M failed`; each seed runs in every selected simulator.
# shellcheck disable=SC2086 # $cargo, $store and $cluster are lists of arguments
set -u
cd "$(dirname "$0")/.."

cargo="cargo test --locked --config .ci/cargo.toml --config scripts/sim-profile.toml"
store="-p gemel-store-sim --test store"
cluster="-p gemel-cluster-sim --lib"
if [ "${1:-}" = --build ]; then
    $cargo $store --no-run && $cargo $cluster --no-run
    exit
fi
# The next seed needs the same memory again.
export MIMALLOC_PURGE_DELAY=-1

[ -n "${SEED:-}" ] && export SEED && unset SEEDS
seeds=${SEEDS:-1}
logs=target/tmp
mkdir -p "$logs"
status=0
failed=0
for world in ${WORLD:-store cluster replication}; do
    log="$logs/sim-$world.log"
    case $world in
        store) set -- $store random_seeds_lose_nothing ;;
        cluster | compressed | map-repair) set -- $cluster random_runs_of_the_cluster ;;
        replication) set -- $cluster random_runs_of_two_sites ;;
        *) echo "unknown WORLD $world: use store, cluster or replication" >&2 && exit 2 ;;
    esac
    { $cargo "$@" -- --nocapture 2>&1 || echo "the run failed"; } | tee "$log"
    grep -q '^the run failed$' "$log" && status=1
    count=$(sed -n 's/^.*: [0-9]* seeds, \([0-9]*\) failed$/\1/p' "$log" | tail -1)
    # A filter that matches no test must not pass.
    [ -n "$count" ] || status=1
    failed=$((failed + ${count:-1}))
done
echo "sim: $seeds seeds, $failed failed"
exit $status
