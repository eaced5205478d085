#!/bin/sh
# Writes a stopped node, with its disks and state, to tests/system/fixtures/NAME.tar.gz. tests/system/pool_expansion.rs
# opens these. Usage: pool-fixture.sh PROGRAMS NAME [grown|double|forged|full]
# PROGRAMS is the folder with a release's gemeld and gemel. With `grown`, the pool also gets a fifth disk and a fast tier.
# With `double`, both tiers are then converted to double parity, and the volume is compressed.
# With `forged`, a host writes blocks that turn parity into headers, and the node is killed, so that its log must be replayed.
# With `full`, the pool gets a clone, shared and compressed blocks, is filled to its last block, and is killed during overwrites.
# That needs qemu-img with its iSCSI driver. The store simulator's scenarios open it.
set -eu
programs=$(realpath "$1")
archive=$(realpath "$(dirname "$0")/..")/tests/system/fixtures/$2.tar.gz
folder=$(mktemp -d)
trap 'kill "$daemon" 2>/dev/null || true; wait; rm -rf "$folder"' EXIT
cd "$folder"

truncate -s 40M disk-0 disk-1 disk-2 disk-3
cat >gemeld.toml <<END
node = "a"
cluster = "test"
state_dir = "$folder/state"
[pool]
disks = ["$folder/disk-0", "$folder/disk-1", "$folder/disk-2", "$folder/disk-3"]
[iscsi]
portals = ["127.0.0.1:23260"]
[management]
socket = "$folder/gemeld.sock"
[console]
listen = ["127.0.0.1:23262"]
END
"$programs/gemeld" --config gemeld.toml format
"$programs/gemeld" --config gemeld.toml 2>log &
daemon=$!
gemel() { "$programs/gemel" --cluster "unix:$folder/gemeld.sock" "$@"; }
until gemel status >/dev/null 2>&1; do kill -0 "$daemon" && sleep 0.2; done

# fill WORD BLOCKS: each block is the word and its number, padded with spaces
fill() {
    for block in $(seq 0 $(($2 - 1))); do printf '%-4096s' "$1 $block"; done >contents
    gemel volume import contents data --confirm data
}
gemel volume create data --size 4M
fill first 1024
gemel snapshot create data@first
fill second 1024
if [ "${3:-}" = grown ] || [ "${3:-}" = double ]; then
    truncate -s 40M disk-4 disk-5 disk-6
    gemel pool expand "$folder/disk-4" --yes
    gemel pool expand "$folder/disk-5" "$folder/disk-6" --fast --yes
    # Its records are narrow stripes.
    gemel volume create cold --size 1M --tier capacity
    gemel volume set data --tier fast
    sleep 3
fi
if [ "${3:-}" = double ]; then
    truncate -s 40M disk-7 disk-8 disk-9
    gemel pool expand "$folder/disk-7" --parity 2 --yes
    gemel pool expand "$folder/disk-8" "$folder/disk-9" --fast --parity 2 --yes
    until gemel pool show | grep -q "any two disks"; do sleep 0.2; done
    gemel volume set data --compress on
    gemel pool compress --wait
    gemel volume create narrow --size 1M --tier capacity
fi
signal=TERM
if [ "${3:-}" = forged ]; then
    gemel volume create hostile --size 1M
    for byte in 0 1 2 3 4 5 6 7; do
        # Changes the incarnation and the batch number, and the checksum to match.
        python3 - "$byte" >contents <<'END'
import sys, zlib
block = bytearray(4096)
block[37] = block[45] = 1
block[40] = int(sys.argv[1])
block[8:12] = (zlib.crc32(block) ^ zlib.crc32(bytes(4096))).to_bytes(4, "little")
sys.stdout.buffer.write(block + bytes((1 << 20) - 4096))
END
        gemel volume import contents hostile --confirm hostile --in-place
    done
    sleep 1
    signal=KILL
fi
if [ "${3:-}" = full ]; then
    url() { echo "iscsi://127.0.0.1:23260/iqn.2026-11.io.gemel:test:$1/0"; }
    gemel volume clone data@first clone
    gemel volume create copy --size 4M
    gemel volume create filler --size 1G
    for volume in data clone copy filler; do gemel access allow "$volume" '*'; done
    qemu-img convert -C -n -f raw -O raw "$(url data)" "$(url copy)"
    qemu-io -f raw -d unmap -c 'discard 1M 1M' "$(url clone)"
    gemel volume set data --compress on
    gemel pool compress --wait
    # write OPTIONS: writes sevens to the filler, until the pool refuses
    write() { qemu-img bench -f raw -w --pattern 7 "$@" "$(url filler)" || true; }
    write -d 1 -s 256K -c 1000
    write -d 1 -s 4K -c 1000 -o 512M
    for offset in 0 16K 32K; do write -d 32 -s 16K -S 80K -c 600 -o "$offset"; done
    gemel pool show
    signal=KILL
fi
kill -s "$signal" "$daemon"
wait "$daemon" || true
mkdir -p "$(dirname "$archive")"
# The registry and the event log name this folder.
rm -f state/disks.json state/events*
tar --sparse --owner 0 --group 0 -czf "$archive" disk-* state
