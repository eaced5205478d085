#!/bin/sh
# Random simulator runs. WORLD selects simulators, SEEDS=n sets the number of seeds, FIRST=n the first one, and SEED=n
# replays one. COVERAGE=1 requires every rare path and pair of features. `--build` and `--build-site` only compile.
# The last line is `sim: N seeds, M failed`; each seed runs in every selected simulator.
# The site's simulator runs only if WORLD names it; docs/internals/site-test.md has its variables.
# shellcheck disable=SC2086 # $store, $cluster and $site are lists of arguments
set -u
cd "$(dirname "$0")/.."

tuning="--config .ci/cargo.toml --config scripts/sim-profile.toml"
store="$tuning -p gemel-store-sim --test store"
cluster="$tuning -p gemel-cluster-sim --lib"
site="--config scripts/site-profile.toml --profile site -p gemel-site-sim --test simulated"
if [ "${1:-}" = --build ]; then
    cargo test --locked $store --no-run && cargo test --locked $cluster --no-run
    exit
fi
[ "${1:-}" != --build-site ] || exec cargo test --locked $site --no-run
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
        site)
            export SITE_SEED="${SEED:-${FIRST:-1}}" SITE_SEEDS="$seeds" SITE_REPLAYS="${REPLAYS:-40}"
            for name in ACTS WALK COVERAGE SIGNATURE DEADLINE OUTPUT; do export "SITE_$name=$(printenv $name)"; done
            set -- $site random_runs_of_the_site
            ;;
        *) echo "unknown WORLD $world: use store, cluster, replication or site" >&2 && exit 2 ;;
    esac
    { cargo test --locked "$@" -- --nocapture 2>&1 || echo "the run failed"; } | tee "$log"
    grep -q '^the run failed$' "$log" && status=1
    count=$(sed -n 's/^.*: [0-9]* seeds, \([0-9]*\) failed$/\1/p' "$log" | tail -1)
    # A filter that matches no test must not pass.
    [ -n "$count" ] || status=1
    failed=$((failed + ${count:-1}))
done
echo "sim: $seeds seeds, $failed failed"
exit $status
