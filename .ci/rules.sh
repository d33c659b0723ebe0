# shellcheck shell=bash disable=SC2013,SC2016 # crate names are words; awk programs
# Checks of the source text that neither rustc nor Clippy makes.

# forbid MESSAGE AWK PATHSPEC...: fails if the awk program calls `found` for a line. `tests` is set inside a test module.
# A pathspec that matches no file is an error, so that moved code cannot leave a rule unnoticed.
forbid() {
    local pathspec lines
    for pathspec in "${@:3}"; do
        [ -n "$(git ls-files -- "${pathspec#:!}")" ] || { echo "no file matches $pathspec, of the rule: $1" && return 1; }
    done
    lines=$(git ls-files -z -- "${@:3}" | xargs -0 awk '
        function found() { print FILENAME ":" FNR ":" $0 }
        FNR == 1 { tests = FILENAME ~ /\/tests(\.rs$|\/)/ }
        /^mod tests \{/ { tests = 1 }
        /^ *\/\// { next }
        '"$2") || return
    [ -z "$lines" ] || { printf '%s:\n%s\n' "$1" "$lines" && return 1; }
}

rules() {
    local failed=0
    forbid 'a library runs a tool that the project replaces' \
        '/Command::new\("(drbd|lxc-|btrfs")/ { found() }' '*/src/*.rs' ':!testing/uml-lab' ':!testing/testkit' || failed=1
    forbid 'these macros panic on a closed pipe; use tools::answer or tools::complain' \
        '!tests && /print(ln)?!\(/ { found() }' 'failover/tools/src/*.rs' 'failover/ha-*/src/*.rs' ':!failover/ha-arbiter/src/check*' ':!failover/ha-core/src/sim*' ':!failover/ha-failover/src/sim*' || failed=1
    forbid '`#[deprecated]` has no effect on a re-export; deprecate a type alias or a function' '
        /^ *pub use / && deprecated { found() }
        !/^ *#\[/ { deprecated = 0 }
        /^ *#\[deprecated/ { deprecated = 1 }' '*.rs' || failed=1
    # rustfmt closes a macro at the indentation of its first line.
    forbid 'a macro hides `unsafe`, which its caller has to write' '
        FNR == 1 { inside = 0 }
        /^ *macro_rules!/ && !inside { inside = 1; end = $0; sub(/[^ ].*/, "}", end) }
        inside && /unsafe *([{]|impl)/ { found() }
        $0 == end { inside = 0 }' '*.rs' || failed=1
    # A step that has timed out must start no further change, so all changes pass through one function.
    # The detached helper's exchange and a shell run no step.
    forbid 'a step changes something without Operation::change' '
        FNR == 1 { p1 = p2 = p3 = "" }
        !tests && /(mounts::(mount_btrfs|(try_)?unmount|mkfs_btrfs(_with)?)|modules::(load|set_parameter)|partitions::(create_single|grow)|drbd_md::(create|wipe|apply_activity_log|move_after_grow)|arp::announce|btrfs_ops::(delete_path|delete_nested_path|resize)|files::(make_dir|open)|fs::remove_file)\(|\.(snapshot_path|snapshot_nested|commit|shutdown|write_ledger|secondary)\(|container\.(start|stop)\(|drbd\.run\(|record\.write\(|owner::write\(/ &&
            ($0 p1 p2 p3) !~ /(change|tidy)\(/ { found() }
        { p3 = p2; p2 = p1; p1 = $0 }' 'failover/ha-node/src/node/*.rs' ':!failover/ha-node/src/node/'{armed,confirmation/exchange,containers/shells}.rs || failed=1
    forbid 'ha-core plans and executes without access to the host' \
        '!tests && /(^|[^_a-z])(fs|process|net|env)::[a-zA-Z{]/ && !/net::\{?(Ip|SocketAddr)|process::id/ { found() }' \
        'failover/ha-core/src/'{model,planner,exec,event}'*.rs' ':!failover/ha-core/src/model/records/'{maintenance/file,lock/process}.rs || failed=1
    # These crates write users' data: with private modes, exclusively, and never through a symbolic link.
    forbid 'a file or directory is created without node_ops::files' \
        '!tests && /File::create|(^|[^_])fs::(write|copy|create_dir)|DirBuilder|\.create(_new)?\(true\)/ { found() }' \
        'failover/ha-*/src/*.rs' 'system/node-ops/src/*.rs' 'failover/tools/src/*.rs' ':!system/node-ops/src/files.rs' || failed=1
    forbid 'a file is created or overwritten through a symbolic link' \
        '!tests && /File::create\(|fs::write\(|\.create\(true\)/ { found() }' 'btrfs-ops/src/*.rs' 'lxc-rs/src/*.rs' || failed=1
    # These read and write what a container or an archive controls. Only `Dir::open` and `Subvolume::open` take a path.
    # outside.rs and id_range.rs only look at the node's own paths.
    forbid 'files of a container are reached by a path; use confined-fs' \
        '!tests && /(^|[^_a-z])fs::[a-z]|File::(open|options|create)|OpenOptions|files::(replace|open|create|Replacement)|_path\(.*Options|l?chown\(|\.(exists|canonicalize|symlink_metadata|read_dir|read_link)\(\)/ &&
            !/^use / { found() }' \
        'failover/ha-container/src/*.rs' ':!failover/ha-container/src/'{usage,outside,id_range,archive/input}.rs lxc-rs/src/{shift,tree}.rs \
        btrfs-ops/src/nested.rs failover/ha-node/src/node/containers/{create,delete}.rs \
        failover/ha-admin/src/server/container{,/guest}.rs 'failover/ha-backup/src/restore*.rs' failover/ha-backup/src/{collect,named,parts,staging}.rs || failed=1
    named_tests_exist || failed=1
    return $failed
}

# nextest accepts a filter for a test that no longer exists, so a renamed one would leave its tier unnoticed.
named_tests_exist() {
    local name failed=0
    for name in $(sed '/^#/d' .config/nextest.toml | grep -oE 'test\([a-z][^)]*' | cut -d'(' -f2 | sort -u); do
        [ -e "testing/scenarios/${name%::}.txt" ] || git grep -qF "fn $name(" -- '*.rs' ||
            { echo ".config/nextest.toml names $name, which is no test" && failed=1; }
    done
    return $failed
}

# Every tracked file whose first line names sh or bash, except the baselines and the generator of liblxc's bindings.
shell_scripts() {
    git grep -nIE '^#!.*[/ ](ba)?sh( |$)' -- ':!testing/story/rival' ':!lxc-rs/src/sys' ':!testing/compat/0.*' |
        awk -F: '$2 == 1 { print $1 }' | xargs shellcheck -x .ci/{deep,parts,record,rules,runner,tests}.sh
}

# Each library can be published as it is: texts, licences, a version for each dependency. Only a repository is not named yet.
crates() {
    local crate directory version said options=()
    version=$(sed -nE 's/^version = "([0-9]+\.[0-9]+).*/\1/p' Cargo.toml)
    for directory in $(sed -nE 's/^[a-z-]+ = \{ path = "([^"]+)".*/\1/p' Cargo.toml); do
        crate=${directory##*/}
        cmp "$directory/LICENSE-MIT" LICENSE-MIT && cmp "$directory/LICENSE-APACHE" LICENSE-APACHE || return
        grep -qE "^$crate = .*\"$version\"" "$directory/README.md" ||
            { echo "$directory/README.md does not show how to depend on version $version" && return 1; }
        options+=(-p "$crate")
    done
    said=$(cargo package --no-verify --exclude-lockfile --allow-dirty "${options[@]}" 2>&1) || { echo "$said" && return 1; }
    said=$(grep '^warning' <<<"$said" | grep -vE 'no documentation, homepage or repository|ignoring test .* not included')
    [ -z "$said" ] || { echo "$said" && return 1; }
    forbid 'the README of a core crate has a link that leaves its package' '/\]\(\.\.\// { found() }' {drbd-nl,lxc-rs,btrfs-ops}/README.md &&
        forbid 'a core crate needs a published uml-lab' '/^uml-lab.*(workspace|version)/ { found() }' {drbd-nl,lxc-rs,btrfs-ops}/Cargo.toml
}
