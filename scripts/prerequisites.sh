#!/bin/sh
# Lists and installs the missing Debian packages that a make target needs.
# Usage: prerequisites.sh demo|test|bench|deb|deny|api
#
# Installed packages are never replaced by other versions: where the installed qemu-utils has no
# matching iSCSI module in the distribution, both are unpacked below target/tools/ and used from there.
set -eu
cd "$(dirname "$0")/.."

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

missing=""
need() { # need COMMAND PACKAGE
    command -v "$1" >/dev/null 2>&1 || missing="$missing $2"
}

# The build needs a C compiler and its headers, for linking and for two crates.
need cc gcc
[ -e /usr/include/stdlib.h ] || missing="$missing libc6-dev"
if [ "$1" = api ]; then
    python3 -c 'import ensurepip' 2>/dev/null || missing="$missing python3-venv"
elif [ "$1" = deb ]; then
    # For a clean test system, its network, an initiator, an HTTP client, and a mail server with a certificate.
    need mmdebstrap mmdebstrap
    need ip iproute2
    need iscsi-inq libiscsi-bin
    need curl curl
    need openssl openssl
    /usr/bin/python3 -c 'import aiosmtpd' 2>/dev/null || missing="$missing python3-aiosmtpd"
elif [ "$1" != demo ]; then
    # The tests run /bin/kill, not the shell builtin.
    [ -x /bin/kill ] || missing="$missing procps"
    need iscsi-test-cu libiscsi-bin
    need qemu-img qemu-utils
    need xz xz-utils
    need zstd zstd
    # For network namespaces whose links are cut.
    need ip iproute2
    # To inject system call failures.
    need strace strace
    # To parse the files in deploy/hosts, and for the Linux host.
    need multipath multipath-tools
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
    # A mail server for alerts.
    /usr/bin/python3 -c 'import aiosmtpd' 2>/dev/null || missing="$missing python3-aiosmtpd"
fi
[ "$1" != bench ] || need tgtd tgt

as_root() {
    if [ "$(id -u)" = 0 ]; then
        "$@"
    elif command -v sudo >/dev/null 2>&1; then
        sudo "$@"
    else
        echo "prerequisites: missing packages:$missing - install them as root, then run this again" >&2
        exit 1
    fi
}

update_once() {
    [ -n "${updated:-}" ] || as_root apt-get update -qq
    updated=yes
}

install() { # install PACKAGE...
    as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null
}

if [ -n "$missing" ]; then
    echo "prerequisites: installing Debian packages:$missing"
    update_once
    # tgt's own service is not needed: the benchmark starts its own tgtd.
    # shellcheck disable=SC2086 # a list of packages
    install $missing
fi

# A client that generates requests from the OpenAPI document.
if [ "$1" = api ] && [ ! -x target/tools/schemathesis/bin/schemathesis ]; then
    echo "prerequisites: installing schemathesis into target/tools/schemathesis"
    python3 -m venv target/tools/schemathesis
    target/tools/schemathesis/bin/pip install --quiet schemathesis==4.32.5
fi

case "$1" in demo | deb | api) exit 0 ;; esac

[ "$1" != test ] || cargo_tool cargo-nextest

# Prometheus and its checker, promtool. They are only unpacked, because installing the package would start a service.
if [ "$1" = test ] && [ ! -x target/tools/prometheus/usr/bin/prometheus ] &&
    ! { command -v prometheus && command -v promtool; } >/dev/null 2>&1; then
    echo "prerequisites: unpacking Debian's prometheus into target/tools/prometheus"
    update_once
    rm -rf target/tools/prometheus
    mkdir -p target/tools/prometheus
    (
        cd target/tools/prometheus
        apt-get download -qq prometheus 2>/dev/null
        dpkg-deb -x prometheus_*.deb .
        rm -f prometheus_*.deb
    )
fi

# An LDAP server for sign-in tests. It is only unpacked, with the libraries that this machine lacks.
if [ "$1" = test ] && [ ! -x /usr/sbin/slapd ] && [ ! -x target/tools/slapd/usr/sbin/slapd ]; then
    echo "prerequisites: unpacking Debian's slapd into target/tools/slapd"
    update_once
    rm -rf target/tools/slapd
    mkdir -p target/tools/slapd
    (
        cd target/tools/slapd
        perl=$(apt-cache depends slapd | sed -n 's/ *Depends: \(libperl[0-9.a-z]*\)$/\1/p')
        ldap=$(apt-cache depends slapd | sed -n 's/ *Depends: \(libldap[-0-9.a-z]*\)$/\1/p')
        # shellcheck disable=SC2086 # lists of packages
        apt-get download -qq slapd $ldap libodbc2 libltdl7 libwrap0 libsasl2-2 libargon2-1 $perl 2>/dev/null
        for package in ./*.deb; do dpkg-deb -x "$package" .; done
        rm -f ./*.deb
    )
fi

# An Active Directory server for sign-in tests. Samba and its missing dependencies are only unpacked, because installing
# the packages would start services.
if [ "$1" = test ] && [ ! -x /usr/sbin/samba ] && [ ! -x target/tools/samba/usr/sbin/samba ]; then
    echo "prerequisites: unpacking Debian's samba into target/tools/samba"
    update_once
    rm -rf target/tools/samba
    mkdir -p target/tools/samba
    (
        packages=$(apt-get install -s --no-install-recommends samba samba-ad-provision samba-dsdb-modules samba-vfs-modules winbind |
            sed -n 's/^Inst \([^ ]*\).*/\1/p')
        cd target/tools/samba
        # shellcheck disable=SC2086 # a list of packages
        apt-get download -qq $packages 2>/dev/null
        for package in ./*.deb; do dpkg-deb -x "$package" .; done
        rm -f ./*.deb
    )
fi

# A Linux host in a virtual machine.
if [ "$1" = test ] && [ "$(uname -m)" = x86_64 ] && [ ! -e target/tools/linux-host/initrd ]; then
    echo "prerequisites: building a Linux host from Debian's kernel and open-iscsi in target/tools/linux-host (90 MB to download)"
    update_once
    scripts/linux-host.sh prepare
fi

# Whether this qemu-img has its iSCSI driver: without it, it does not know the protocol.
speaks_iscsi() { # speaks_iscsi QEMU_IMG
    command -v "$1" >/dev/null 2>&1 &&
        ! "$1" info iscsi://127.0.0.1:1/iqn.2026-11.io.gemel:none/0 2>&1 | grep -q -e 'Unknown protocol' -e 'Unable to load'
}

tools=target/tools/qemu
modules=$(echo "$tools"/usr/lib/*/qemu)
if ! speaks_iscsi qemu-img && ! QEMU_MODULE_DIR="$modules" speaks_iscsi "$tools/usr/bin/qemu-img"; then
    update_once
    if apt-get install -s --no-install-recommends qemu-block-extra 2>/dev/null | grep -q '^Inst qemu-system'; then
        echo "prerequisites: unpacking Debian's qemu-utils and qemu-block-extra into $tools"
        rm -rf "$tools"
        mkdir -p "$tools"
        (
            cd "$tools"
            version=$(apt-cache policy qemu-block-extra | sed -n 's/ *Candidate: //p')
            apt-get download -qq "qemu-utils=$version" "qemu-block-extra=$version" 2>/dev/null
            for package in ./*.deb; do dpkg-deb -x "$package" .; done
            rm -f ./*.deb
        )
    else
        echo "prerequisites: installing Debian packages: qemu-block-extra"
        install qemu-block-extra
    fi
fi
