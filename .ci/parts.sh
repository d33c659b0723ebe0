# shellcheck shell=bash disable=SC2154 # ./check sets target and scratch
# The parts of ./check, in the order in which they run, and the commands of those that are not deep.
#
#      name        tier   budget (s), command
define format      quick    30 cargo fmt --all --check
define rules       quick     5 rules
define shellcheck  quick    30 shell_scripts
define crates      quick    30 crates
define test        quick  1800 tests
define clippy      quick   420 cargo clippy -q --workspace --all-targets --all-features -- -D warnings
define docs        full    180 docs
define features    full    300 features
define story       full    900 story
define chaos       full    900 chaos

define book        deep    600 book
define histories   deep   1800 histories
define install     deep   1200 optimized ./package --quick --install
define benches     deep    600 optimized cargo bench -q --profile dev --workspace --all-features --bench '*' -- --test
define report      deep    900 optimized ./measure --quick takeover move stores state send
define minimal     deep    900 minimal
define oldest-rust deep    900 oldest_rust
define semver      deep   1800 semver
define embedding   deep   1800 testing/embedding/run --install
define deny        deep    600 deny
define valgrind    deep    900 under_valgrind
define miri        deep   3600 miri
define big-endian  deep    900 big_endian
define drbd-9      deep   7200 drbd_9
define debian-13   deep   3600 debian_13
define packages    deep   3600 ./package --test
define stock       deep   5400 stock
define deep-story  deep   3600 deep_story
define fuzz        deep   7200 fuzzing
for name in "${!deep_programs[@]}" tools; do define "deep-$name" deep 7200 deep_tests "$name"; done
for name in 1 2 3; do define "killed-agent-$name" deep 7200 killed_agent "$name"; done
for name in "${chaos_rounds[@]}"; do define "$name" deep 7200 deep_chaos "$name"; done
for name in "${!mutated[@]}"; do define "mutants-$name" deep 7200 mutants "$name"; done

# before_part NAME: starts parts ahead of their turn, so that one uses the CPU while another waits for its nodes.
before_part() {
    case $1 in
    clippy)
        selected clippy && { selected story || selected chaos; } && build -q || return 0
        built=true
        local nodes=${LAB_NODES:-$(($(nproc) * 6))}
        LAB_NODES=$nodes start_early chaos
        LAB_NODES=$nodes start_early story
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

# sabotaged HOW:COLUMN [OPTION...]: breaks the promise, which must show in its column.
sabotaged() {
    local how=${1%:*} column=${1#*:} result
    shift
    result=$target/story-$how.json
    rm -f "$result"
    if "$target/debug/story" --sabotage "$how" --json "$result" "$@"; then
        echo "sabotage $how went unnoticed"
        return 1
    fi
    grep -Eq "\"$column\": *[1-9]" "$result" || {
        echo "sabotage $how does not show in $column: $(cat "$result")"
        return 1
    }
}

# Builds what the stories run, unless that was done before they began beside others: cargo would keep them waiting.
built=false
programs() {
    $built || build -q
}

# The story has to keep its promise, and each sabotage has to break it in its own column.
# Fault 23: only the node with old data remains | the standby is lost, the owner continues alone and is lost, the standby
#   boots (`./demo --sabotage stale-takeover`) | takeover refused (`data-may-be-stale`); if the operator accepts the loss,
#   the writes acknowledged since are lost
story() {
    local run=("$target/debug/story") log=$target/story.log job jobs=() failed=0
    programs || return
    "${run[@]}" --json "$target/story.json" --svg "$target/story.svg" || return
    # They mostly wait for their nodes: side by side, and what one prints is shown when it fails.
    "${run[@]}" --power-cuts 2 &>"$log.0" & jobs+=($!)
    for sabotage in no-fsync:lost protocol-a:lost stale-takeover:lost two-owners:dual_owner false-answer:lost; do
        sabotaged $sabotage &>"$log.${#jobs[@]}" & jobs+=($!)
    done
    for job in "${!jobs[@]}"; do
        wait "${jobs[$job]}" || { cat "$log.$job" && failed=1; }
    done
    return $failed
}

# Mostly waits for leases to end.
chaos() {
    programs && "$target/debug/story" --chaos 10
}
