# shellcheck shell=bash disable=SC2154 # ./check sets target and scratch
# Builds and runs the test programs.

# optimized COMMAND...: has cargo optimize lightly, unless no node will run the result. A node spends most of its time
# on page faults, and a program then takes half as long.
optimized() {
    if [ -n "${LAB_DISABLED:-}" ]; then
        "$@"
    else
        CARGO_PROFILE_DEV_OPT_LEVEL=1 CARGO_PROFILE_DEV_LTO=off RUSTC_WRAPPER=${RUSTC_WRAPPER:-$PWD/.ci/rustc-wrapper} "$@"
    fi
}

# Builds all programs and all tests. Fewer targets or features at once would have everything compiled anew.
build() {
    optimized cargo build --workspace --all-features --bins --examples --tests "$@"
}

# Builds only the programs. One small test gives their dependencies the same features as in `build`.
build_programs() {
    optimized cargo build -q --workspace --all-features --bins --test install
}

# Builds the tests of all crates, and lists the programs.
build_tests() {
    local list=$scratch/test-programs
    build --message-format=json-render-diagnostics >"$list.json" || return
    sed -nE 's/.*"manifest_path":"([^"]*)\/Cargo.toml".*"profile":\{[^}]*"test":true\}.*"executable":"([^"]+)".*/\1 \2/p' \
        "$list.json" >"$list"
    [ -s "$list" ] || { echo "cargo names no test programs" && return 1; }
    # Only those whose paths ONLY fits and BUT does not, where these are given.
    grep -E "${ONLY:-.}" "$list" | grep -vE "${BUT:-^$}" >"$list.only" && mv "$list.only" "$list"
}

# run_tests ARGUMENTS...: runs three programs per CPU, longest first, since they often wait for their nodes.
# Each program's output is printed when it exits, and a failure does not stop the others.
run_tests() {
    local list=$scratch/test-programs name
    local longest=(preflight agent fencing crashes agent_safety life_cycle containers partial_failures switch backup faults boot refusals stores pacemaker guide grow lab)
    for name in "${longest[@]}" '[^/]*'; do grep -E "/$name-[^/]*\$" "$list"; done | awk '!seen[$0]++' |
        LAB_NODES=${LAB_NODES:-$(($(nproc) * 6))} TEST_ARGUMENTS="$*" xargs -P $(($(nproc) * 3)) -L 1 .ci/test-program
}

test_programs() {
    build_tests && run_tests "$@"
}

# some_pass COMMAND...: fails also if its filter fits no test.
some_pass() {
    local log=$scratch/some-pass
    "$@" | tee "$log"
    [ "${PIPESTATUS[0]}" = 0 ] || return
    grep -q '^test result: ok. [1-9]' "$log" || { echo "no test has run" && return 1; }
}

tests() {
    local failed=0
    build_tests || return
    # For both simulators; unoptimized, they play their smaller default.
    [ -n "${LAB_DISABLED:-}" ] || local -x HISTORIES=10000
    run_tests || failed=1
    optimized cargo test -q --workspace --all-features --no-fail-fast --doc || failed=1
    return $failed
}

# Repeats what the test programs reported as skipped or failed.
summarize_tests() {
    local log
    if [ -s "$SKIPPED_TESTS" ]; then
        printf '\n==> skipped tests, by reason\n'
        sort "$SKIPPED_TESTS" | uniq -c
    fi
    for log in "$FAILED_TESTS"/*; do
        [ -e "$log" ] || continue
        echo
        echo "==> failed: ${log##*/}"
        sed -n '/^failures:/,$p' "$log" | grep . | cut -c1-300 | tail -n 60
        [ "$(grep -c '^failures:' "$log")" != 0 ] || tail -n 40 "$log" | cut -c1-300
    done
}
