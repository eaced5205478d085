# shellcheck shell=sh
# Sourced by verify.sh and test-full.sh: runs named steps, and ends with the time of each, the costliest tests and what was skipped.

mkdir -p target/tmp
summary=$(mktemp target/tmp/summary.XXXXXX)
# Tests write to these. .config/nextest.toml records the times.
export GEMEL_SKIP_LOG="$PWD/$summary.skipped" GEMEL_TEST_TIMES="$PWD/$summary.times"
mkdir "$GEMEL_TEST_TIMES"
began=$(date +%s)
# With huge pages in its allocator, rustc takes about 5 % less processor time.
export MALLOC_CONF="${MALLOC_CONF:-thp:always,metadata_thp:always}"

# Puts what prerequisites.sh has unpacked before the system's programs.
find_tools() {
    PATH="$PWD/target/tools/bin:$PATH"
    if [ -x target/tools/qemu/usr/bin/qemu-img ]; then
        PATH="$PWD/target/tools/qemu/usr/bin:$PATH"
        QEMU_MODULE_DIR=$(echo "$PWD"/target/tools/qemu/usr/lib/*/qemu)
        export QEMU_MODULE_DIR
    fi
}
find_tools

minutes() { printf '%4d:%02d' $(($1 / 60)) $(($1 % 60)); }

note() { # note NAME BEGAN RESULT
    printf '%s  %-6s  %s\n' "$(minutes $(($(date +%s) - $2)))" "$3" "$1" >>"$summary"
}

# timed NAME COMMAND...: fails if the command does.
timed() {
    timed_name=$1 timed_began=$(date +%s)
    shift
    echo "== $timed_name"
    if "$@"; then
        note "$timed_name" "$timed_began" ok
    else
        note "$timed_name" "$timed_began" FAILED
        return 1
    fi
}

# is_selected NAME: STEPS="a b" selects the steps with these names, and those whose names go on with a hyphen.
is_selected() {
    for wanted in ${STEPS:-$1}; do
        case $1 in "$wanted" | "$wanted"-*) return 0 ;; esac
    done
    return 1
}

# step NAME COMMAND...: runs it if it is selected.
step() { ! is_selected "$1" || timed "$@"; }

# idle COMMAND...: runs it on the processor time that the other steps leave.
idle() {
    if chrt --idle 0 true 2>/dev/null; then chrt --idle 0 "$@"; else nice -n 19 "$@"; fi
}

# A record has the test's name and the two lines of `times`. The second counts the test and the processes that it waited for.
costliest_tests() {
    find "$GEMEL_TEST_TIMES" -type f -exec cat {} + | LC_ALL=C awk -F '[ms ]+' '
        /^test / { name = substr($0, 6); line = 0; next }
        ++line == 2 { printf "%7.1f  %s\n", ($1 + $3) * 60 + $2 + $4, name }' | LC_ALL=C sort -rn | head -n 20
}

summarize() {
    status=$?
    if [ -s "$summary" ]; then
        costliest=$(costliest_tests)
        [ -z "$costliest" ] || printf '== costliest tests (seconds of processor time)\n%s\n' "$costliest"
        grep -q FAILED "$summary" && status=1
        note total "$began" "$([ "$status" = 0 ] && echo ok || echo FAILED)"
        echo "== summary (min:s)"
        cat "$summary"
    fi
    if [ -s "$GEMEL_SKIP_LOG" ]; then
        echo "== skipped on this machine (CI=true makes each of these a failure)"
        sort -u "$GEMEL_SKIP_LOG"
    fi
    rm -rf "$summary" "$GEMEL_SKIP_LOG" "$GEMEL_TEST_TIMES"
    exit "$status"
}
trap summarize EXIT
trap 'exit 130' INT TERM

# check_selection NAME...: ends the script if STEPS has a word that selects none of these.
check_selection() {
    for word in ${STEPS:-}; do
        case " $* " in *" $word "* | *" $word-"*) ;; *) echo "unknown step $word; the steps are: $*" >&2 && exit 2 ;; esac
    done
}
