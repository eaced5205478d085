#!/bin/sh
# Runs the tests that need the programs of the previous release: an upgrade to this tree under load, and others.
# One more shows that a member of the release before that is refused.
# PREVIOUS_PROGRAMS and REFUSED_PROGRAMS name folders with the programs of these releases, to use instead of building them.
set -eu
cd "$(dirname "$0")/.."
# shellcheck source=scripts/skip.sh
. scripts/skip.sh

previous_release=a0f4b34b937ce3a81d385b6faf30bc559d6435e3
refused_release=7ffc226e32e1370176e04c7989a18c9831b9f7e6

# build_release COMMIT: sets `programs` to a folder with its programs.
build_release() {
    programs=$PWD/target/previous/programs/$1
    [ ! -e "$programs" ] || return 0
    git cat-file -e "$1^{commit}" 2>/dev/null || skip "this clone lacks the release $1"
    sources=target/previous/sources
    rm -rf "$sources" "$programs.new"
    mkdir -p "$sources" "$programs.new"
    # Cargo cannot tell two revisions of a package apart, so the sources must be newer than the last build.
    git archive "$1" | tar -x --touch -C "$sources"
    cargo build --locked --manifest-path "$sources/Cargo.toml" --bins --target-dir target/previous/build \
        --config scripts/demo-profile.toml --profile demo
    for program in gemel gemeld gemel-witness; do
        cp "target/previous/build/demo/$program" "$programs.new"
    done
    mv "$programs.new" "$programs"
}

if [ -z "${PREVIOUS_PROGRAMS:-}" ]; then
    build_release "$previous_release"
    export PREVIOUS_PROGRAMS="$programs"
fi
if [ -z "${REFUSED_PROGRAMS:-}" ]; then
    build_release "$refused_release"
    export REFUSED_PROGRAMS="$programs"
fi
cargo test --config .ci/cargo.toml --locked --workspace --test system -- --nocapture --ignored previous_release
