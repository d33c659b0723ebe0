# shellcheck shell=bash disable=SC2154 # ./check sets target and scratch
# The parts of ./check, in the order in which they run, and the commands of those that are not deep.
#
#      name        tier   command
define format      quick  cargo fmt --all --check
define rules       quick  rules
define shellcheck  quick  shell_scripts
define crates      quick  crates
define build       quick  build
define default-cluster short default_cluster
define test        quick  tests
define scenarios   short  scenarios
define story       short  story
define sabotages   all    sabotages
define chaos       all    chaos
define random      all    random_operations
define clippy      lint   cargo clippy -q --workspace --all-targets --all-features -- -D warnings
define doc-tests   all    doc_tests
define docs        all    docs
define features    all    features

#           name      budget (s), command
define_deep long-tests  1800 long_tests
define_deep agent-scenarios 3600 agent_scenarios
define_deep found-scenarios 3600 found_scenarios
define_deep book         600 book
define_deep histories   1800 histories
define_deep install     1200 optimized ./package --quick --install
define_deep benches      600 optimized cargo bench -q --profile dev --workspace --all-features --bench '*' -- --test
define_deep report       1800 optimized ./measure --quick takeover alarms move writes database create stores state send
define_deep minimal      900 minimal
define_deep oldest-rust  900 oldest_rust
define_deep semver      1800 semver
define_deep publish      900 publish
define_deep embedding   1800 testing/embedding/run --install
define_deep deny         600 deny
define_deep valgrind     900 under_valgrind
define_deep miri        3600 miri
define_deep big-endian   900 big_endian
define_deep drbd-9      7200 drbd_9
define_deep newer-kernel 1800 newer_kernel
define_deep debian-13   3600 debian_13
define_deep packages    3600 ./package --test
define_deep stock-quick-start 5400 ./demo --stock
define_deep stock-adopt 5400 ./demo --stock --adopt
define_deep stock-replace 9000 ./demo --stock --create --only switchover,watchdog-i6300esb,watchdog-ipmi,replace-node,return
define_deep stock-upgrade 5400 ./demo --stock --debian 12 --only debian-upgrade,agent-power-loss
define_deep stock-containers 3600 ./demo --stock --only container-life
define_deep stock-docker 3600 ./demo --stock --only docker
define_deep stock-sabotage 1800 stock_sabotage
define_deep deep-story  3600 deep_story
define_deep fuzz        7200 fuzzing
for name in "${!deep_programs[@]}" tools; do define_deep "deep-$name" 7200 deep_tests "$name"; done
for name in 1 2 3; do define_deep "killed-agent-$name" 7200 killed_agent "$name"; done
for name in "${chaos_rounds[@]}"; do define_deep "$name" 7200 deep_chaos "$name"; done
for name in "${!mutated[@]}"; do define_deep "mutants-$name" 7200 mutants "$name"; done

# after_part NAME: once everything is built, starts parts in the background. The compiler gets the time in which nodes wait,
# and is all that runs beside the default cluster.
after_part() {
    [ -s "$scratch/test-programs" ] || return 0
    case $1 in
    build) start_lane 19 clippy features docs doc-tests ;;
    default-cluster)
        start_lane 0 scenarios
        start_lane 0 story sabotages chaos random
        ;;
    esac
}

docs() {
    RUSTDOCFLAGS="-D warnings" cargo doc -q --workspace --no-deps --all-features
}

# The feature sets that the other parts do not build.
features() {
    cargo check -q -p drbd-nl -p drbd-conf -p drbd-md -p lxc-rs -p btrfs-ops -p node-ops \
        --no-default-features --lib &&
        cargo check -q -p drbd-conf --features drbd-nl --lib &&
        cargo check -q -p ha-failover -p compat --no-default-features --lib &&
        # As ./demo builds them.
        cargo check -q -p tools -p story --no-default-features &&
        # The library that fuzzes is C++, and only needed to link them.
        CUSTOM_LIBFUZZER_PATH=/nowhere/libfuzzer.a \
            cargo check -q --manifest-path testing/fuzz/Cargo.toml --target-dir "$target" --bins --examples &&
        # Without its feature dlopen, which everything else here turns on: linked with liblxc.
        cargo test -q -p lxc-rs --lib
}

# stories: runs the demo once for each line of standard input, which is a name and the arguments of .ci/story.
stories() {
    build && sed "s,^[^ ]*,story & . .ci/story $target," | JOBS=$((($(nproc) + 1) / 2)) run_jobs
}

story() {
    stories <<<"demo --json $target/story.json --svg $target/story.svg"
}

# Each sabotage has to break the promise in its own column of the verdict.
# Fault 23: only the node with old data remains | the standby is lost, the owner continues alone and is lost, the standby
#   boots (`./demo --sabotage stale-takeover`) | takeover refused (`data-may-be-stale`); if the operator accepts the loss,
#   the writes acknowledged since are lost
sabotages() {
    stories <<END
stale-takeover stale-takeover:lost
power-cuts --power-cuts 2
no-fsync no-fsync:lost
protocol-a protocol-a:lost
two-owners two-owners:dual_owner
false-answer false-answer:lost
END
}

# Mostly waits for leases to end.
chaos() {
    stories <<<'chaos --chaos 3'
}

# The time limit ends the sequences early on a slow machine. A failure is not cut down, but printed.
random_operations() {
    local output=$target/random-operations/check
    build && rm -rf "$output" || return
    .ci/job random sequences . "$target/debug/random-operations" 2 --seed 1 --sequences 3 --length 15 --cluster manual \
        --replays 0 --output "$output" && return
    grep -h -B 40 -m 1 '^FAILED' "$output"/*.log
    return 1
}
