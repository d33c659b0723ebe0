//! What do changes of containers and subvolumes cost, beside 1 and beside 100 running containers?
//!
//! Unit: milliseconds, median of all samples, in one node and one run. Rivals: `lxc-copy -s`, `lxc-start`, `lxc-attach`,
//! `lxc-freeze`, `lxc-stop -k`, `lxc-destroy` and `btrfs subvolume delete`, each including its start.
//!
//! `cargo bench -p benches --bench lxc_changes`

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use benches::versus::{Result, Versus, run};
use btrfs_ops::{DeleteOptions, Subvolume};
use lxc_rs::{AttachCommand, CloneOptions, Container, CreateSpec, LxcPath, StartOptions};
use uml_lab::Lab;

const LONG: Duration = Duration::from_secs(120);
const STORE: &str = "/srv/bench";

fn main() -> Result<()> {
    if std::env::var_os("UML_LAB_NODE").is_some() {
        return in_node();
    }
    let lab = Lab::builder()
        .name("bench")
        .packages(["btrfs-progs", "busybox-static", "lxc"])
        .node("node1", |node| node.disk("1G").memory("1G"))
        .start()?;
    let command = uml_lab::Command::new(std::env::current_exe()?).args(std::env::args().skip(1));
    let output = lab.node("node1").run_ok(command.deadline(15 * LONG))?;
    print!("{}", output.stdout_text());
    Ok(())
}

fn tool(line: &str) -> Result<()> {
    let mut words = line.split(' ');
    run(Command::new(words.next().unwrap_or_default())
        .args(words)
        .current_dir(STORE))
}

fn populate(root: &Path) -> std::io::Result<()> {
    for dir in ["bin", "sbin", "dev", "proc", "sys", "etc"] {
        fs::create_dir(root.join(dir))?;
    }
    fs::copy("/bin/busybox", root.join("bin/busybox"))?;
    std::os::unix::fs::symlink("../bin/busybox", root.join("sbin/init"))?;
    fs::write(root.join("etc/hostname"), "base\n")?;
    fs::write(
        root.join("etc/inittab"),
        "::respawn:/bin/busybox sleep 100000\n",
    )
}

fn in_node() -> Result<()> {
    let (samples, counts) = if benches::once() {
        (1, &[1][..])
    } else {
        (15, &[1, 100][..])
    };
    fs::create_dir_all(STORE)?;
    tool("mkfs.btrfs -q /dev/ubda")?;
    tool(&format!("mount /dev/ubda {STORE}"))?;
    let spec = CreateSpec::new("base".parse()?).config("lxc.net.0.type", "empty");
    let base =
        Container::create(&LxcPath::new(STORE)?, spec.populate_send(populate), LONG)?.done()?;
    let mut running = 0;
    for &count in counts {
        for number in running..count {
            let neighbour =
                base.clone_to(format!("c{number}").parse()?, &CloneOptions::new(), LONG)?;
            neighbour
                .done()?
                .start(&StartOptions::new(), LONG)?
                .done()?;
        }
        running = count;
        println!("beside {count} running containers, {samples} samples");
        let aims = [
            ("copy", 1.0),
            ("start", 1.1),
            ("exec", 1.1),
            ("freeze", 1.1),
            ("kill", 1.1),
            ("destroy", 1.1),
        ];
        let mut life = aims.map(|(operation, aim)| Versus::new(operation, aim));
        let mut deletion = Versus::new("delete ten", 1.2);
        for _ in 0..samples {
            live(&base, &mut life)?;
            delete_ten(&mut deletion)?;
        }
        life.iter()
            .chain([&deletion])
            .for_each(|it| println!("{it}"));
    }
    Ok(())
}

/// Takes one container from its copy to its end, and another with the tools.
fn live(
    base: &Container,
    [copy, start, exec, freeze, kill, destroy]: &mut [Versus; 6],
) -> Result<()> {
    let lxc = |program, rest| tool(&format!("lxc-{program} -P {STORE} {rest}"));
    // Neither side pays for the other's writes.
    let settle = || tool("btrfs filesystem sync .");
    let name = "ours".parse()?;
    settle()?;
    let ours = copy
        .ours(|| base.clone_to(name, &CloneOptions::new(), LONG))?
        .done()?;
    settle()?;
    copy.theirs(|| lxc("copy", "-n base -N theirs -s"))?;
    start
        .ours(|| ours.start(&StartOptions::new(), LONG))?
        .done()?;
    start.theirs(|| lxc("start", "theirs"))?;
    let command = AttachCommand::new("/bin/busybox").arg("true");
    exec.ours(|| ours.attach_run(&command, LONG))?.done()?;
    exec.theirs(|| lxc("attach", "theirs -- /bin/busybox true"))?;
    freeze.ours(|| ours.freeze(LONG))?.done()?;
    freeze.theirs(|| lxc("freeze", "theirs"))?;
    ours.unfreeze(LONG)?.done()?;
    lxc("unfreeze", "theirs")?;
    kill.ours(|| ours.stop(LONG))?.done()?;
    kill.theirs(|| lxc("stop", "-k theirs"))?;
    settle()?;
    destroy.ours(|| ours.destroy(LONG))?.done()?;
    settle()?;
    destroy.theirs(|| lxc("destroy", "theirs"))
}

fn delete_ten(deletion: &mut Versus) -> Result<()> {
    let (store, names) = (
        File::open(STORE)?,
        Vec::from_iter((0..10).map(|n| format!("s{n}"))),
    );
    let create = || {
        names
            .iter()
            .try_for_each(|name| Subvolume::create(&store, name).map(drop))
    };
    create()?;
    deletion.ours(|| btrfs_ops::delete_many(&store, &names, &DeleteOptions::new()))?;
    create()?;
    deletion.theirs(|| tool(&format!("btrfs subvolume delete {}", names.join(" "))))
}
