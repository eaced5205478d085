#!/bin/sh
# Random simulator runs. WORLD selects one simulator or kind of cluster run, SEEDS=n sets the number of seeds, FIRST=n
# the first one, and SEED=n replays one. The last line is `sim: N seeds, M failed`; each seed runs in every selected
# simulator.
set -u
cd "$(dirname "$0")/.."

[ -n "${SEED:-}" ] && export SEED && unset SEEDS
seeds=${SEEDS:-1}
logs=target/tmp
mkdir -p "$logs"
status=0
failed=0
for world in ${WORLD:-store cluster compressed map-repair replication}; do
    log="$logs/sim-$world.log"
    case $world in
        store) set -- --test store random ;;
        cluster) set -- --lib random_runs_of_the_cluster ;;
        compressed) set -- --lib random_runs_of_compressed_volumes ;;
        map-repair) set -- --lib random_runs_of_map_repairs ;;
        replication) set -- --lib random_runs_of_two_sites ;;
        *) echo "unknown WORLD $world: use store, cluster, compressed, map-repair or replication" >&2 && exit 2 ;;
    esac
    # `--workspace` selects the features that `make test` builds with, so that nothing is compiled twice.
    { cargo test --locked --workspace "$@" -- --nocapture 2>&1 || echo "the run failed"; } |
        grep --line-buffered -v -e '^$' -e '^ *Running unittests' -e '^running 0 tests' -e ' 0 passed; 0 failed' | tee "$log"
    grep -q '^the run failed$' "$log" && status=1
    count=$(sed -n 's/^.*: [0-9]* seeds, \([0-9]*\) failed$/\1/p' "$log" | tail -1)
    failed=$((failed + ${count:-1}))
done
echo "sim: $seeds seeds, $failed failed"
exit $status
