//! Every way to copy a container keeps everything, and touches nothing of the host. `SEED=N` plays another tree.
#![allow(clippy::unwrap_used, reason = "tests")]

mod generator;

use std::time::Duration;

use generator::{HOST, Tree};
use testkit::{BOTH, Cluster, FAILOVER, PLACEMENT, SSH, fenced};
use uml_lab::{Command, Disk};

/// `$C` is the store's lxcpath. `/mnt/other` and `/mnt/target` are on disks of their own.
const PRELUDE: &str = "C=/srv/store1/containers; S=/srv/store1/backups; O=/mnt/other; T=/mnt/target
    create() { failover create-container r0 \"$@\" --no-network --no-start; }
    remove() { failover remove-container r0 \"$1\" --erase 'the test: done'; }
    same() { /run/compare \"$@\" >/run/differences; ! grep . /run/differences >&2; }
    pack() { tar -C \"$1\" --acls --xattrs --xattrs-include='*' --sparse --numeric-owner -cf $T/image.tar .; }
    restore() { name=$1; shift; backup restore $name --from \"$@\" --lxcpath $O/lxc --name $name; }
    erase() {
        find \"$1\" -type d -inum 256 -exec btrfs property set -fts {} ro false ';'
        find \"$1\" -type d ! -inum 2 -exec chattr -ia {} +
        find \"$1\" -depth -type d -inum 256 -print0 | xargs -0r btrfs -q subvolume delete; rm -rf \"$1\"
    }";

struct Site(Cluster);

impl Site {
    fn boot(name: &str, size: &str) -> Option<Self> {
        let packages = [
            &SSH[..],
            &["acl", "attr", "e2fsprogs", "libcap2-bin", "rsync"],
        ]
        .concat();
        let cluster = Cluster::builder(name, &fenced(), PLACEMENT)
            .disks(&[size; 3].map(Disk::new))
            .packages(&packages)
            .boot()?;
        BOTH.iter().for_each(|node| cluster.start_root_ssh_on(node));
        cluster.serve();
        cluster.put("node1", "/run/compare", include_str!("compare"));
        let site = Self(cluster);
        site.run(&format!(
            "mkdir -p $O $T {HOST}; echo marker >{HOST}/marker
             for disk in ubdb:$O ubdc:$T; do mkfs.btrfs -qK -m single /dev/${{disk%:*}}; mount /dev/${{disk%:*}} ${{disk#*:}}; done
             mkdir $O/lxc"
        ));
        Some(site)
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        let programs = std::path::Path::new(FAILOVER).parent().unwrap().display();
        let command = Command::new("sh").args(["-ec", &format!("{PRELUDE}\nset -x\n{script}")]);
        let command = command.env("PATH", format!("{programs}:/usr/sbin:/usr/bin:/sbin:/bin"));
        let output = self
            .0
            .node("node1")
            .run(command.deadline(Duration::from_secs(3600)))
            .unwrap();
        let (said, trace) = (output.stdout_text(), output.stderr_text());
        let end = |text: &str| {
            Vec::from_iter(text.lines().rev().take(40))
                .into_iter()
                .rev()
                .collect::<Vec<_>>()
                .join("\n")
        };
        assert!(output.status.success(), "{}\n{}", end(&said), end(&trace));
        said.to_string()
    }

    fn host(&self) -> String {
        self.run(&format!("cd {HOST}; stat -c '%n %z %h' . *; cat marker"))
    }

    fn every_copy_is_faithful(&self, seed: u64) {
        eprintln!("SEED={seed}");
        let (mut tree, host) = (Tree::new(seed), self.host());
        let (grow, seal) = (tree.grow(3), tree.seal());
        self.run(&format!(
            "btrfs -q subvolume create $O/source; cd $O/source; cp -a /run/rootfs/. .
             echo one >etc/hostname; printf '%032d\\n' 1 >etc/machine-id\n{grow}\n{seal}"
        ));
        self.imports();
        self.snapshots();
        self.backups(&format!(
            "{}\n{}\n{}",
            tree.grow(1),
            tree.wear(),
            tree.seal()
        ));
        let left = self.run(
            "remove one >&2; erase $S; erase $O/source; erase $T/subvolumes; rm -r $T/*
             btrfs subvolume list /srv/store1 | grep -v app/rootfs || true; ls -A $C",
        );
        assert_eq!((left, self.host()), ("app\n".to_owned(), host));
    }

    fn imports(&self) {
        self.run(
            "create one --rootfs $O/source --privileged; same $O/source $C/one/rootfs
             # From the same file system to other IDs, and through an archive back again.
             create two --rootfs $C/one/rootfs --unprivileged
             [ -z \"$(find $C/two/rootfs -uid -1000000 -o -gid -1000000)\" ]
             pack $C/two/rootfs; create three --archive $T/image.tar --privileged; same $O/source $C/three/rootfs archive
             remove three; create three --rootfs $C/two/rootfs --privileged; same $O/source $C/three/rootfs renamed
             [ $(cat $C/*/rootfs/etc/machine-id | sort -u | wc -l) = 3 ]; grep -x three $C/three/rootfs/etc/hostname
             remove two; remove three",
        );
    }

    fn snapshots(&self) {
        self.run(
            "failover snapshot r0 one --name first; echo later >$C/one/rootfs/later; rm $C/one/rootfs/bin/sh
             failover rollback r0 one first; same $O/source $C/one/rootfs
             failover restore-snapshot r0 one first --into two; same $O/source $C/two/rootfs renamed
             [ $(cat $C/*/rootfs/etc/machine-id | sort -u | wc -l) = 2 ]; remove two",
        );
    }

    /// The second backup is a difference to the first.
    fn backups(&self, change: &str) {
        let backup = "backup snapshot one --lxcpath $C --into $S
            backup send --from $S --to $T/files --files; backup send --from $S --to $T/subvolumes";
        let restored = |from: &str| {
            format!("restore one {from}; same $C/one/rootfs $O/lxc/one/rootfs; erase $O/lxc/one")
        };
        self.run(&format!(
            "{backup}\n{}\ncd $C/one/rootfs\n{change}\n{backup}",
            restored("$S")
        ));
        self.run(&[restored("$T/files"), restored("$T/subvolumes")].join("\n"));
    }

    /// As Docker's btrfs driver makes them, with random names. The rollback hides that they are snapshots of each other.
    fn layers_stay_shared(&self) {
        self.run(
            "create one --rootfs /run/rootfs --privileged; cd $C/one/rootfs; btrfs -q subvolume create layer; cd layer
             head -c 8M /dev/urandom >base; head -c 400K /dev/urandom | split -b 1000 -a 3; cd ..
             for n in $(seq 16); do
                 next=$(mktemp -up .); btrfs -q subvolume snapshot ${last:-layer} $next; last=$next
                 head -c 200K /dev/urandom >$next/$n
             done; cd /
             failover snapshot r0 one --name first; failover rollback r0 one first
             backup snapshot one --lxcpath $C --into $S; backup send --from $S --to $T/files --files
             [ $(du -sb $T/files | cut -f1) -le $(btrfs filesystem du -s --raw $C/one/rootfs | awk 'NR == 2 { print ($2 + $3) / 2 * 3 }' | xargs printf %.0f) ]
             restore one $T/files; same $C/one/rootfs $O/lxc/one/rootfs; erase $O/lxc/one
             backup send --from $S --to $T/host --via backup; restore one $T/host --via backup
             [ $(btrfs filesystem du -s --raw $O/lxc/one/rootfs | awk 'NR == 2 { print $2 + $3 }') -le $(du -sb $T/files | cut -f1) ]
             remove one; erase $S; erase $O/lxc/one; erase $T/host; rm -r $T/files",
        );
    }

    /// The history of a file is larger than the disk, and ends with a hole.
    fn only_the_last_state_takes_space(&self) {
        self.run(
            "mkdir $C/one; btrfs -q subvolume create $C/one/rootfs; echo lxc.rootfs.path = btrfs:$C/one/rootfs >$C/one/config
             send() { backup snapshot one --lxcpath $C --into $S; backup send --from $S --to /run/files --files; }
             for n in 1 2 3 4 5 6; do yes $n | head -c 8M >$C/one/rootfs/db; send; done
             fallocate -p -o 1M -l 6M $C/one/rootfs/db; head -c 1M /dev/zero >$C/one/rootfs/swap; send
             btrfs filesystem sync $O; btrfs -q subvolume sync $O; fallocate -l $(($(df -k --output=avail $O | tail -n 1) - 48000))K $O/ballast
             restore one /run/files; sync -f $O; cmp $C/one/rootfs/db $O/lxc/one/rootfs/db
             [ $(du -k $O/lxc/one/rootfs/db | cut -f1) = 2048 ]; [ $(du -k $O/lxc/one/rootfs/swap | cut -f1) = 1024 ]
             rm $O/ballast; for n in 1 2 3; do backup restore one --from /run/files --lxcpath $O/lxc --name at-once-$n & jobs=\"$jobs $!\"; done
             for job in $jobs; do wait $job; done; for n in 1 2 3; do erase $O/lxc/at-once-$n; done
             erase $C/one; erase $S; erase $O/lxc/one; rm -r /run/files",
        );
    }

    fn many_subvolumes(&self, count: usize, open_files: usize) {
        self.run(&format!(
            "btrfs -q subvolume create $O/source; cd $O/source; cp -a /run/rootfs/. .
             for n in $(seq {count}); do btrfs -q subvolume create $n; echo $n >$n/data; done; cd /
             ulimit -n {open_files}
             create one --rootfs $O/source --privileged --deadline 1h; failover snapshot r0 one --name first; failover rollback r0 one first
             backup snapshot one --lxcpath $C --into $S; backup send --from $S --to $T/files --files; restore one $T/files
             remove one
             diff -r --no-dereference -x hostname $O/source $O/lxc/one/rootfs
             [ $(find $O/lxc/one/rootfs/* -type d -inum 256 | wc -l) = {count} ]"
        ));
    }
}

#[test]
fn every_kind_of_container_copy_preserves_the_file_tree() {
    let Some(site) = Site::boot("faithful", "320M") else {
        return;
    };
    site.every_copy_is_faithful(std::env::var("SEED").map_or(1, |seed| seed.parse().unwrap()));
    site.layers_stay_shared();
    site.only_the_last_state_takes_space();
    site.many_subvolumes(70, 64);
}

#[test]
#[ignore = "deep"]
fn deep_container_copies_preserve_more_random_file_trees() {
    let Some(site) = Site::boot("faithful-deep", "320M") else {
        return;
    };
    (2..8).for_each(|seed| site.every_copy_is_faithful(seed));
}

#[test]
#[ignore = "deep"]
fn deep_container_with_two_thousand_subvolumes_is_backed_up_and_restored() {
    let Some(site) = Site::boot("faithful-many", "2G") else {
        return;
    };
    site.many_subvolumes(2000, 1024);
}
