#!/bin/sh
# The deep checks that `make test` leaves out. All steps run, even after one has failed; STEPS="sim mutants" picks some.
# shellcheck disable=SC2086 # $make and $nextest are commands with arguments
set -u
cd "$(dirname "$0")/.."
for part in full deny api python; do scripts/prerequisites.sh $part || exit; done
scripts/platform-tools.sh || exit
# shellcheck source=scripts/steps.sh
. scripts/steps.sh

make="make --no-print-directory"
# Only the simulators' steps take it: other tests read the same variable.
seeds=${SEEDS:-400}
unset SEEDS
nextest="cargo nextest run --locked --workspace --profile full --no-fail-fast"

# These only compute, so they run beside the others, which mostly wait. Their output follows at the end.
searches() {
    # A seed of a cluster takes several times as long as one of a store.
    # Each search goes on until it has reached every rare path and pair of features.
    step sim idle env COVERAGE=1 sh -c "$make sim WORLD=store SEEDS=$seeds && $make sim WORLD='cluster replication' SEEDS=$((seeds * 3 / 10))"
    step sim-parts idle env SEEDS=$((seeds / 4)) $nextest \
        -E 'package(gemel-mirror) & test(random_runs) | package(gemel-scsi) & test(random_runs_keep)'
    step mutants idle $make mutants
}
# After the searches, these would leave a processor idle.
proofs() {
    step model idle $make model
    # The ignored tests that no other step runs. The last exclusion is the child process of another test.
    step long-tests idle $nextest --run-ignored only -E \
        'not (binary(system) | binary(walks) | package(gemel-protocol-model) | test(/every_.*_is_(found|caught)/) | test(holds_a_disk_for_another_test))'
}
lint_python() (
    PATH=$PWD/target/tools/python-lint/bin:$PATH
    others="scripts/bill_of_materials.py deploy/ansible/roles/gemel/library"
    ruff="--no-cache --config scripts/shapes/pyproject.toml"
    ruff format --check $ruff $others && ruff check $ruff $others &&
        mypy --strict --ignore-missing-imports --cache-dir target/tmp/mypy $others &&
        rm -rf target/tmp/ansible && cp -R deploy/ansible target/tmp &&
        (cd target/tmp/ansible && ansible-lint --offline --project-dir . site.yml roles) &&
        cd scripts/shapes && ruff format --check --no-cache && ruff check --no-cache && mypy --cache-dir ../../target/tmp/mypy .
)

step build cargo test --locked --workspace --no-run || exit
# In the background, this build would lock the other steps out of the build directory.
step build-sim scripts/sim.sh --build || exit
# A background job ignores Ctrl-C.
trap 'trap "" TERM; kill 0; exit 130' INT
searches >"$summary.searches" 2>&1 &
proofs >"$summary.proofs" 2>&1 &
echo "the searches write to $summary.searches and $summary.proofs"

step deny cargo deny --log-level error --workspace check licenses bans sources
step advisories scripts/advisories.sh
# Two crates are empty outside their tests.
step rustdoc env RUSTDOCFLAGS="-D warnings -A rustdoc::private-intra-doc-links" \
    cargo doc --locked --workspace --lib --no-deps --document-private-items --keep-going \
    --exclude gemel-cluster-sim --exclude gemel-protocol-model
step python lint_python
step cost $make cost
step compat scripts/compat.sh
# Includes libiscsi's Sanitize suite and schemathesis. The steps `soak` and `upgrade` run the excluded tests.
step long-system-tests $nextest --run-ignored only -E 'binary(system) & not test(/is_only_slow|^pair_soak::|older_release/)'
step site env SITE_MINUTES="${SITE_MINUTES:-10}" $nextest --run-ignored only -E 'binary(walks)'
step failovers $make failovers FAILOVERS=30
step soak $make soak MINUTES="${SOAK_MINUTES:-2}"
step upgrade $make upgrade
step packages sh -c "$make deb try-deb && scripts/try-demo.sh target/deb/*.deb"
# These use the packages of the step before.
step zabbix scripts/try-zabbix.sh
step acceptance $make acceptance
wait
cat "$summary.searches" "$summary.proofs"
rm "$summary.searches" "$summary.proofs"
exit 0
