//! What users do to containers and configuration files.

use testkit::BOTH;

use super::generator::{Draw, Table};
use crate::observation::{BEYOND_LIMIT, SERVICE_DIR};

/// More would make each observation slow, and fill the stores.
pub(super) const MOST_CONTAINERS: usize = 7;

/// Kinds of files, each made in the directory `data` of a root file system.
const FILES: [&str; 16] = [
    "btrfs -q subvolume create sub$N; echo $N >sub$N/file",
    "btrfs -q subvolume create sub$N; echo $N >sub$N/file; btrfs property set sub$N ro true",
    "btrfs -q subvolume create base$N; echo $N >base$N/file; btrfs -q subvolume snapshot base$N layer$N",
    "truncate -s 300M sparse$N; echo $N >>sparse$N",
    "echo $N >locked$N; chattr +i locked$N",
    "echo $N >log$N; chattr +a log$N",
    "touch raw$N; chattr +C raw$N; echo $N >>raw$N",
    "mkdir -m 750 team$N; setfacl -m g:4321:rwx,d:u:4321:r team$N",
    "echo $N >one$N; ln one$N two$N; chmod 4755 one$N",
    "echo $N >tool$N; setcap cap_net_raw+p tool$N; setfattr -n user.origin -v $N tool$N",
    "mkfifo pipe$N; mkdir -m 1777 spool$N",
    "ln -s /srv/host/secret link$N; ln -s /srv/host/dir dirlink$N",
    "ln -sf /srv/host/secret ../etc/hostname; ln -sf /srv/host/notes ../etc/machine-id",
    "echo $N >\"a b$N\"; echo $N >./-rf$N; echo $N >\"$(printf 'new\\nline$N')\"",
    "for n in $(seq 18); do name=$(printf %0250d $N); mkdir $name; cd -P $name; done; btrfs -q subvolume create deep",
    "echo $N >file$N",
];

/// Builds an image, and creates a container from it.
pub(super) fn new_container(d: &mut Draw<'_>) -> Option<String> {
    if d.world.guests.len() >= MOST_CONTAINERS {
        return None;
    }
    let image = d.one_of(&["/srv/$S/image", "/srv/$S/image", "/run/import"]);
    let mut steps = format!("$S? discard {image}; cp -a /run/image {image}; cd {image}/data");
    match d.rng.u8(..12) {
        0 => steps += "\n> chown -hR 100000:100000 ..",
        1 => steps += "\n> cp -a /dev/ubdd disk$N",
        _ => (0..d.rng.u8(..4)).for_each(|_| steps += &format!("\n> ({})", d.one_of(&FILES))),
    }
    let source = if d.chance(40) {
        // As on a machine that has the image's groups.
        steps += &format!(
            "\n> unshare -m sh -c 'mount --bind {image}/etc/group /etc/group; tar -C {image} -cSf {image}.tar --acls --xattrs --xattrs-include=\\* .'"
        );
        format!("--archive {image}.tar")
    } else {
        format!("--rootfs {image}")
    };
    let name = match d.any_guest(|it| !it.placed).filter(|_| d.chance(30)) {
        Some(left_over) => &left_over.id.name,
        None if d.chance(10) => "c$N-with-a-name-that-is-nearly-as-long-as-any-name-may-be-x",
        None => "c$N",
    };
    let options = [
        "",
        "",
        "--privileged",
        "--privileged --no-network",
        "--disk 10M --memory 128M",
        "--no-start",
        "--ready 'exec:test -d /data'",
        "--address 10.3.0.$N/16",
    ];
    let command = d.on_with(
        "any",
        &format!("failover create-container $S {name} {source}"),
        &options,
    )?;
    let command = d.vary(command);
    d.text(&format!("{steps}\n{command}"))
}

/// Adds a mount to the container, by an entry, an fstab or an include.
fn mount(d: &mut Draw<'_>) -> Option<String> {
    let own = &d.guest()?.id;
    let owner = d.any_guest(|it| it.id != *own).map(|it| &it.id.name);
    let (prepare, entry) = match (d.rng.u8(..7), owner) {
        (0..2, Some(owner)) => (String::new(), format!("/srv/$S/containers/{owner}/rootfs/pub mnt/{owner} none bind,optional,create=dir")),
        (2, Some(owner)) => (
            format!("mkdir -pm 777 ../{owner}/data; "),
            format!("/srv/$S/containers/{owner}/data mnt/{owner}-data none bind,optional,create=dir"),
        ),
        (3, _) => (String::new(), format!("{SERVICE_DIR} mnt/host none bind,optional,create=dir")),
        _ => (
            "mkdir -pm 777 data; touch data.conf; chmod 666 data.conf; \
             echo \"lxc.mount.entry = $PWD/data.conf mnt/conf none bind,optional,create=file\" >>config; ".into(),
            "$PWD/data mnt/data none bind,optional,create=dir".into(),
        ),
    };
    let add = match d.rng.u8(..4) {
        0 => format!("echo \"{entry}\" >>mounts; echo \"lxc.mount.fstab = $PWD/mounts\" >>config"),
        1 => format!(
            "echo \"lxc.mount.entry = {entry}\" >mounts$N.conf; echo \"lxc.include = $PWD/mounts$N.conf\" >>config"
        ),
        _ => format!("echo \"lxc.mount.entry = {entry}\" >>config"),
    };
    // A directory of the host must be declared first.
    let declare = match entry.starts_with(SERVICE_DIR) {
        true => format!(
            "$A? sed -i -e /^node_local/d -e '/^lxcpath/a node_local = [\"{SERVICE_DIR}\"]' {PLACEMENT}\n$A? failover apply\n"
        ),
        false => String::new(),
    };
    d.text(&format!(
        "{declare}$S? cd containers/$C || exit; {prepare}{add}\n$A? failover restart $S $C"
    ))
}

/// Runs a script in a container that has mounts.
fn with_mounts(d: &mut Draw<'_>, script: &str) -> Option<String> {
    let any = d.any_guest(|it| it.mounts && it.running);
    let name = &d
        .guest()
        .filter(|it| it.mounts && d.rng.bool())
        .or(any)?
        .id
        .name;
    d.text(&format!("$S/$C? {script}").replace("$C", name))
}

pub(super) const ALL: Table<String> = &[
    (7, new_container),
    (12, mount),
    (5, |d| {
        let kind = d.one_of(&["nested", "nested", "fuse"]);
        let then = d.one_of(&["", "check switchover $A"]);
        d.text(&format!("$A? modprobe fuse\n$B? modprobe fuse\n$S/$C? : >/etc/{kind}\n$A? failover restart $S $C\n{then}"))
    }),
    (2, |d| {
        d.text(
            "$S? cd containers/$C || exit; grep -q lxc.net.0.link config && ! grep -q lxc.net.1 config || exit; \
               printf 'lxc.net.1.%s\\n' 'type = veth' 'link = br0' 'flags = up' 'ipv4.address = 10.4.0.$N/16' >>config\n\
             $A? failover restart $S $C",
        )
    }),
    (14, |d| {
        d.text("$S/$C? echo $N >/data/written$N; echo $N >>/pub/journal")
    }),
    (2, |d| d.text("$S/$C? rm -f /data/written*")),
    (12, |d| {
        let files = d.one_of(&FILES);
        d.text(&format!(
            "$S? cd containers/$C/rootfs/data || exit; {files}"
        ))
    }),
    (10, |d| {
        with_mounts(
            d,
            "for dir in /mnt/*/; do [ $dir = /mnt/host/ ] || echo $N >$dir/written$N; done",
        )
    }),
    (3, |d| {
        with_mounts(
            d,
            "[ ! -f /mnt/conf ] || head -c 1200000 /dev/urandom >/mnt/conf",
        )
    }),
    // A container that wants to get out: it names its files by their paths on the host, and makes links of them.
    (8, |d| {
        with_mounts(
            d,
            "cd /mnt/data || exit; rm -rf dir; mkdir dir; echo $N >dir/file; ln -sf /srv/host/secret link\n\
             > for name in dir/file link; do echo /srv/$S/containers/$C/data/$name; done >/mnt/conf",
        )
    }),
    (6, |d| {
        with_mounts(
            d,
            "for dir in /mnt/*/*/; do [ -d $dir ] && rm -r ${dir%/} && ln -s /srv/host/dir ${dir%/}; done",
        )
    }),
    (3, |d| {
        let setting = d.one_of(&[
            "lxc.environment = PASSWORD=HUSH-$N",
            "lxc.hook.post-stop = /bin/true HUSH-$N $PWD/data/link",
            "lxc.hook.post-stop = TOKEN=HUSH-$N /bin/true",
            "lxc.start.auto = 1",
        ]);
        d.text(&format!(
            "$S? cd containers/$C && echo \"{setting}\" >>config"
        ))
    }),
    (3, |d| {
        d.text(
            "$S/$C? mv /sbin/init /sbin/init.off\n  \
               repair for dir in containers/*/rootfs/sbin; do [ ! -e $dir/init.off ] || mv $dir/init.off $dir/init; done",
        )
    }),
    (2, |d| {
        d.text("$S? lxc-stop --kill -P $PWD/containers $C\n  repair true")
    }),
    (2, |d| {
        let data = "for size in 16M 1M 64K 4K; do while fallocate -l $size $size.$((n += 1)); do :; done; done";
        let metadata = d.one_of(&["", "; split -a 6 -b 1900 /dev/zero"]);
        d.text(&format!(
            "$S? mkdir -p filler; cd filler; {data}{metadata}\n  repair rm -rf filler"
        ))
    }),
    (4, |d| {
        // A container with a small disk limit tries to exceed it, and then uses it up.
        d.guest().filter(|it| it.subvolume)?;
        let limit = d.one_of(&["", "$S.active? failover set-container $S $C --disk 10M\n"]);
        d.text(&format!(
            "{limit}$S? cd containers/$C/rootfs || exit; [ \"$(btrfs qgroup show --raw -rf . | awk '/^0/ {{ print $4 }}')\" = 10485760 ] || exit\n\
             > mkdir -p filler; ! fallocate -l 11M filler/all || touch ../{BEYOND_LIMIT}; rm -f filler/all\n\
             > for n in $(seq 40); do fallocate -l 256K filler/$n || break; done\n  \
               repair for name in $(ls containers); do ! [ -d containers/$name/rootfs/filler ] || failover set-container $S $name --disk none; done"
        ))
    }),
    (1, |d| {
        d.guest().filter(|it| !it.unprivileged)?;
        d.text(
            "$S? cd containers/$C/rootfs || exit; touch swapfile; chattr +C swapfile; fallocate -l 1M swapfile; mkswap -q swapfile\n\
             $S/$C? swapon /swapfile\n  \
               repair for file in containers/*/rootfs/swapfile; do swapoff $file; rm -f $file; done",
        )
    }),
    (6, |d| {
        let copy = &d.any_guest(|it| !it.placed)?.id.name;
        d.text(&format!("$S? discard containers/{copy}"))
    }),
];

const PLACEMENT: &str = "/etc/ha-failover/placement.toml";

/// Edits the placement, `$F`, or the resource, `$R`, on one node. Mostly, the edit is applied.
fn edit(d: &mut Draw<'_>, script: &str) -> Option<String> {
    let (node, other) = (d.one_of(&BOTH), d.one_of(&BOTH));
    let script = script
        .replace("$F", PLACEMENT)
        .replace("$R", "/etc/drbd.d/$S.res");
    let then = match d.rng.u8(..10) {
        0..6 => {
            let apply = d.on(node, "failover apply")?;
            d.vary(apply)
        }
        6 => format!("{other}? failover apply"),
        _ => String::new(),
    };
    d.text(&format!("{node}? {script}\n{then}"))
}

/// Each edit has a note, by which the checks follow it.
pub(super) const EDITS: Table<String> = &[
    (2, |d| edit(d, "sed -i '1i # note-$N' $F")),
    (2, |d| {
        edit(
            d,
            "sed -i -E 's/c-max-rate [0-9]+[KM]/c-max-rate 400$NK/; 1i # note-$N' $R",
        )
    }),
    (1, |d| {
        edit(
            d,
            "sed -i -E 's/HUSH-[0-9]+/HUSH-$N/; 1i # note-$N' $R\n  repair true",
        )
    }),
    (1, |d| {
        edit(
            d,
            "sed -i -E \"s/:[0-9]{4};/:$((8000 + $N));/; 1i # note-$N\" $R\n  repair true",
        )
    }),
    (1, |d| {
        edit(
            d,
            r#"grep -q 'ready.*"$C"' $F || sed -i '/^name = "$C"$/a ready.exec = ["/bin/busybox", "echo", "$C"]' $F"#,
        )
    }),
    (1, |d| {
        d.text("node1? umask 77; echo note-$Na >/etc/ha-failover/own.key\nnode2? umask 77; echo note-$Nb >/etc/ha-failover/own.key")
    }),
    (4, |d| {
        let typo = d.one_of(&[
            "'s|disk /dev/ubd|disk /dev/typoubd|' $R",
            "'s/verify-alg /&typo/' $R",
            "'s/meta-disk/typo&/' $R",
            "'s/^ssh = \"/&typo/' $F",
            "'s|^mount = \"/srv/$S|&typo|' $F",
            "'s/^lxcpath/typo&/' $F",
            "'s/^name = \"$C/&typo/' $F",
            "'s|\"/bin/busybox|&typo|' $F",
            "'s|lab/power|&typo|' $F",
        ]);
        edit(
            d,
            &format!("sed -i {typo}\n  repair sed -i s/typo//g $F /etc/drbd.d/*.res"),
        )
    }),
];
