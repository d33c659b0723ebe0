# Sourced by ./demo and ./check: makes sure that the project can be built here.
#
# Only what the build needs is installed on the machine. What the nodes of the lab need (a kernel,
# file system tools, ...) is unpacked under target/ by the lab itself and never installed.

# Nothing here uses RAID 6, whose measurement is most of a node's boot. Newer kernels use the second name.
export LAB_KERNEL_ARGS="initcall_blacklist=raid6_select_algo,raid6_init ${LAB_KERNEL_ARGS:-}"

die() {
    echo "$*" >&2
    exit 1
}

as_root() {
    if [ "$(id -u)" = 0 ]; then
        "$@"
    elif command -v sudo >/dev/null; then
        sudo "$@"
    else
        die "not root and no sudo here; run as root: $*"
    fi
}

# prepare build|package|all: what the programs need to be built, what their packages need beside that, or what all crates
# and their tests need.
prepare() {
    command -v cargo >/dev/null ||
        die "no Rust toolchain here (cargo): install Rust 1.100 or newer, for example with rustup"

    local missing=()
    command -v cc >/dev/null || missing+=(gcc libc6-dev)
    [ -n "$(find /usr/lib -name libc.a -print -quit 2>/dev/null)" ] || missing+=(libc6-dev)
    if [ "$1" = package ] || [ "${deep:-false}" = true ]; then
        command -v dpkg-shlibdeps >/dev/null || missing+=(dpkg-dev)
        command -v lintian >/dev/null || missing+=(lintian)
        command -v dpkg-scanpackages >/dev/null || missing+=(dpkg-dev)
        command -v mmdebstrap >/dev/null || missing+=(mmdebstrap)
    fi
    if [ "$1" = all ]; then
        command -v pkg-config >/dev/null || missing+=(pkg-config)
        pkg-config --exists 'lxc >= 4.0.5' 2>/dev/null || missing+=(lxc-dev)
        command -v shellcheck >/dev/null || missing+=(shellcheck)
        # Apply the firewall rules that `check-machines` prints.
        [ -x /usr/sbin/nft ] || missing+=(nftables)
        command -v ip >/dev/null || missing+=(iproute2)
        # Looks through the systemd units.
        command -v systemd-analyze >/dev/null || missing+=(systemd)
        # Reads the manual pages; the shells try their completion.
        command -v mandoc >/dev/null || missing+=(mandoc)
        command -v zsh >/dev/null || missing+=(zsh)
        command -v fish >/dev/null || missing+=(fish)
        if [ "${deep:-false}" = true ]; then
            # Containers and file systems on this machine, memory checks.
            command -v valgrind >/dev/null || missing+=(valgrind)
            command -v mkfs.btrfs >/dev/null || missing+=(btrfs-progs)
            command -v busybox >/dev/null || missing+=(busybox-static)
            # Compiles libFuzzer for the fuzz targets.
            command -v c++ >/dev/null || missing+=(g++)
            # A processor of the other byte order.
            command -v qemu-s390x >/dev/null || missing+=(qemu-user)
            command -v s390x-linux-gnu-gcc >/dev/null || missing+=(gcc-s390x-linux-gnu libc6-dev-s390x-cross)
            # A browser for the page of failover-statusd.
            command -v chromedriver >/dev/null || missing+=(chromium-driver)
        fi
    fi
    [ ${#missing[@]} = 0 ] && return

    command -v apt-get >/dev/null ||
        die "no apt-get here; these Debian packages, or what stands for them, are missing: ${missing[*]}"
    echo "installing Debian packages that the build needs: ${missing[*]}"
    as_root apt-get update -q
    as_root env DEBIAN_FRONTEND=noninteractive \
        apt-get install -y -q --no-install-recommends "${missing[@]}" ||
        die "could not install: ${missing[*]}"
}

# make_target: sets `target` to the build directory, and creates it as cargo would. The lab keeps its files beside that tag.
make_target() {
    target=${CARGO_TARGET_DIR:-target}
    mkdir -p "$target" || exit
    [ -e "$target/CACHEDIR.TAG" ] || echo 'Signature: 8a477f597d28d172789f06886806bc55' >"$target/CACHEDIR.TAG"
}

# Sets FAST_KERNEL to the directory that .ci/fast-kernel fills. It stays empty if the user has chosen the nodes' kernel, or
# if that script fails: the nodes then run the kernel of this machine's Debian.
find_fast_kernel() {
    local directory version
    export FAST_KERNEL=
    [ -z "${LAB_KERNEL:-}${LAB_ROOT:-}" ] && [ "${LAB_FAST:-1}" != 0 ] || return 0
    directory=$(realpath "$target")/fast-kernel
    if version=$(.ci/fast-kernel "$directory"); then
        FAST_KERNEL=$directory
        echo "nodes run Linux $version for speed, unless the kernel is under test; LAB_FAST=0 selects this Debian's kernel"
    else
        echo "no faster kernel is available; nodes run this Debian's kernel"
    fi
}

# tool NAME VERSION [OPTION...]: builds a program of Rust below target, unless the machine has it, and puts it on the PATH.
tool() {
    local root
    root=$(realpath -m "${CARGO_TARGET_DIR:-target}/tools")
    PATH=$PATH:$root/bin
    command -v "$1" >/dev/null && return
    echo "building $1 $2 in $root"
    # Without optimisation that takes a third of the time.
    CARGO_PROFILE_DEV_DEBUG=0 CARGO_PROFILE_DEV_OPT_LEVEL=0 cargo install -q --debug --locked --root "$root" --version "$2" "$1" "${@:3}"
}

# debian_tree DIRECTORY RELEASE PACKAGES: an installation of Debian that nodes of the lab can boot from (LAB_ROOT).
debian_tree() {
    [ "$(cat "$1/complete" 2>/dev/null)" = "$3" ] && return
    echo "installing Debian $2 in $1"
    as_root rm -rf "$1" &&
        as_root mmdebstrap --quiet --variant=minbase --dpkgopt=force-unsafe-io --include="$3" "$2" "$1" &&
        as_root chown -R "$(id -u)" "$1" || return
    # It is that of this machine, and would be the nodes' and the containers'.
    rm -f "$1/etc/hostname"
    # The kernel of a node has no capabilities: it reads what it may.
    chmod -R a+rX "$1" && echo "$3" >"$1/complete"
}

# The last commit that has changed more than the pages that runs write; with `+` if files differ from it.
commit_of_code() {
    local code=(-- . ':!.ci/deep-record.tsv' ':!docs/report' ':!README.md')
    echo "$(git log -1 --format=%h "${code[@]}")$(git diff --quiet HEAD "${code[@]}" || echo +)"
}
