#!/bin/sh
# Runs one test for nextest, and records its processor time for the summary of steps.sh.
# With --idle the test takes only the time that the others leave, where that priority is allowed.
if [ "$1" = --idle ]; then
    shift
    ! chrt --idle 0 true || set -- chrt --idle 0 "$@"
fi
[ -n "${GEMEL_TEST_TIMES:-}" ] || exec "$@"
"$@"
status=$?
{ echo "test $NEXTEST_BINARY_ID $NEXTEST_TEST_NAME" && times; } >>"$GEMEL_TEST_TIMES/$$"
exit $status
