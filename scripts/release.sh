# shellcheck shell=sh
# Sourced by the scripts that compare this tree with the releases.

# shellcheck source=scripts/skip.sh
. scripts/skip.sh

last_release=7ffc226e32e1370176e04c7989a18c9831b9f7e6
# Newest first, because a shallow clone lacks the older ones.
releases="$last_release 63a9ac7f278cbc6e1f263886dde9c6f1f7361cd2"
releases="$releases 36149020198d396f4dc8c5c2c7fff8510837b81b da87624c64ce7218be610375b9cf36c81760de94"

# unpack_release REVISION: sets `revision` to its full hash, and `release` to a folder with its files.
unpack_release() {
    if ! revision=$(git rev-parse --verify --quiet "$1^{commit}"); then
        case " $releases " in *" $1 "*) skip "this clone lacks the release $1" ;; esac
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
