#!/usr/bin/env bash
# With cargo.toml, the workspace's crates are compiled through this script. In the `dev` profile it sets what a profile
# cannot: flags for single targets, and for single runs of cargo. CONTRIBUTING.md has the reasons.
# It needs bash, because dash drops variables such as CARGO_BIN_EXE_gemel-witness.
case "$*" in *"/debug/build/"*) ;; *) exec "$@" ;; esac

# A build that is not repeated after small changes takes less time in one piece. Cargo does not see the difference, so this
# build and an incremental one use each other's results.
if [ -n "${GEMEL_BUILD_ONCE:-}" ]; then
    held=
    for argument in "$@"; do
        shift
        case "$held $argument" in
        " -C") held=-C ;;
        "-C incremental="*) held= ;;
        *) set -- "$@" $held "$argument" && held= ;;
        esac
    done
    set -- "$@" -C codegen-units=1
fi

case "$* " in
# These tests compute for longer than their optimization takes.
*"--crate-name gemel_store "* | *"--crate-name store "* | *"--crate-name gemel_mirror "* | \
    *"--crate-name gemel_cluster_sim "* | *"--crate-name gemel_map_model "*) ;;
# The others get only inlining and a clean-up after it.
*" opt-level=1 "*" --test "*)
    set -- "$@" -C opt-level=0 -C no-prepopulate-passes \
        -C 'passes=always-inline,cgscc(inline,function(sroa,early-cse,simplifycfg)),globaldce'
    ;;
# The tests start the programs many thousand times, and each start would relocate over 100,000 addresses.
*" --crate-type bin "*) set -- "$@" -C relocation-model=static ;;
esac
exec "$@"
