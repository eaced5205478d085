#!/bin/sh
# Builds the programs of an earlier revision of this repository, and runs an upgrade from those to the present ones under load.
# Without an argument from the last release, or what stands for it: its formats have to be older than the present ones.
set -eu
cd "$(dirname "$0")/.."
last=0be444c7f241659eb4dc52f972f737d1ca503006
wanted=${1:-$last}

if ! revision=$(git rev-parse --verify --quiet "$wanted^{commit}"); then
    if [ "$wanted" = "$last" ]; then
        echo "upgrade: skipped: this copy of the repository does not have the last release, $last"
        exit 0
    fi
    echo "upgrade: there is no revision $wanted: make upgrade PREVIOUS=REVISION" >&2
    exit 2
fi
folder=target/previous/$revision
if [ ! -e "$folder/.git" ]; then
    git worktree prune
    git worktree add --quiet --detach "$folder" "$revision"
fi
(cd "$folder" && cargo build --locked --bins)
PREVIOUS=$PWD/$folder/target/debug cargo test --locked --test mixed_versions -- --nocapture --ignored older_release
