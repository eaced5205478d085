#!/bin/sh
# Compiles the tests, benchmarks and fuzz targets of each release against the `gemel` library of this tree.
# The release's own package is used, with a library that only re-exports this one.
# Usage: compat.sh [REVISION...]
set -eu
cd "$(dirname "$0")/.."
# shellcheck source=scripts/release.sh
. scripts/release.sh

tree=$PWD

# Prints the release's manifest, changed to build against this tree.
manifest() {
    # Another name and version keep its packages apart from this tree's, in the lock file and in target/.
    # With this tree's test-support and one profile, all releases select the same features and share what is compiled.
    sed -e "0,/^name = \"gemel\"\$/s//name = \"gemel-$revision\"/" \
        -e 's/^version = ".*"$/version = "0.0.0"/' \
        -e '/^\[lib\]$/,/^$/d' \
        -e '/^\[profile\.dev\.package\]$/,/^$/d' \
        -e '/^\[dependencies\]$/,/^$/{/^gemel-/d}' \
        -e "s|^\[dependencies\]\$|&\npresent = { package = \"gemel\", path = \"$tree\" }|" \
        -e "s|^\[dev-dependencies\]\$|&\npresent-support = { package = \"gemel-test-support\", path = \"$tree/crates/testing/test-support\" }|" \
        -e 's|^memory-pool = .*|memory-pool = ["present/memory-pool"]|' \
        -e '/^\[dev-dependencies\]$/,/^$/{/^gemel-array/d}' \
        -e '/^members = /d' "$release/Cargo.toml"
    printf '\n[lib]\nname = "gemel"\n'
    grep -q '^\[workspace\]$' "$release/Cargo.toml" || printf '\n[workspace]\n'
}

# 63a9ac7 passes the library's types to two of its crates, whose paths and types were never promised.
redirect_crates() {
    # The tests' initiator is built on the iSCSI crate, which becomes the library's module.
    iscsi=$place/crates/protocols/iscsi
    printf '[package]\nname = "gemel-iscsi"\nedition = "2024"\n[dependencies]\ngemel.path = "%s"\n' "$tree" >"$iscsi/Cargo.toml"
    echo 'pub use gemel::iscsi::*;' >"$iscsi/src/lib.rs"
    # The library never had these two functions. Their arguments are still compiled.
    sed -i -e 's/gemel_array::parity::for_slot(\(.*\)));$/drop((\1)));/' \
        -e 's/gemel_array::parity::reconstruct(\(.*\), |_| true)$/drop((\1))/' "$place/benches/parts.rs"
}

for revision in ${*:-$releases}; do
    unpack_release "$revision"
    if ! grep -rq 'gemel::' "$release/tests" "$release/benches" "$release/fuzz"; then
        echo "compat: the tests, benchmarks and fuzz targets of $revision do not use the library"
        continue
    fi
    place=$tree/target/compat/$revision
    rm -rf "$place"
    mkdir -p "$place/src" "$place/examples"
    # Its crates supply only the helpers of its tests, such as the load generator.
    for part in benches crates deploy docs locales proto tests src/bin; do
        [ ! -e "$release/$part" ] || cp -R "$release/$part" "$place/$part"
    done
    cp Cargo.lock "$place"
    manifest >"$place/Cargo.toml"
    printf '//! The library of the tree under test.\n\npub use present::*;\n' >"$place/src/lib.rs"
    # Programs that call their crates directly call the same functions in the library.
    sed -i -e 's/gemel_setup::run_command_line/gemel::cli::run/' -e 's/gemel_\(daemon\|witness\)::/gemel::\1::/' \
        "$place"/src/bin/*.rs
    [ ! -e "$place/crates/protocols/iscsi" ] || redirect_crates
    # A fuzz target is one closure. As a constant it has the same type, and needs no libFuzzer.
    for target in "$release"/fuzz/fuzz_targets/*.rs; do
        grep -q 'gemel::' "$target" || continue # it does not use the library
        sed 's/libfuzzer_sys::fuzz_target!(\(.*\));$/const _: fn(\&[u8]) = \1;/' "$target" \
            >"$place/examples/$(basename "$target")"
    done
    cargo check --manifest-path "$place/Cargo.toml" --all-targets --all-features --target-dir target
    echo "compat: the tests, benchmarks and fuzz targets of $revision compile"
done
