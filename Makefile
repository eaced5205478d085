# Commands for gemel's developers and first users. Each target works on its own.

MINUTES ?= 60
SECONDS ?= 60
SEEDS ?= 1000
FAILOVERS ?= 300
CLONES ?= 2000

# These settings and `--workspace` select what `make test` builds, so that nothing is compiled twice.
TUNING = --config .ci/cargo.toml
CARGO_TEST = cargo test --locked $(TUNING)
SYSTEM_TEST = $(CARGO_TEST) --workspace --test system --

.PHONY: demo test test-full verify system site conformance model sim mutants fuzz bench cost bench-map failovers clones soak upgrade deb try-deb acceptance release

# A whole cluster on this machine, two nodes and a witness, until Ctrl-C.
demo:
	scripts/prerequisites.sh demo
	cargo build --locked --config scripts/demo-profile.toml --profile demo --bins
	cargo run --quiet --locked --config scripts/demo-profile.toml --profile demo --bin gemel -- demo $(ARGS)

# What CI checks, after installing the packages and tools that are missing. Ends with the costliest tests and the
# time of each step.
test:
	@scripts/verify.sh --install

# The deep checks that `make test` leaves out, without those that have passed for these sources. STEPS=list shows them,
# STEPS="sim mutants" picks some, AGAIN=1 repeats those that have passed, and SEEDS searches longer.
test-full: SEEDS = 400
test-full:
	@SEEDS=$(SEEDS) scripts/test-full.sh

# `make test` without installing anything. Writes nothing outside target/.
verify:
	@scripts/verify.sh

# The tests on real processes (tests/system) and on the simulated kernel (`rules`) whose names contain one of the words in ONLY.
system:
	@. scripts/steps.sh && timed system cargo nextest run --locked $(TUNING) --workspace --test system --test rules $(if $(ONLY),--test simulated) --test csi_program --no-fail-fast $(ONLY)

# Random walks over a pair, a witness and a third site for MINUTES. SEED=n runs one seed, or starts there if MINUTES is
# given too. WALK=file replays a saved walk. docs/internals/site-test.md has the other variables.
# Selecting a test target of the root package builds the programs as `make test` does.
site: MINUTES = $(if $(SEED),0,10)
site:
	scripts/prerequisites.sh site
	$(foreach name,SEED MINUTES ACTS WALK REPLAYS SIGNATURE DEADLINE BINARIES OUTPUT,SITE_$(name)='$($(name))') \
		$(CARGO_TEST) $(if $(BINARIES),-p gemel-site,--workspace --test programs) --test walks -- \
		--ignored --nocapture --exact search

# The whole of libiscsi's iscsi-test-cu with both sector sizes; ends with a table.
conformance:
	scripts/prerequisites.sh test
	$(SYSTEM_TEST) conformance::every_test --ignored --nocapture

# Model-checks the mirror and quorum protocol in its large scopes, and shows the harm that each broken rule would do.
model:
	$(CARGO_TEST) -p gemel-protocol-model -- large_scopes does_harm --ignored --nocapture --test-threads 1

# Random simulator runs of the store, the cluster and replication, with crashes and faults. SEED=n replays one seed.
# WORLD=store, cluster, replication or site selects one simulator. COVERAGE=1 goes on until every rare path and every pair of
# features was exercised. Builds with scripts/sim-profile.toml, and ends with a summary.
sim:
	SEEDS=$(SEEDS) scripts/sim.sh

# Every seeded bug, and the seed that finds it. SEEDS is the maximum number tried for each; MUTANT=Name selects one.
mutants: SEEDS = 5000
mutants:
	SEEDS=$(SEEDS) $(CARGO_TEST) --workspace --lib --test store --no-fail-fast -- --include-ignored --nocapture --test-threads 1 \
		every_mutant_is_found every_seeded_bug_is_found every_broken_rule_is_caught

# Runs each fuzz target for SECONDS, with the nightly toolchain and cargo-fuzz. New inputs go to fuzz/found, separate
# from the corpus that the tests replay.
fuzz:
	for target in $$(cargo +nightly fuzz list); do \
		mkdir -p fuzz/found/$$target; \
		cargo +nightly fuzz run $$target fuzz/found/$$target fuzz/corpus/$$target -- \
			-max_total_time=$(SECONDS) || exit 1; \
	done

# End-to-end benchmarks over iSCSI on loopback, beside tgtd and the raw disk, in about ten minutes (docs/benchmarks.md).
# CASES="aged random-write-32" selects groups, cases and targets. FULL=1 adds the parts that take hours: the other
# groups, recovery after MINUTES of writes, write amplification, parity, and the map at up to 1/8 of 16 TiB.
bench:
	scripts/prerequisites.sh bench
	cargo bench --bench e2e -- $(CASES)
ifneq ($(FULL),)
	MINUTES=$(MINUTES) BENCH_OUTPUT=target/bench/full cargo bench --bench e2e -- fresh parity large cleaning copy scrub background unmapped stream replication migration
	$(CARGO_TEST) -p gemel-store-sim amplification -- --nocapture --include-ignored --test-threads 1
	cargo bench -p gemel-benchmarks --bench parts -- parity
	for part in 64 16 8; do cargo bench -p gemel-benchmarks --bench map -- $$part || exit 1; done
endif

# Instructions, cache misses, allocations, clock reads and copies for each command, by crate. Fails if one has grown by 5 %.
# CASES="read mirrored/iscsi" selects cases, and UPDATE=1 records their counts.
cost:
	scripts/prerequisites.sh cost
	scripts/cost.sh $(CASES)

# The map of a large pool, filled to 1/PART of 16 TiB: inserts, lookups, memory and open time (docs/internals/map.md).
# Fills sequentially and at random, or in one ORDER; `scaled` has the levels of 512 TiB.
# PART=1, the full size, has never been run: expect a day, and over
# 60 GB in TMPDIR.
bench-map:
	scripts/prerequisites.sh bench
	cargo bench -p gemel-benchmarks --bench map -- $(or $(PART),512) $(ORDER)

# Kills the nodes alternately under load on a mirrored volume, and prints how long the host waited.
failovers:
	FAILOVERS=$(FAILOVERS) $(SYSTEM_TEST) failover::killing_either_node --nocapture

# Creates CLONES mirrored clones on a pair, then kills and stops nodes. Prints how long hosts waited.
clones:
	CLONES=$(CLONES) $(SYSTEM_TEST) pair_many_volumes:: --nocapture

# Verified load for MINUTES each, on a pair whose members are killed, paused, stopped and given new disks, and on a
# single node that is killed at random times. Then on a node with a disk that is slow until it is retired.
soak:
	SOAK_MINUTES=$(MINUTES) $(SYSTEM_TEST) pair_soak:: --ignored --nocapture
	SOAK_MINUTES=$(MINUTES) $(SYSTEM_TEST) real_initiators::nothing_acknowledged_is_lost_by_sigkill --nocapture
	$(SYSTEM_TEST) disk_healing::a_disk_that_is_only_slow --ignored --nocapture

# Builds the previous release, and upgrades from it to this tree under load.
upgrade:
	scripts/upgrade.sh

# Builds the Debian packages into target/deb, and checks their installation, upgrade and removal (as root).
deb:
	scripts/deb.sh
	scripts/check-deb.sh

# Follows the installation guide with those packages on clean machines (as root; the first run downloads Debian).
try-deb:
	scripts/try-deb.sh

# PostgreSQL on an emulated host, through failures of a site that Ansible has set up from those packages (as root).
acceptance:
	for protocol in $(or $(PROTOCOL),iscsi nvme); do scripts/acceptance.sh $$protocol || exit; done

# All packages, gemel-csi, the chart and the role in target/dist, with checksums, a bill of materials and an apt repository.
# KEY names a GnuPG key that signs them.
release:
	scripts/dist.sh
