#!/bin/sh
# Runs `gemel demo` outside the checkout, has qemu write an image through it and read it back, and stops it.
# Usage: try-demo.sh FOLDER-WITH-THE-PROGRAMS | PACKAGE.deb...
set -eu
place=$(mktemp -d)
demo=""
clean() {
    if [ -n "$demo" ]; then
        kill -TERM "$demo" 2>/dev/null || true
        wait "$demo" || true
    fi
    rm -rf "$place"
}
trap clean EXIT
trap 'exit 130' INT TERM

if [ -d "$1" ]; then
    programs=$(realpath "$1")
else
    for package in "$@"; do dpkg-deb -x "$package" "$place/root"; done
    programs=$place/root/usr/bin
fi
cd "$place"
"$programs/gemel" demo --size 64M --port "${PORT:-13260}" >log 2>&1 &
demo=$!
tries=0
until grep -qx ready log; do
    tries=$((tries + 1))
    if [ "$tries" -gt 240 ] || ! kill -0 "$demo" 2>/dev/null; then
        cat log >&2
        echo "try-demo: the demo did not become ready" >&2
        exit 1
    fi
    sleep 0.5
done
url=$(grep -o 'iscsi://[^ ]*/0' log | head -n 1)
head -c 64M /dev/urandom >written.raw
timeout 120 qemu-img convert -n -f raw -O raw written.raw "$url"
timeout 120 qemu-img convert -f raw -O raw "$url" read.raw
cmp written.raw read.raw
echo "try-demo: ready, and qemu read back the 64 MiB that it wrote to $url"
