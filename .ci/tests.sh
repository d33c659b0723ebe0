# shellcheck shell=bash disable=SC2154 # ./check sets target, scratch and tier
# Builds the programs and tests, and calls nextest. Its settings are in .config/nextest.toml.

# optimized COMMAND...: has cargo optimize lightly, which more than doubles the time of the build. A node spends most of
# its time on page faults, and a program then takes half as long. That pays only if many tests run on nodes.
optimized() {
    local -x RUSTC_WRAPPER=${RUSTC_WRAPPER:-$PWD/.ci/rustc-wrapper}
    [ "${tier:-all}" != all ] || local -x CARGO_PROFILE_DEV_OPT_LEVEL=1 CARGO_PROFILE_DEV_LTO=off
    "$@"
}

# Builds only the programs. One small test gives their dependencies the same features as in `build`.
build_programs() {
    optimized cargo build -q --workspace --all-features --bins --test install
}

# Builds all programs and tests; fewer targets or features would have everything compiled anew.
# With the list of the test programs, nextest need not wait for the build directory, which the lints lock.
build() {
    local list=$scratch/test-programs.json
    [ ! -e "$list" ] || return 0
    optimized cargo build --workspace --all-features --bins --examples --tests &&
        optimized cargo nextest list --workspace --all-features --cargo-quiet --list-type binaries-only \
            --message-format json >"$list.new" && mv "$list.new" "$list"
}

# run_tests FILTERSET [OPTION...]: fails also if no test matches.
run_tests() {
    local filter=$1
    # This test would return early. A filter has it counted as skipped.
    { [ "$(id -u)" = 0 ] && [ -e /dev/loop-control ]; } || filter="($filter) - test(a_running_node_does_not_keep_a_host_mount_busy)"
    build && cargo nextest run --binaries-metadata "$scratch/test-programs.json" --no-tests fail -E "$filter" "${@:2}"
}

# The tests of the tier. Those without nodes are in no group.
tests() {
    # Tests often wait for their nodes, so there are more of them than CPUs.
    local threads=(--test-threads "$(($(nproc) * 4))")
    case $tier in
    quick) run_tests 'group(@global)' --profile ci "${threads[@]}" ;;
    short) run_tests 'group(@global) | default()' --profile short --ignore-default-filter "${threads[@]}" ;;
    all) AGENT_HISTORIES=3000 run_tests 'all()' --profile ci "${threads[@]}" ;;
    esac
}

doc_tests() {
    optimized cargo test -q --workspace --all-features --no-fail-fast --doc
}
