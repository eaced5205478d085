#!/bin/sh
# The deep checks that `make test` leaves out. All steps run, even after one has failed; STEPS="sim mutants" picks some.
set -u
cd "$(dirname "$0")/.."
scripts/prerequisites.sh test && scripts/prerequisites.sh deny && scripts/prerequisites.sh api || exit
# shellcheck source=scripts/steps.sh
. scripts/steps.sh

make="make --no-print-directory"
# ignored FILTER: the tests marked #[ignore] that match a nextest filter
ignored() {
    cargo nextest run --locked --workspace --profile full --no-fail-fast --run-ignored only -E "$1"
}

step deny cargo deny --log-level error --workspace check licenses bans sources
step advisories scripts/advisories.sh
# Two crates are empty outside their tests.
step rustdoc env RUSTDOCFLAGS="-D warnings -A rustdoc::private-intra-doc-links" \
    cargo doc --locked --workspace --lib --no-deps --document-private-items --keep-going \
    --exclude gemel-cluster-sim --exclude gemel-protocol-model
step compat scripts/compat.sh
step sim $make sim
step sim-parts env SEEDS=500 cargo nextest run --locked --workspace --profile full --no-fail-fast \
    -E 'package(gemel-mirror) & test(random_runs) | package(gemel-scsi) & test(random_runs_keep)'
step mutants $make mutants
step model $make model
# The ignored tests that no other step runs. The last exclusion is the child process of another test.
step long-tests ignored 'not (binary(system) | package(gemel-protocol-model) | test(/every_.*_is_found/) | test(holds_a_disk_for_another_test))'
# Includes libiscsi's Sanitize suite and schemathesis. The steps `soak` and `upgrade` run the two excluded modules.
step long-system-tests ignored 'binary(system) & not test(/^(disk_healing|mixed_versions)::/)'
step failovers $make failovers FAILOVERS=30
step soak $make soak MINUTES="${SOAK_MINUTES:-2}"
step upgrade $make upgrade
step packages sh -c "$make deb try-deb && scripts/try-demo.sh target/deb/*.deb"
exit 0
