#!/bin/sh
# Lists and installs the missing Debian packages that a make target needs.
# Usage: prerequisites.sh demo|site|test|full|bench|cost|deb|release|deny|api|python
#
# No installed package is removed. Where QEMU's iSCSI module cannot be added to the installed QEMU, Debian's qemu-utils
# and the module are unpacked below target/tools/ and used from there.
set -eu
cd "$(dirname "$0")/.."
# shellcheck source=scripts/apt.sh
. scripts/apt.sh
trap '[ $? = 0 ] || echo "prerequisites: set-up failed; fix the cause above, then run this again" >&2' EXIT
# Ordinary users do not have these on their PATH.
PATH=$PATH:/usr/sbin:/sbin

# cargo_tool NAME: a cargo subcommand, into target/tools/bin. From conda-forge where micromamba is installed, else built from source.
cargo_tool() {
    PATH="$PWD/target/tools/bin:$PATH" command -v "$1" >/dev/null 2>&1 && return
    echo "prerequisites: installing $1 into target/tools/bin"
    if command -v micromamba >/dev/null 2>&1 &&
        micromamba create --quiet --yes --prefix "$PWD/target/tools/$1" --channel conda-forge "$1"; then
        mkdir -p target/tools/bin
        ln -sf "../$1/bin/$1" target/tools/bin/
    else
        cargo install --locked --root target/tools "$1"
    fi
}

if [ "$1" = deny ]; then
    cargo_tool cargo-deny
    exit
fi

# `full` is `test`, and what only `make test-full` uses.
is_full=false
if [ "$1" = full ]; then
    is_full=true
    set -- test
fi

missing=""
need() { # need COMMAND PACKAGE
    command -v "$1" >/dev/null 2>&1 || missing="$missing $2"
}

# The build needs a C compiler and its headers, for linking and for two crates.
need cc gcc
[ -e /usr/include/stdlib.h ] || missing="$missing libc6-dev"
if [ "$1" = api ] || [ "$1" = python ]; then
    python3 -c 'import ensurepip' 2>/dev/null || missing="$missing python3-venv"
elif [ "$1" = cost ]; then
    need valgrind valgrind
elif [ "$1" = release ]; then
    need apt-ftparchive apt-utils
    need gpg gnupg
    need python3 python3
elif [ "$1" = deb ]; then
    # For a clean test system, its network, an initiator, an HTTP client, and a mail server with a certificate.
    need mmdebstrap mmdebstrap
    need ip iproute2
    need iscsi-inq libiscsi-bin
    need curl curl
    need openssl openssl
    /usr/bin/python3 -c 'import aiosmtpd' 2>/dev/null || missing="$missing python3-aiosmtpd"
elif [ "$1" != demo ] && [ "$1" != site ]; then
    # The tests run /bin/kill, not the shell builtin.
    [ -x /bin/kill ] || missing="$missing procps"
    need iscsi-test-cu libiscsi-bin
    need xz xz-utils
    need zstd zstd
    # For network namespaces whose links are cut, or lose packets.
    need ip iproute2
    need nft nftables
    # To inject system call failures.
    need strace strace
    # To parse the files in deploy/hosts, and for the Linux host.
    need multipath multipath-tools
    need dmsetup dmsetup
    need sg_persist sg3-utils
    need lsattr e2fsprogs
    need kmod kmod
    need cpio cpio
    # To check the udev rules, the units and the console's certificate.
    need udevadm udev
    need systemd-analyze systemd
    need openssl openssl
    # A browser for the console.
    need chromium chromium
    need chromedriver chromium-driver
    # A simulated UPS. The tests run the programs directly, not the service.
    [ -x /lib/nut/upsd ] && [ -x /lib/nut/dummy-ups ] || missing="$missing nut-server"
    # For the CSI driver's recovery of file systems.
    need mkfs.xfs xfsprogs
    # For the Proxmox plugin.
    need perlcritic libperl-critic-perl
    /usr/bin/perl -MJSON -e 1 2>/dev/null || missing="$missing libjson-perl"
    # The array that is migrated from, and the benchmarks' peer. The tests run the program directly.
    need tgtd tgt
    # For the backup guide.
    need borg borgbackup
    # A mail server for alerts.
    /usr/bin/python3 -c 'import aiosmtpd' 2>/dev/null || missing="$missing python3-aiosmtpd"
fi
# To let days pass in the site test.
case "$1" in site | test) ls /usr/lib/*/faketime/libfaketimeMT.so.1 >/dev/null 2>&1 || missing="$missing libfaketime" ;; esac

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

can_install() {
    command -v apt-get >/dev/null 2>&1 && { [ "$(id -u)" = 0 ] || command -v sudo >/dev/null 2>&1; }
}

# One broken repository fails the whole update, and unpacking needs no root. The existing lists may do.
update_once() {
    command -v apt-get >/dev/null 2>&1 || fail "apt-get is missing: the tests and benchmarks need Debian's packages"
    [ -n "${updated:-}" ] || { can_install && as_root apt-get update -qq; } ||
        echo "prerequisites: warning: the package lists could not be updated, and may be out of date" >&2
    updated=yes
}

install() { # install PACKAGE...
    can_install || fail "missing Debian packages: $*; install them as root"
    echo "prerequisites: installing Debian packages: $*"
    update_once
    quietly as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends --no-remove \
        -o DPkg::Lock::Timeout=300 -o Dpkg::Options::=--force-confold "$@"
}

is_installed() { # is_installed PACKAGE...
    for package in "$@"; do
        # shellcheck disable=SC2016 # dpkg's field
        [ "$(dpkg-query --show --showformat '${db:Status-Status}' "$package" 2>/dev/null)" = installed ] || return 1
    done
}

# shellcheck disable=SC2086 # a list of packages
[ -z "$missing" ] || install $missing

# A client that generates requests from the OpenAPI document.
if [ "$1" = api ] && [ ! -x target/tools/schemathesis/bin/schemathesis ]; then
    echo "prerequisites: installing schemathesis into target/tools/schemathesis"
    python3 -m venv target/tools/schemathesis
    target/tools/schemathesis/bin/pip install --quiet schemathesis==4.32.5
fi

# The linters and the type checker for the Python scripts and the Ansible role.
if [ "$1" = python ] && ! target/tools/python-lint/bin/python3 -c 'import ansiblelint, cyclonedx' 2>/dev/null; then
    echo "prerequisites: installing ruff, mypy, ansible-lint and the CycloneDX schema into target/tools/python-lint"
    python3 -m venv target/tools/python-lint
    target/tools/python-lint/bin/pip install --quiet ruff==0.17.8 mypy==2.5.0 ansible-lint==25.1.3 ansible-core==2.18.2 \
        'cyclonedx-python-lib[json-validation]==11.14.0'
fi

case "$1" in demo | site | cost | deb | release | api | python) exit 0 ;; esac

[ "$1" != test ] || cargo_tool cargo-nextest

# Prometheus and its checker, promtool. They are only unpacked, because installing the package would start a service.
if [ "$1" = test ] && [ ! -x target/tools/prometheus/usr/bin/prometheus ] &&
    ! { command -v prometheus && command -v promtool; } >/dev/null 2>&1; then
    echo "prerequisites: unpacking Debian's prometheus into target/tools/prometheus"
    update_once
    unpack target/tools/prometheus prometheus
fi

# An LDAP server for sign-in tests. It is only unpacked, with the libraries that this machine lacks.
if [ "$1" = test ] && [ ! -x /usr/sbin/slapd ] && [ ! -x target/tools/slapd/usr/sbin/slapd ]; then
    echo "prerequisites: unpacking Debian's slapd into target/tools/slapd"
    update_once
    unpack_with_dependencies target/tools/slapd slapd slapd
fi

# An Active Directory server for sign-in tests. Samba and its missing dependencies are only unpacked, because installing
# the packages would start services.
samba="samba samba-ad-provision samba-dsdb-modules samba-vfs-modules winbind"
# shellcheck disable=SC2086 # a list of packages
if $is_full && [ ! -x target/tools/samba/usr/sbin/samba ]; then
    # The tests use this folder if it exists.
    rm -rf target/tools/samba
    # A file server has only some of the packages.
    if ! is_installed $samba; then
        echo "prerequisites: unpacking Debian's samba into target/tools/samba"
        update_once
        unpack_with_dependencies target/tools/samba samba $samba
    fi
fi

# A Linux host in a virtual machine.
is_host_current() {
    [ -e target/tools/linux-host/initrd ] && cmp -s scripts/linux-host.sh target/tools/linux-host/built-by
}
if $is_full && [ "$(uname -m)" = x86_64 ] && ! is_host_current; then
    echo "prerequisites: building a Linux host from Debian's kernel and open-iscsi in target/tools/linux-host (130 MB to download)"
    update_once
    scripts/linux-host.sh prepare
    cp scripts/linux-host.sh target/tools/linux-host/built-by
fi

tools=target/tools/qemu

# Whether the qemu-img that the tests will use (see steps.sh) has its iSCSI driver, which alone finds fault with this URL.
speaks_iscsi() {
    if [ -x "$tools/usr/bin/qemu-img" ]; then
        answer=$(QEMU_MODULE_DIR=$(echo "$tools"/usr/lib/*/qemu) "$tools/usr/bin/qemu-img" info iscsi:// 2>&1) || true
    else
        answer=$(qemu-img info iscsi:// 2>&1) || true
    fi
    case $answer in *"Failed to parse URL"*) ;; *) return 1 ;; esac
}

# Whether apt can add these packages without touching the installed ones, and without a whole emulator.
only_adds() { # only_adds PACKAGE...
    plan=$(LC_ALL=C apt-get install --simulate --no-install-recommends "$@" 2>&1) &&
        ! printf '%s\n' "$plan" | grep -q -e '^Remv ' -e '^Inst [^ ]* \[' -e '^Inst qemu-system'
}

speaks_iscsi || rm -rf "$tools"
if ! speaks_iscsi; then
    update_once
    if can_install && ! is_installed qemu-utils qemu-block-extra && only_adds qemu-utils qemu-block-extra; then
        install qemu-utils qemu-block-extra
    fi
fi
if ! speaks_iscsi; then
    echo "prerequisites: unpacking Debian's qemu-utils and qemu-block-extra into $tools"
    # The unpacked programs use the system's libraries.
    resolve qemu-utils
    for library in $(printf '%s\n' "$resolved" | sed -n 's/^\(lib[^=]*\)=.*/\1/p'); do
        is_installed "$library:$(dpkg --print-architecture)" || is_installed "$library" || libraries="${libraries:-} $library"
    done
    # shellcheck disable=SC2086 # a list of packages
    [ -z "${libraries:-}" ] || install $libraries
    unpack "$tools" qemu-utils qemu-block-extra
    speaks_iscsi || fail "the unpacked qemu-img cannot use iSCSI: $answer"
fi
