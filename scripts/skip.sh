# shellcheck shell=sh
# Sourced by scripts that some machines cannot run. The counterpart of `gemel_test_support::skip`.

# skip REASON: ends the script, as a failure under CI=true and otherwise with a line for the summary.
skip() {
    line="$(basename "$0"): $1"
    if [ "${CI:-}" = true ]; then
        echo "CI=true allows no skipped test: $line" >&2
        exit 1
    fi
    echo "skipped: $line"
    [ -z "${GEMEL_SKIP_LOG:-}" ] || echo "$line" >>"$GEMEL_SKIP_LOG"
    exit 0
}
