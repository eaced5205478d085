#!/bin/sh
# Compiles the tests, benchmarks and fuzz targets of the last release against the `gemel` library of this tree.
# The release's own package is used, with a library that only re-exports this one.
set -eu
cd "$(dirname "$0")/.."
# shellcheck source=scripts/release.sh
. scripts/release.sh

unpack_release
tree=$PWD
place=$tree/target/compat
rm -rf "$place"
mkdir -p "$place/src"
cd "$release"
cp -R Cargo.toml benches deploy docs fuzz tests "$place"
cp -R src/bin "$place/src"
cp "$tree/Cargo.lock" "$place"
cd "$place"

printf '//! The library of the tree under test.\n\npub use present::*;\n' >src/lib.rs
sed -i -e '0,/^name = "gemel"$/s//name = "gemel-compat"/' \
    -e "s|^\[dependencies\]|&\npresent = { package = \"gemel\", path = \"$tree\" }|" \
    -e 's|^memory-pool = \[\]|memory-pool = ["present/memory-pool"]|' Cargo.toml
printf '\n[workspace]\n' >>Cargo.toml
cargo check --all-targets --all-features --target-dir "$tree/target"

sed -i "s|^gemel = { path = \"..\" }|gemel = { path = \"$tree\" }|" fuzz/Cargo.toml
cp Cargo.lock fuzz
cargo check --manifest-path fuzz/Cargo.toml --target-dir "$tree/target"
echo "compat: the release's tests, benchmarks and fuzz targets compile"
