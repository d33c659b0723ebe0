# shellcheck shell=bash disable=SC2034,SC2154 # variables are shared with ./check
# The commands of the deep parts.

# The test programs of each part. Those that none names are in deep-tools.
declare -A deep_programs=([drbd]='drbd-.*' [btrfs]='btrfs-ops/.*' [lxc]='lxc-rs/.*' [lab]='uml-lab/.*'
    [arbiter]='ha-arbiter/.*' [pacemaker]=tools/pacemaker [agent]=tools/agent [upgrade]=compat/gate
    [copies]=tools/faithful [crashes]=tools/crashes [life-cycle]=tools/life_cycle)

deep_tests() {
    local but=
    [ "$1" != tools ] || but=$(IFS='|' && echo "${deep_programs[*]}")
    BUT=$but some_pass test_programs "${deep_programs[$1]:-.*}" --ignored deep_ --skip drbd9_ --skip deep_valgrind --skip deep_an_agent_is_killed
}

# They wait for leases and back-offs. The part drbd-9 plays them with quorum.
agent_scenarios() {
    local failed=0
    # shellcheck disable=SC2016 # for awk
    play_scenarios '$2 !~ /^(quorum|default)$/' testing/scenarios/agent/*.txt || failed=1
    # shellcheck disable=SC2016 # for awk
    JOBS=1 play_scenarios '$2 == "default"' testing/scenarios/agent/*.txt || failed=1
    return $failed
}

found_scenarios() {
    # shellcheck disable=SC2016 # for awk
    play_scenarios '$2 !~ /^(one-slot|quorum|three-copies)$/' testing/scenarios/found/*.txt
}

# The tests that have less or nothing to do on DRBD 8.4, and those of held writes.
drbd_9() {
    local files failed=0
    mapfile -t files < <(grep -lE '^cluster.* (one-slot|quorum|three-copies)|^# On DRBD 9 too' testing/scenarios/{,agent/,found/}*.txt)
    # shellcheck disable=SC2016 # for awk
    play_scenarios '$2 !~ /^(etcd|default)$/' "${files[@]}" || failed=1
    some_pass test_programs 'drbd-(conf|nl|md)/lab|tools/held' || failed=1
    some_pass test_programs '.*' --ignored drbd9_ && return $failed
}

# Btrfs reports damage differently since Linux 6.4.
newer_kernel() {
    # shellcheck disable=SC2016 # for awk
    some_pass test_programs btrfs-ops/lab &&
        play_scenarios '$2 == "manual"' testing/scenarios/{verify-and-scrub-find-damage,damage-stays-on-its-node,a-full-store-moves}.txt
}

histories() {
    HISTORIES=100000 some_pass test_programs ha-failover/lib whatever_happens
}

# The pages as a book.
book() {
    tool mdbook 0.5.4 --no-default-features --features search && docs/build
}

killed_agent() {
    POINTS=$1/3 some_pass test_programs "${deep_programs[agent]}" --ignored deep_an_agent_is_killed
}

# The calls into liblxc and libblkid.
under_valgrind() {
    local runner='valgrind -q --error-exitcode=99 --leak-check=full --show-leak-kinds=definite --errors-for-leak-kinds=definite'
    some_pass test_programs "${deep_programs[lxc]}" --ignored deep_valgrind &&
        some_pass cargo test --config "target.'cfg(all())'.runner='$runner'" -p drbd-md --test files -- a_blank_file create_refuses_to_overwrite create_overwrites_several
}

# Codecs and parsers in Rust's interpreter, which finds undefined behaviour; for a processor of each byte order.
miri() {
    local processor crate tests filters
    for processor in x86_64 s390x; do
        while read -r crate tests filters; do
            # shellcheck disable=SC2086 # the filters are words
            MIRIFLAGS=-Zmiri-disable-isolation PROPTEST_CASES=4 some_pass cargo +nightly miri test -q \
                --target "$processor-unknown-linux-gnu" -p "$crate" "$tests" -- $filters </dev/null || return
        done < <(grep '^[a-z]' .ci/miri)
    done
}

# What reads and writes the formats of kernels and disks, on an emulated processor of the other byte order.
big_endian() {
    local processor=s390x-unknown-linux-gnu
    [ -d "$(rustc --print target-libdir --target $processor)" ] || rustup target add $processor || return
    CARGO_TARGET_S390X_UNKNOWN_LINUX_GNU_LINKER=s390x-linux-gnu-gcc \
        CARGO_TARGET_S390X_UNKNOWN_LINUX_GNU_RUNNER="qemu-s390x -L /usr/s390x-linux-gnu" \
        some_pass cargo test -q --no-fail-fast --target $processor -p drbd-nl -p drbd-md -p drbd-conf -p btrfs-ops --lib \
        -- --skip crash:: # These need libblkid.
}

# Some of the tests that run in nodes, once more in nodes of Debian 13: liblxc 6, newer tools, another C library.
debian_13() {
    local tree=$target/debian-13
    debian_tree "$tree" trixie attr,btrbk,btrfs-progs,busybox-static,dmsetup,drbd-utils,e2fsprogs,fdisk,gcc,iproute2,jq,kmod,libbtrfsutil-dev,libc6-dev,lxc,openssh-client,openssh-server,rsync,strace,systemd-sysv,tzdata,uidmap || return
    local -x LAB_ROOT LAB_SEE=$PWD
    LAB_ROOT=$(realpath "$tree")
    test_programs '.*/(lab|backup|crashes|doctor|drbdmeta|faults|grow|guide|stores)' &&
        play_scenarios 1 testing/scenarios/{adoption-and,a-hung-disk,a-partition,a-returning-node,obstacles,switchovers-lose,two-stores,wrong-input}*.txt
}

# The least versions that Cargo.toml names have what is used of them.
minimal() {
    rm -rf "$target/minimal" && mkdir -p "$target/minimal/tree" &&
        git ls-files -z | xargs -0 cp --parents -t "$target/minimal/tree" || return
    (
        cd "$target/minimal/tree" && RUSTC_BOOTSTRAP=1 cargo update -q -Z direct-minimal-versions &&
            cargo check -q --workspace --all-targets --all-features --target-dir ..
    )
}

# Everything with the oldest compiler that Cargo.toml promises.
oldest_rust() {
    local version
    version=$(sed -nE 's/^rust-version = "(.*)"/\1/p' Cargo.toml)
    rustup run "$version" rustc --version || rustup toolchain install --profile minimal "$version" || return
    cargo "+$version" check -q --workspace --all-targets --all-features --target-dir "$target/oldest-rust"
}

semver() {
    tool cargo-semver-checks 0.47.0 && testing/compat/semver
}

# Packs and verifies the core crates as a release would, in a copy of the checkout that may be published.
publish() {
    local copy=$scratch/publish
    mkdir "$copy" && git ls-files -z | xargs -0 cp -P --parents -t "$copy" &&
        sed -i '0,/^publish = false/s//publish = true/' "$copy/Cargo.toml" &&
        cargo package --manifest-path "$copy/Cargo.toml" --target-dir "$target/publish" \
            -p bounded-read -p confined-fs -p drbd-nl -p lxc-rs -p btrfs-ops
}

# Licences and sources of everything that is linked in.
deny() {
    command -v cargo-deny >/dev/null || cargo install -q --locked cargo-deny || return
    cargo deny --all-features check licenses bans sources
}

# All of it, and 20 power cuts: with fsync nothing may be lost, without it something must be.
deep_story() {
    local run=("$target/debug/story")
    build_programs || return
    "${run[@]}" --full --json "$target/story-full.json" --svg "$target/story-full.svg" &&
        "${run[@]}" --auto --json "$target/story-auto.json" &&
        "${run[@]}" --power-cuts 20 --json "$target/story-power-cuts.json" &&
        .ci/story "$target" no-fsync:lost --power-cuts 20 &&
        .ci/story "$target" hung-owner:dual_owner && .ci/story "$target" two-clusters:dual_owner
}

# Rows that are lost on purpose must fail the verdict.
stock_sabotage() {
    ./demo --stock --only power-loss --sabotage no-fsync
    [ $? = 1 ] || { echo "the sabotage did not fail the verdict" && return 1; }
}

# 1000 random faults, in rounds of about half an hour. Pacemaker takes longer for each.
chaos_rounds=(chaos-{1,2}-{etcd,quorum,pacemaker} chaos-{3..9}-{etcd,quorum} chaos-10-etcd)
declare -A chaos_faults=([etcd]=50 [quorum]=50 [pacemaker]=25)

# deep_chaos ROUND: its number is the seed, and each third round has watchdogs for the power switch.
# What fails can be played again. It is not cut down here: `--shortest` takes many rounds' time.
deep_chaos() {
    local engine=${1##*-} number=${1#chaos-} watchdog=()
    number=${number%-*}
    [ $((number % 3)) != 0 ] || watchdog=(--watchdog)
    build_programs || return
    "$target/debug/story" --chaos "${chaos_faults[$engine]}" --engine "$engine" --seed "$number" "${watchdog[@]}" \
        --json "$target/$1.json"
}

# Every decoder for ten minutes.
fuzzing() {
    command -v cargo-fuzz >/dev/null || cargo install -q --locked cargo-fuzz || return
    (
        cd testing/fuzz && cargo run -q --example seed && cargo fuzz build -s none || exit
        cargo fuzz list | xargs -P "$(nproc)" -I TARGET \
            cargo fuzz run -s none TARGET -- -max_total_time=600 -timeout=20 -rss_limit_mb=3000
    )
}

declare -A mutated=(
    [decide]=drbd-nl/src/model [merge]=drbd-nl/src/model [decode]=drbd-nl/src/message [watch]=drbd-nl/src [wait]=drbd-nl/src
    [retention]=btrfs-ops/src
    [takeover]=failover/ha-failover/src/planner [ownership]=failover/ha-failover/src/model [exec]=failover/ha-failover/src
)

# Of the changes that cargo-mutants makes to what decides and decodes, the tests have to notice nine in ten.
mutants() {
    command -v cargo-mutants >/dev/null || cargo install -q --locked cargo-mutants || return
    local directory=${mutated[$1]%%/src*}
    local crate=${directory##*/} out=$target/mutants-$1 tests=(-C=--lib) caught missed
    [ "$crate" != drbd-nl ] || tests+=(-C=--test={transcripts,scripted,fake})
    rm -rf "$out"
    # It copies the tree, and without --gitignore also what the part fuzz builds and removes beside it.
    cargo mutants --gitignore true --timeout 180 --build-timeout 900 --all-features -p "$crate" \
        --file "${mutated[$1]}/$1.rs" "${tests[@]}" -o "$out"
    # 2 tells of survivors and 3 of timeouts. With any other failure it has not tried all.
    case $? in 0 | 2 | 3) ;; *) return 1 ;; esac
    caught=$(cat "$out"/mutants.out/{caught,timeout}.txt | wc -l)
    missed=$(wc -l <"$out/mutants.out/missed.txt") || return
    echo "$1: $caught caught, $missed missed"
    [ "$caught" -gt 0 ] && [ $((missed * 9)) -le "$caught" ]
}

# skip_reason PART: prints why this machine cannot run it, if it cannot.
skip_reason() {
    case $1 in
    miri)
        { cargo +nightly miri --version || rustup toolchain install --profile minimal -c miri,rust-src nightly; } &>/dev/null ||
            echo "rustup cannot install miri"
        ;;
    newer-kernel)
        [ -n "$(find "${LAB_MODULES:-/dev/null}" -maxdepth 1 -name '6.1[0-9]*')" ] ||
            echo "needs Debian 13's user-mode-linux in LAB_KERNEL and LAB_MODULES"
        ;;
    *-quorum | drbd-9)
        [ -n "$(find "${LAB_MODULES:-/dev/null}" -name drbd_transport_tcp.ko)" ] ||
            echo "needs DRBD 9 in LAB_KERNEL and LAB_MODULES (docs/libraries/drbd9-kernel.md)"
        ;;
    esac
}
