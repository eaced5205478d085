#!/bin/sh
# Runs an upgrade under load from the programs of each release, or of the revision given, to those of this tree.
# PREVIOUS_PROGRAMS names a folder with the programs of that revision, or of the last release, to use instead of building them.
set -eu
cd "$(dirname "$0")/.."
# shellcheck source=scripts/release.sh
. scripts/release.sh

previous=$PWD/target/previous

# Builds the programs of `release` into `programs`. All revisions share one target directory for their outside dependencies.
build_programs() {
    # Cargo cannot tell two revisions of a package apart, so the sources must be newer than the last build.
    find "$release" -type f -exec touch {} +
    cargo build --locked --manifest-path "$release/Cargo.toml" --bins --target-dir "$previous/build" \
        --config scripts/demo-profile.toml --profile demo
    rm -rf "$programs.new"
    mkdir -p "$programs.new"
    for program in gemel gemeld gemel-witness; do
        cp "$previous/build/demo/$program" "$programs.new"
    done
    mv "$programs.new" "$programs"
}

[ -z "${PREVIOUS_PROGRAMS:-}" ] || set -- "${1:-$last_release}"
for revision in ${1:-$releases}; do
    unpack_release "$revision"
    programs=${PREVIOUS_PROGRAMS:-$previous/programs/$revision}
    [ -n "${PREVIOUS_PROGRAMS:-}" ] || [ -e "$programs" ] || build_programs
    format=$(git grep -h 'const NEWEST_FORMAT: ' "$revision" -- '*/state/format.rs' | sed 's/.* = \([0-9]*\);/\1/')
    echo "upgrade: from $revision"
    PREVIOUS=$programs PREVIOUS_FORMAT=$format \
        cargo test --config .ci/cargo.toml --locked --workspace --test system -- --nocapture --ignored older_release
done
