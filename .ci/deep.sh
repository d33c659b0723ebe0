# shellcheck shell=bash disable=SC2034,SC2154 # variables are shared with ./check
# The commands of the deep parts.

# The test programs of each part. Those that none names are in deep-tools.
declare -A deep_programs=([drbd]='package(drbd-*)' [btrfs]='package(btrfs-ops)' [lxc]='package(lxc-rs)' [lab]='package(uml-lab)'
    [arbiter]='package(ha-arbiter)' [pacemaker]='binary_id(tools::pacemaker)' [agent]='binary_id(tools::agent)'
    [upgrade]='binary(gate)' [copies]='binary(faithful)' [crashes]='binary(crashes)' [life-cycle]='binary(life_cycle)'
    [story]='binary(demo)')

deep_tests() {
    local programs=${deep_programs[$1]:-not ($(IFS='|' && echo "${deep_programs[*]}"))}
    run_tests "$programs & test(deep_) - test(/drbd9_|deep_valgrind|deep_an_agent_is_killed/)" --run-ignored only
}

# play_scenarios FILTERSET [OPTION...]: scenarios often wait for leases and back-offs, so two run on each CPU.
play_scenarios() {
    run_tests "binary(scenarios) & ($1)" --test-threads "$(($(nproc) * 2))" "${@:2}"
}

# The tests that CI leaves out, except the scenarios of the agent.
long_tests() {
    run_tests 'not default() - test(/^agent\//)' --profile ci --ignore-default-filter --test-threads "$(($(nproc) * 4))"
}

# The part drbd-9 plays them with quorum.
agent_scenarios() {
    play_scenarios 'test(/^agent\//)'
}

# The tests that have less or nothing to do on DRBD 8.4, and those of held writes.
drbd_9() {
    local files failed=0
    files=$(cd testing/scenarios && grep -rlE --include='*.txt' '^cluster.* (one-slot|quorum|three-copies)|^# On DRBD 9 too' |
        sed -E 's/(.*)\.txt$/test(#\1::*)/' | paste -sd'|')
    play_scenarios "($files) - test(/::(etcd|default)$/)" --run-ignored all || failed=1
    run_tests '(package(drbd-*) & binary(lab) | binary(held)) - test(drbd84_refuses_three_nodes)' || failed=1
    run_tests 'test(drbd9_)' --run-ignored only && return $failed
}

# Btrfs reports damage differently since Linux 6.4.
newer_kernel() {
    run_tests 'binary_id(btrfs-ops::lab)' &&
        play_scenarios 'test(/^(verify-and-scrub-find-damage|damage-stays-on-its-node|a-full-store-moves)::manual$/)'
}

histories() {
    HISTORIES=100000 run_tests 'kind(lib) & test(whatever_happens)'
}

# The pages as a book.
book() {
    tool mdbook 0.5.4 --no-default-features --features search && docs/build
}

killed_agent() {
    POINTS=$1/3 run_tests 'test(deep_an_agent_is_killed)' --run-ignored only
}

# The calls into liblxc and libblkid.
under_valgrind() {
    local runner='valgrind -q --error-exitcode=99 --leak-check=full --show-leak-kinds=definite --errors-for-leak-kinds=definite'
    run_tests 'test(deep_valgrind)' --run-ignored only &&
        cargo nextest run --config "target.'cfg(all())'.runner='$runner'" -p drbd-md --test files -- a_blank_file create_refuses_to_overwrite create_overwrites_several
}

# Codecs and parsers in Rust's interpreter, which finds undefined behaviour; for a processor of each byte order.
miri() {
    local processor crate tests filters
    for processor in x86_64 s390x; do
        while read -r crate tests filters; do
            # shellcheck disable=SC2086 # the filters are words
            MIRIFLAGS=-Zmiri-disable-isolation PROPTEST_CASES=4 cargo +nightly miri nextest run \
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
        cargo nextest run --target $processor -p drbd-nl -p drbd-md -p drbd-conf -p btrfs-ops --lib \
        -- --skip crash:: # These need libblkid.
}

# Some of the tests that run in nodes, once more in nodes of Debian 13: liblxc 6, newer tools, another C library.
debian_13() {
    local tree=$target/debian-13
    debian_tree "$tree" trixie attr,btrbk,btrfs-progs,busybox-static,dmsetup,drbd-utils,e2fsprogs,fdisk,gcc,iproute2,jq,kmod,libbtrfsutil-dev,libc6-dev,lxc,openssh-client,openssh-server,rsync,strace,systemd-sysv,tzdata,uidmap || return
    local -x LAB_ROOT LAB_SEE=$PWD
    LAB_ROOT=$(realpath "$tree")
    run_tests 'kind(test) & binary(/^(lab|backup|crashes|doctor|drbdmeta|faults|grow|guide|stores)$/)' --test-threads "$(($(nproc) * 2))" &&
        play_scenarios 'test(/^(adoption-and|a-hung-disk|a-partition|a-returning-node|obstacles|switchovers-lose|two-stores|wrong-input)/)'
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
            -p bounded-read -p bounded-workers -p confined-fs -p drbd-nl -p lxc-rs -p btrfs-ops
}

# Licences and sources of everything that is linked in.
deny() {
    command -v cargo-deny >/dev/null || cargo install -q --locked cargo-deny || return
    cargo deny --all-features check licenses bans sources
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
    [takeover]=failover/ha-core/src/planner [ownership]=failover/ha-core/src/model [exec]=failover/ha-core/src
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
