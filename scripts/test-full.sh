#!/bin/sh
# Runs the deep checks that `make test` leaves out; full-steps.sh lists them.
#
# A step that has passed is not run again until its command, its sources or the compiler change. A step that skipped something
# has not passed. All other steps run, even after one has failed.
# STEPS="sim mutants" selects steps, STEPS=list shows them, and AGAIN=1 runs the selected ones although they have passed.
set -u
cd "$(dirname "$0")/.." || exit
# shellcheck source=scripts/steps.sh
. scripts/steps.sh
# See .ci/rustc.sh.
export GEMEL_BUILD_ONCE=1
# The records are found by content, so they hold for every clone and outlast `cargo clean`.
records=${XDG_CACHE_HOME:-$HOME/.cache}/gemel/test-full
max_seconds=1500
git rev-parse --git-dir >/dev/null || exit

# The folders of these packages, and of the workspace's crates that they or their tests use.
crates() {
    # shellcheck disable=SC2046 # a list of arguments
    tree=$(cargo tree --locked --edges normal,build,dev --prefix none $(printf -- '--package gemel-%s ' "$@")) || return
    echo "$tree" | sed -n "s|^gemel-.* ($(pwd -P)/\([^)]*\)).*|\1|p" | sort -u
}

# fingerprint COMMAND PATH...: changes with the command, the compiler, and the files that git tracks or would add.
fingerprint() {
    command=$1
    shift
    files=$(git -c core.quotePath=false ls-files --cached --others --exclude-standard -- "$@" | LC_ALL=C sort -u |
        while read -r file; do [ ! -f "$file" ] || echo "$file"; done)
    [ -n "$files" ] || { echo "test-full: no file matches: $*" >&2 && return 1; }
    executables=$(echo "$files" | while read -r file; do [ ! -x "$file" ] || echo "$file"; done)
    { echo "$command $compiler $files $executables" && echo "$files" | git hash-object --stdin-paths; } | git hash-object --stdin
}

# prepare NAME...: runs each function `prepare_NAME` once, and again after an edit. What it installs or builds may be gone in a later
# run, so this is not recorded.
prepare() {
    all_sources=$(fingerprint "" .) || exit
    [ "$all_sources" = "$prepared_for" ] || prepared='' unprepared='' prepared_for=$all_sources
    for need in "$@"; do
        case " $unprepared " in *" $need "*) return 1 ;; esac
        case " $prepared " in *" $need "*) continue ;; esac
        timed "prepare: $need" "prepare_$need" || { unprepared="$unprepared $need" && return 1; }
        prepared="$prepared $need"
        find_tools
    done
}

skips() { cat "$GEMEL_SKIP_LOG" 2>/dev/null | wc -l; }

# The table calls `check NAME NEEDS SOURCES COMMAND` for each step, which is one of the next three functions.
name_step() { names="$names $1"; }

list_step() {
    # shellcheck disable=SC2086 # a list of paths
    key=$(fingerprint "$4" $3) || exit
    # shellcheck disable=SC2012 # the names are hashes
    newest=$(ls -t "$records/$1" 2>/dev/null | head -n 1)
    if [ -e "$records/$1/$key" ]; then
        state=passed newest=$key
    elif [ -n "$newest" ]; then
        state=outdated
    else
        state=open
    fi
    if [ -n "$newest" ]; then
        read -r seconds day <"$records/$1/$newest"
        [ "$seconds" -le $max_seconds ] || day="$day, too long: split it"
        printf '%-8s  %-24s %s  %s\n' $state "$1" "$(minutes "$seconds")" "$day"
    else
        printf '%-8s  %s\n' $state "$1"
    fi
}

# shellcheck disable=SC2086 # lists of paths and needs
run_step() {
    is_selected "$1" || return 0
    key=$(fingerprint "$4" $3) || exit
    if [ -z "${AGAIN:-}" ] && [ -e "$records/$1/$key" ]; then
        echo "== $1: has passed for these sources"
        return 0
    fi
    rm -f "$records/$1/$key"
    prepare $2 || { note "$1" "$(date +%s)" FAILED && return 0; }
    skips_before=$(skips)
    timed "$1" in_subshell "$4" || return 0
    [ "$(skips)" = "$skips_before" ] || return 0
    if [ "$(fingerprint "$4" $3)" != "$key" ]; then
        echo "test-full: the sources of $1 changed while it ran, so it will run again"
        return 0
    fi
    mkdir -p "$records/$1"
    echo "$(($(date +%s) - timed_began)) $(date +%F)" >"$records/$1/$key"
}

in_subshell() (eval "$1")

compiler="$(rustc --version) ${RUSTFLAGS:-}" || exit
names='' prepared='' unprepared='' prepared_for=''
# shellcheck source=scripts/full-steps.sh
. scripts/full-steps.sh || exit
if [ "${STEPS:-}" = list ]; then
    check() { list_step "$@"; }
else
    check() { name_step "$@"; }
    steps
    # shellcheck disable=SC2086 # a list of names
    check_selection $names
    check() { run_step "$@"; }
fi
steps
exit 0
