# shellcheck shell=sh
# The steps of `make test-full`, for test-full.sh. Split one that takes over 25 minutes, without its preparations.
#
#   check NAME NEEDS SOURCES COMMAND
#
# NEEDS names functions `prepare_*`. SOURCES has every path whose change could change the result.

prepare_deny() { scripts/prerequisites.sh deny; }
prepare_python() { scripts/prerequisites.sh python; }
prepare_tools() { scripts/prerequisites.sh full && scripts/prerequisites.sh api && scripts/platform-tools.sh; }
prepare_tests() { scripts/prerequisites.sh test && cargo test --locked --config .ci/cargo.toml --workspace --no-run; }
prepare_simulators() { scripts/sim.sh --build; }
prepare_site_simulator() { scripts/sim.sh --build-site; }
prepare_cost() { scripts/prerequisites.sh cost && scripts/cost.sh --build; }
prepare_programs() { scripts/build-release.sh; }
prepare_packages() { scripts/prerequisites.sh deb && scripts/deb.sh; }

seeds=${SEEDS:-400} site_minutes=${SITE_MINUTES:-10} soak_minutes=${SOAK_MINUTES:-2}
# These would change a step without changing its record.
# shellcheck disable=SC2046 # a list of names
unset $(env | grep -oE '^(SEED|SITE_|SIM_|NEXTEST_|UPDATE|PREVIOUS|REFUSED)[A-Z_]*')
unset ACTS AGE_SECONDS ANY_CPU BEFORE BINARIES CASES CLONES COVERAGE DEADLINE FAILOVERS FIRST FUZZ_ROUNDS HISTORY IMAGE LARGE LIVE
unset MAKEFLAGS MINUTES MUTANT PACED_MINUTES POOL PROFILE_DIR REPLAYS RESCUE_SEEDS ROUNDS SEGMENTS SOAK_MINUTES WORLD
unset GEMEL_TEST_SETUP GEMEL_TRUST_OLD_CRCS

make="make --no-print-directory"
nextest="cargo nextest run --locked --config .ci/cargo.toml --workspace --profile full --no-fail-fast"
ignored="$nextest --run-ignored only -E"

build="Makefile Cargo.toml Cargo.lock .ci .config scripts/run-test.sh locales proto"
rust="$build crates src tests benches"
store_sim="$build $(crates store-sim)" || return
cluster_sim="$build $(crates cluster-sim)" || return
parts="$build $(crates mirror scsi cluster map-model mirror-stream disk)" || return
model="$build $(crates protocol-model)" || return
programs="$build src deploy $(crates daemon setup witness csi)" || return
system="$programs tests docs/manual docs/internals/conformance-results.md $(crates harness counterparts load)" || return
system="$system scripts/prerequisites.sh scripts/linux-host.sh scripts/platform-tools.sh"
packages="$programs scripts docs tests/support LICENSE *.md"

# `make release` refuses uncommitted changes, unless it is given the programs.
try_release() {
    if ! git diff --quiet HEAD; then
        scripts/build-release.sh gemel-csi || return
        export PROFILE_DIR=target/release
    fi
    $make release
}

lint_python() {
    PATH=$PWD/target/tools/python-lint/bin:$PATH
    python3 -B scripts/bill_of_materials.py --validate >/dev/null || return
    role=deploy/ansible/roles/gemel
    python="scripts/bill_of_materials.py $role/library $role/filter_plugins"
    ruff="--no-cache --config scripts/ruff.toml"
    # shellcheck disable=SC2086 # lists of arguments
    ruff format --check $ruff $python && ruff check $ruff $python &&
        mypy --strict --ignore-missing-imports --cache-dir target/tmp/mypy $python &&
        rm -rf target/tmp/ansible && cp -R deploy/ansible target/tmp &&
        (cd target/tmp/ansible && ansible-lint --offline --project-dir . site.yml roles)
}

steps() {
    check deny deny "deny.toml Cargo.lock *Cargo.toml" "cargo deny --log-level error --workspace check licenses bans sources"
    # New advisories appear for the same sources.
    check advisories deny "deny.toml Cargo.lock scripts/advisories.sh" "scripts/advisories.sh # $(date +%F)"
    check python python "Cargo.lock scripts/bill_of_materials.py scripts/ruff.toml scripts/full-steps.sh scripts/prerequisites.sh deploy/ansible" \
        lint_python
    check ansible python "deploy/ansible scripts/try-ansible.sh scripts/prerequisites.sh" scripts/try-ansible.sh
    check udev "" "crates/platforms/initiator/rules scripts/try-udev.sh scripts/apt.sh" scripts/try-udev.sh
    # Two crates are empty outside their tests.
    check rustdoc "" "$rust" "RUSTDOCFLAGS='-D warnings -A rustdoc::private-intra-doc-links' cargo doc --locked --workspace --lib \
        --no-deps --document-private-items --keep-going --exclude gemel-cluster-sim --exclude gemel-protocol-model"

    # Each search goes on until it has reached every rare path and pair of features. A seed of a cluster takes several times as
    # long as one of a store.
    search="scripts/sim.sh scripts/sim-profile.toml"
    check sim-store simulators "$store_sim $search" "COVERAGE=1 $make sim WORLD=store SEEDS=$seeds"
    for world in cluster replication; do
        check sim-$world simulators "$cluster_sim $search" "COVERAGE=1 $make sim WORLD=$world SEEDS=$((seeds * 3 / 10))"
    done
    site_sim="$programs $(crates site-sim)"
    check sim-site site_simulator "$site_sim $search scripts/site-profile.toml" "COVERAGE=1 $make sim WORLD=site SEEDS=$((seeds / 2))"
    check sim-site-saved tests "$site_sim" "$ignored 'binary(simulated)'"
    check sim-site-rules tests "$site_sim" "$ignored 'binary(rules)'"
    check sim-parts tests "$parts" \
        "SEEDS=$((seeds / 4)) $nextest -E 'package(gemel-mirror) & test(random_runs) | package(gemel-scsi) & test(random_runs_keep)'"
    mutants='test(/every_.*_is_(found|caught)/)'
    check mutants-store tests "$store_sim" "$ignored 'package(gemel-store-sim) & $mutants'"
    check mutants-cluster tests "$cluster_sim" "$ignored 'package(gemel-cluster-sim) & $mutants'"
    check mutants-parts tests "$parts $model" "$ignored '$mutants - package(/-sim\$/)'"
    check model tests "$model" "$ignored 'package(gemel-protocol-model) - $mutants'"
    # The last exclusion is the child process of another test.
    check long-tests tests "$parts $store_sim $cluster_sim" \
        "$ignored 'not (binary(system) | binary(walks) | binary(simulated) | binary(rules) | package(gemel-protocol-model) | $mutants | test(holds_a_disk_for_another_test))'"
    check cost cost "$programs scripts/cost.sh scripts/cost-profile.toml $(crates cost)" "$make cost"

    # The steps `soak` and `upgrade` run these. Each group adds its own, and the last one takes the rest.
    taken='test(/is_only_slow|^pair_soak::|previous_release/)'
    system_group pair '^(pair_(crashes|links|reservations|slow_link)|mixed_versions|quorum_processes|cluster_setup)::'
    system_group disks '^(pair_disks|disk_healing|double_parity|compression|power_cuts)::'
    system_group interfaces '^(api|browser_hosts|conformance|conformance_pair|directory)::'
    system_group linux-host '^pair_linux_(host|nvme)::'
    system_group shared-disk '^pair_linux_shared::'
    system_group linux-luns '^pair_linux_luns::'
    system_group linux-initiator '^pair_linux_initiator::'
    system_group platforms '^(pair_linux_kubelet|platform_disaster)::'
    system_group other .
    check site "tests tools" "$system $(crates site)" "SITE_MINUTES=$site_minutes $ignored 'binary(walks)'"
    check failovers tests "$system" "$make failovers FAILOVERS=30"
    check soak tests "$system" "$make soak MINUTES=$soak_minutes"
    check upgrade tests "$system scripts/upgrade.sh scripts/demo-profile.toml" "$make upgrade"

    check release programs "$packages" try_release
    check packages "programs packages" "$packages" "scripts/check-deb.sh && scripts/try-deb.sh && scripts/try-demo.sh target/deb/*.deb"
    check zabbix "programs packages" "$packages" scripts/try-zabbix.sh
    for protocol in iscsi nvme; do
        check acceptance-$protocol "programs packages tools" "$packages" "scripts/acceptance.sh $protocol"
    done
}

# system_group NAME PATTERN: the long system tests that match, and that no earlier step has taken.
system_group() {
    check "system-$1" "tests tools" "$system" "$ignored 'binary(system) & test(/$2/) - ($taken)'"
    taken="$taken | test(/$2/)"
}
