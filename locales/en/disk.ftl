# Errors of a single disk.

## I/O errors

disk-operation-failed = { $operation } of { $length } bytes at offset { $offset } on { $path } failed: { $kind }
disk-flush-failed = cache flush on { $path } failed: { $kind }
disk-io-error = I/O error (errno { $errno })
disk-file-system-full = no space left on the file system that holds the disk
disk-device-removed = the device was removed
disk-file-truncated = the disk's file was truncated

## Opening a disk

disk-not-opened = { $path }: { $reason }
disk-path-not-found = no such disk; check the path, or create a file-backed disk first
disk-wrong-file-type = the path { $kind ->
        [directory] is a directory
        [character-device] is a character device
        [pipe] is a pipe
        [socket] is a socket
        [changing-path] changed while it was being opened
       *[other] has an unknown file type
    }; a disk must be a block device or a regular file
disk-host-managed = the disk is a host-managed SMR or zoned device, which accepts only sequential writes; use a conventional (CMR) disk or an SSD without zones
disk-locked = the disk is in use by another process; stop that process first, because sharing a disk destroys its data
disk-locked-by = the disk is in use by { $holder }; stop that process first, because sharing a disk destroys its data
disk-lock-holder = process { $process }
disk-device-busy = the disk is in use: it is mounted, part of another volume or claimed by another process; release it first
disk-below-one-block = the disk has { $size_bytes } bytes, but must have at least { $min }
disk-sector-size-unsupported = the disk has { $sector_bytes }-byte sectors; the largest supported size is { $max } bytes
disk-system-call-failed = cannot { $action ->
        [opening] open the disk
        [locking] lock the disk
        [reading-the-sector-size] read the disk's sector size
        [reading-the-size] read the disk's size
        [reading-the-extents] read the file's extents
       *[querying] query the disk
    }: { $source }

## Creating a file-backed disk


## Encryption

disk-not-encrypted = the disk is not encrypted
disk-encryption-too-new = the disk's encryption header has version { $found }, but this release supports only versions up to { $max }: upgrade gemeld on this node, or remove the disk
disk-encryption-header-damaged = the disk's encryption header is damaged
