# shellcheck shell=sh
# Sourced by the scripts that compare this tree with a release.

# shellcheck source=scripts/skip.sh
. scripts/skip.sh

last_release=da87624c64ce7218be610375b9cf36c81760de94

# unpack_release [REVISION]: sets `release` to a folder with the files of that revision, by default of the last release.
unpack_release() {
    if ! revision=$(git rev-parse --verify --quiet "${1:-$last_release}^{commit}"); then
        [ -n "${1:-}" ] || skip "this clone lacks the last release, $last_release"
        echo "there is no revision $1" >&2
        exit 2
    fi
    release=$PWD/target/previous/$revision
    if [ ! -e "$release" ]; then
        rm -rf "$release.new"
        mkdir -p "$release.new"
        git archive "$revision" | tar -x -C "$release.new"
        mv "$release.new" "$release"
    fi
}
