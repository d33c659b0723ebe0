# shellcheck shell=bash disable=SC2154 # ./check sets target and scratch
# The parts of ./check, in the order in which they run, and the commands of those that are not deep.
#
#      name        tier   command
define format      quick  cargo fmt --all --check
define rules       quick  rules
define shellcheck  quick  shell_scripts
define crates      quick  crates
define build       quick  build
define test        quick  tests
define clippy      lint   optimized cargo clippy -q --workspace --all-targets --all-features -- -D warnings
define doc-tests   all    doc_tests
define docs        all    optimized docs
define features    all    features

#           name      budget (s), command
define_deep long-tests  3600 long_tests
define_deep agent-scenarios 5400 agent_scenarios
define_deep rare-features 600 rare_features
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
define_deep fuzz        7200 fuzzing
for name in "${!deep_programs[@]}" tools; do define_deep "deep-$name" 7200 deep_tests "$name"; done
for name in 1 2 3; do define_deep "killed-agent-$name" 7200 killed_agent "$name"; done
for name in "${chaos_rounds[@]}"; do define_deep "$name" 7200 deep_chaos "$name"; done
for name in "${!mutated[@]}"; do define_deep "mutants-$name" 7200 mutants "$name"; done

# after_part NAME: once everything is built, starts the lints. They get the time in which nodes wait, and are all that runs
# beside the default cluster. With the profile of that build, they need not compile its macros and C code again.
after_part() {
    [ "$1" != build ] || [ ! -e "$scratch/test-programs.json" ] || start_in_background clippy features docs doc-tests
}

docs() {
    RUSTDOCFLAGS="-D warnings" cargo doc -q --workspace --no-deps --all-features
}

# is_light CRATE: without its default features, it needs at most 15 packages.
is_light() {
    local packages
    packages=$(cargo tree -q -p "$1" --no-default-features -e normal,build --prefix none | cut -d' ' -f1,2 | sort -u) || return
    [ "$(wc -l <<<"$packages")" -le 15 ] || { echo "$1 needs more than 15 packages:" && echo "$packages" && return 1; }
}

# The feature sets that the other parts do not build.
features() {
    optimized cargo check -q -p drbd-nl -p drbd-conf -p drbd-md -p lxc-rs -p btrfs-ops -p node-ops \
        --no-default-features --lib &&
        is_light btrfs-ops && is_light node-ops &&
        optimized cargo check -q -p drbd-conf --features drbd-nl --lib &&
        # The planner and the executor, without the code that opens files.
        optimized cargo check -q -p ha-core --lib &&
        # As ./demo builds them.
        optimized cargo check -q -p tools -p story --no-default-features &&
        # Without its feature dlopen, which everything else here turns on: linked with liblxc.
        cargo test -q -p lxc-rs --lib
}

# Each of these compiles the failover manager's crates once more.
rare_features() {
    optimized cargo check -q -p ha-failover -p compat --no-default-features --lib &&
        # The library that fuzzes is C++, and only needed to link them.
        CUSTOM_LIBFUZZER_PATH=/nowhere/libfuzzer.a \
            optimized cargo check -q --manifest-path testing/fuzz/Cargo.toml --target-dir "$target" --bins --examples
}
