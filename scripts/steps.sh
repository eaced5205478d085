# shellcheck shell=sh
# Sourced by verify.sh and test-full.sh: runs named steps, and ends with how long each took and what was skipped.

# These builds are not repeated after small changes, so they take the least processor time and disk space instead.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_CODEGEN_UNITS=1

mkdir -p target/tmp
summary=$(mktemp target/tmp/summary.XXXXXX)
GEMEL_SKIP_LOG=$PWD/$summary.skipped
export GEMEL_SKIP_LOG
PATH="$PWD/target/tools/bin:$PATH"
# An unpacked qemu (see prerequisites.sh) takes precedence over the system's.
if [ -x target/tools/qemu/usr/bin/qemu-img ]; then
    PATH="$PWD/target/tools/qemu/usr/bin:$PATH"
    QEMU_MODULE_DIR=$(echo "$PWD"/target/tools/qemu/usr/lib/*/qemu)
    export QEMU_MODULE_DIR
fi
began=$(date +%s)

note() { # note NAME BEGAN RESULT
    seconds=$(($(date +%s) - $2))
    printf '%4d:%02d  %-6s  %s\n' $((seconds / 60)) $((seconds % 60)) "$3" "$1" >>"$summary"
}

# step NAME COMMAND...: fails if the command does. STEPS="a b" runs only the steps with these names.
step() {
    name=$1
    shift
    case " ${STEPS:-$name} " in *" $name "*) ;; *) return 0 ;; esac
    echo "== $name"
    step_began=$(date +%s)
    if "$@"; then
        note "$name" "$step_began" ok
    else
        note "$name" "$step_began" FAILED
        return 1
    fi
}

# idle COMMAND...: runs it on the processor time that the other steps leave.
idle() {
    if chrt --idle 0 true 2>/dev/null; then chrt --idle 0 "$@"; else nice -n 19 "$@"; fi
}

summarize() {
    status=$?
    if [ ! -s "$summary" ]; then
        echo "unknown step: ${STEPS:-}" >&2
        status=2
    fi
    grep -q FAILED "$summary" && status=1
    note total "$began" "$([ "$status" = 0 ] && echo ok || echo FAILED)"
    echo "== summary (min:s)"
    cat "$summary"
    if [ -s "$GEMEL_SKIP_LOG" ]; then
        echo "== skipped on this machine (CI=true makes each of these a failure)"
        sort -u "$GEMEL_SKIP_LOG"
    fi
    rm -f "$summary" "$GEMEL_SKIP_LOG"
    exit "$status"
}
trap summarize EXIT
trap 'exit 130' INT TERM
