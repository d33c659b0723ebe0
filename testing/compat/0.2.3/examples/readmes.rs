mod readme_md_1 {
use std::time::Duration;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let state = drbd_nl::Drbd::open()?.snapshot(Duration::from_secs(10))?;
    for resource in state.resources {
        println!("{}: {}", resource.name, resource.role);
    }
    Ok(())
}
}
mod readme_md_2 {
use lxc_rs::{Container, ContainerName, CreateSpec, LxcPath, StartOptions};
use std::time::Duration;

fn main() -> Result<(), lxc_rs::Error> {
    let timeout = Duration::from_secs(60);
    let lxcpath = LxcPath::new("/srv/store1/containers")?;
    let spec = CreateSpec::new(ContainerName::new("web")?)
        .system_defaults()
        .tree("/srv/images/web");
    let web = Container::create(&lxcpath, spec, timeout)?.done()?;
    web.start(&StartOptions::new(), timeout)?.done()?;
    println!("{} is {}", web.name(), web.state()?);
    Ok(())
}
}
mod readme_md_3 {
use btrfs_ops::{Access, Subvolume};

fn main() -> Result<(), btrfs_ops::Error> {
    let store = Subvolume::open("/srv/store1")?;
    let rootfs = Subvolume::open("/srv/store1/containers/web/rootfs")?;
    rootfs.snapshot(&store, "before-upgrade", Access::ReadOnly)?;
    Ok(())
}
}
mod bounded_read_readme_md_1 {
fn main() -> Result<(), impl std::fmt::Debug> {
use bounded_read::Limit;

let text = bounded_read::read_text("/etc/ha-failover/placement.toml", Limit::CONFIG)?;
println!("{} lines", text.lines().count());
Ok::<(), std::io::Error>(())
}
}
mod btrfs_ops_readme_md_1 {
use std::time::Duration;
use btrfs_ops::{Access, DeleteOptions, Scope, Subvolume};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let store = Subvolume::open("/srv/store1")?;
    let rootfs = Subvolume::create(&store, "rootfs")?;
    rootfs.snapshot(&store, "before-upgrade", Access::ReadOnly)?;

    for subvolume in btrfs_ops::list(&store, Scope::Below)?.subvolumes {
        println!("{} {} {:?}", subvolume.info.id, subvolume.path.display(), subvolume.info.uuid);
    }

    // Durable, its space free, and no error if a repeated run finds nothing.
    let options = DeleteOptions::new().absent_is_success().cleaned(Duration::from_secs(60));
    btrfs_ops::delete(&store, "before-upgrade", &options)?;

    println!("{} bytes not allocated", btrfs_ops::space(&store)?.unallocated);
    Ok(())
}
}
mod btrfs_ops_readme_md_2 {
use btrfs_ops::{ReceiveOptions, SendOptions, Subvolume, SubvolumeTree, incremental, receive};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let snapshot = Subvolume::open("/srv/store1/snapshots/app.7")?;
    let backup = Subvolume::open("/backup")?;
    let infos = |fs: &Subvolume| -> Result<Vec<_>, btrfs_ops::Error> {
        Ok(SubvolumeTree::read(fs)?.all().iter().map(|listed| listed.info.clone()).collect())
    };
    let plan = incremental(&snapshot.info()?, &infos(&snapshot)?, &infos(&backup)?);
    if plan.already.is_some() {
        return Ok(());
    }
    let stream = snapshot.send(&plan.apply(SendOptions::new().compressed()))?;
    let received = receive(&backup, stream, &ReceiveOptions::new())?;
    println!("{} bytes, based on {:?}", received.bytes, plan.parent);
    Ok(())
}
}
mod confined_fs_readme_md_1 {
fn main() -> Result<(), impl std::fmt::Debug> {
use confined_fs::Dir;

let rootfs = Dir::open("/srv/r0/containers/web/rootfs")?;
// An error if the container has made `etc` a link.
rootfs.replace("etc/hostname", b"web\n", 0o644, None)?;
Ok::<(), confined_fs::Error>(())
}
}
mod drbd_conf_readme_md_1 {
use drbd_conf::Config;

fn main() -> Result<(), drbd_conf::Error> {
    let config = Config::load("/etc/drbd.conf")?;
    for warning in config.warnings() {
        eprintln!("{warning}");
    }
    let view = config.require("r0")?.for_node("node1")?;
    for volume in &view.volumes {
        println!("{} is minor {} on {:?}", volume.device.display(), volume.minor, volume.disk);
    }
    let peer = view.peer()?;
    println!("peer {} at {}", peer.name, peer.paths[0].1);
    // Feature "drbd-nl":
    //   for step in view.up(drbd_nl::Dialect::V84)? { println!("{step}"); }
    Ok(())
}
}
mod drbd_conf_readme_md_2 {
fn main() -> Result<(), drbd_conf::Error> {
    let mut file = drbd_conf::Document::open("/etc/drbd.d/r0.res")?;
    file.set(&["resource r0", "disk"], "fencing", "resource-and-stonith")?;
    file.remove(&["resource r0", "startup"], "become-primary-on")?;
    file.modernize()?; // syncer { } and other old forms
    file.save("/etc/drbd.d/r0.res")
}
}
mod drbd_md_readme_md_1 {
use drbd_md::{CreateOptions, Target, activity_log_state, apply_activity_log, create, probe};

fn main() -> Result<(), drbd_md::Error> {
    let disk = Target::internal("/dev/sdb1");
    let found = probe(&disk)?;
    if found.is_empty() {
        // A blank disk. Other data is only overwritten if the caller names it.
        let created = create(&disk, &CreateOptions::default())?;
        println!("{} usable for data", created.usable);
    } else if found.metadata.is_some() && activity_log_state(&disk)?.attach_refused {
        // This node was lost as Primary: without this the driver refuses to attach (165).
        let applied = apply_activity_log(&disk)?;
        println!("{} marked out of sync", applied.marked);
    }
    Ok(())
}
}
mod drbd_nl_readme_md_1 {
use drbd_nl::{Drbd, ResourceName};
use std::time::Duration;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let drbd = Drbd::open()?; // an error if the module is not loaded
    let r0 = ResourceName::new("r0")?;
    drbd.watch()?.wait_for(Duration::from_secs(30), |state| {
        state.resource(&r0).is_some_and(|r| r.is_connected())
    })?;
    // Also an error if the kernel did not answer in time: then read the state first.
    drbd.primary(&r0, Duration::from_secs(10))?.done()?;
    println!("r0 is Primary");
    Ok(())
}
}
mod ha_admin_readme_md_1 {
use ha_admin::{Admin, Progress, ReplaceDisk};

fn main() -> ha_admin::Result<std::process::ExitCode> {
    let hosts = Admin::new("/etc/ha-failover/placement.toml", "node1").connect()?;
    let mut replace = ReplaceDisk::new("r0", "node2");
    replace.disk = Some("/dev/sdc".into());
    let plan = replace.plan(&hosts)?;
    Ok(plan.run(&mut |progress: &Progress<'_>| println!("{progress}")).into())
}
}
mod ha_agent_readme_md_1 {
use std::os::unix::net::UnixStream;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = ha_failover::Cluster::load("/etc/ha-failover/placement.toml")?;
    // A byte written to `_trigger` stops the agent.
    let (stop, _trigger) = UnixStream::pair()?;
    Ok(ha_agent::run(&cluster, stop)?)
}
}
mod ha_arbiter_readme_md_1 {
use std::{sync::Arc, time::Duration};
use ha_arbiter::{Action, Agent, Config, Drbd, Engine, Error, Members};

/// One round of one node. `now` is CLOCK_BOOTTIME, `drbd` is read after the last answer.
fn round(agent: &mut Agent, engine: &mut dyn Engine, now: Duration, drbd: &Drbd) {
    match agent.poll(now, drbd) {
        Action::Ask(ticket, request) => {
            let (answer, error) = request.put_to(engine);
            if let Some(error) = error {
                eprintln!("{error}");
            }
            agent.handle_response(now, ticket, answer);
        }
        Action::Promote => println!("become Primary"),
        Action::Serve => println!("mount the store, start the service"),
        Action::ResumeIo => println!("resume-io"),
        Action::LetGo(why) => println!("stop the service and become Secondary: {why}"),
        Action::Wait(why) => println!("nothing to do{}", why.map_or(String::new(), |why| format!(": {why}"))),
    }
}

fn agent() -> Result<Agent, Error> {
    let members = Members::new(["node1", "node2"])?;
    let seconds = Duration::from_secs;
    let config = Config {
        nodes: members.all(),
        lease: seconds(15),
        margin: seconds(2),
        stop: seconds(3),
        renew: seconds(2),
        patience: seconds(2),
        grace: seconds(1),
        notices_loss: None,
    };
    config.check()?;
    let me = members.node("node1").expect("named above");
    Ok(Agent::new(me, Arc::new(config), Duration::ZERO))
}
}
mod ha_arbiter_readme_md_2 {
fn who_owns() -> Result<(), ha_arbiter::Error> {
    use ha_arbiter::etcd::{Etcd, EtcdOptions};
    use ha_arbiter::{Engine, Members};

    let members = Members::new(["node1", "node2"])?;
    let options = EtcdOptions::new(["http://10.1.0.5:2379"]);
    if let Some(seen) = Etcd::connect(options, "r0", members.clone(), "node1")?.observe()? {
        let current: Vec<_> = seen.record.current.iter().filter_map(|node| members.name(node)).collect();
        println!("owner {:?}, current {current:?}", members.name(seen.record.owner));
    }
    Ok(())
}
}
mod ha_backup_readme_md_1 {
use ha_backup::{Repository, Target};

fn main() -> ha_backup::Result<()> {
    let snapshots = Repository::new("/srv/store1/snapshots");
    let taken = snapshots.snapshot("/srv/store1/containers", &Default::default(), &mut ())?;
    let sent = snapshots.send(&Target::files("/var/backups/store1"), &mut ())?;
    assert!(taken.is_complete() && sent.failures.is_empty());
    Ok(())
}
}
mod ha_container_readme_md_1 {
fn main() -> Result<(), impl std::fmt::Debug> {
use ha_container::Usage;

let web = Usage::read("/srv/r0/containers/web".as_ref())?;
for used in web.paths() {
    println!("{}: {}", used.key, used.path.display());
}
Ok::<(), ha_container::Error>(())
}
}
mod ha_failover_readme_md_1 {
use ha_failover::{Cluster, Event, Request, Takeover, operate};

/// Manual failover: fences the peer, then starts the resource here.
fn main() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
    let takeover = Request::Takeover(Takeover::default());
    let mut print = |event: &Event| println!("{event}");
    let report = operate::run(&cluster, "r0", &takeover, &mut print)?;
    // Turns any outcome but success into an error.
    report.done()?;
    Ok(())
}
}
mod ha_pacemaker_readme_md_1 {
use ha_pacemaker::{ManagedResource, RUNTIME_DIR};

fn main() -> ha_pacemaker::Result<()> {
    if let Some(resource) = ManagedResource::load(RUNTIME_DIR.as_ref(), "r0")? {
        for peer in resource.others.keys() {
            println!("{peer}: {:?}", resource.node_state(peer)?);
        }
    }
    Ok(())
}
}
mod lxc_rs_readme_md_1 {
use lxc_rs::{
    AttachCommand, Container, ContainerName, CreateSpec, LxcPath, SnapshotOptions, StartOptions,
};
use std::time::Duration;

fn main() -> Result<(), lxc_rs::Error> {
    let long = Duration::from_secs(60);
    let store = LxcPath::new("/srv/store1/containers")?; // on Btrfs
    let spec = CreateSpec::new(ContainerName::new("m1")?)
        .system_defaults()
        .tree("/srv/images/debian");
    let m1 = Container::create(&store, spec, long)?.done()?;
    m1.start(&StartOptions::new(), long)?.done()?;
    let command = AttachCommand::new("hostname");
    let output = m1.attach_run(&command, long)?.done()?;
    let said = String::from_utf8_lossy(&output.stdout);
    print!("{} is {}: {said}", m1.name(), m1.state()?);
    m1.shutdown(long)?.done()?; // the monitor has ended too: the file system can be unmounted
    let comment = SnapshotOptions::new().comment("first");
    let snapshot = m1.snapshot(&comment, long)?.done()?;
    println!("{} in {}", snapshot.name, snapshot.dir.display());
    m1.destroy_with_snapshots(long)?.done()
}
}
mod node_ops_readme_md_1 {
use std::path::Path;
use node_ops::mounts::{self, MountOptions};
use node_ops::{ErrorKind, arp, links, modules};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    modules::load("drbd", &[("usermode_helper", "/bin/true")])?.done()?;
    let target = Path::new("/srv/store1");
    mounts::mount_btrfs(Path::new("/dev/drbd0"), target, &MountOptions::new())?;

    links::create_bridge("br0")?.done()?;
    links::add_port("br0", "eth0")?.done()?;
    links::set_up("br0")?.done()?;
    arp::announce("br0", "10.1.0.20".parse()?, "00:16:3e:00:00:14".parse()?, 3)?;

    match mounts::unmount(target) {
        Err(error) if error.kind() == ErrorKind::Busy => println!("{error}"),
        // unmount /srv/store1: Device or resource busy (os error 16); held by process 812 (sleep): working directory
        // /srv/store1/rootfs
        other => other?.done()?,
    }
    Ok(())
}
}
mod uml_lab_readme_md_1 {
use std::time::Duration;
use uml_lab::{Command, Lab};

fn main() -> Result<(), uml_lab::Error> {
    let lab = Lab::builder()
        .packages(["drbd-utils"]) // unpacked and overlaid on the host's root, not installed
        .node("node1", |n| n.disk("256M").keep("/var/lib/journal"))
        .node("node2", |n| n.disk("256M"))
        .wire("repl", |w| w.port("node1", "10.0.254.1/30").port("node2", "10.0.254.2/30"))
        .start()?; // both boot at once; ready to run programs
    let node = lab.node("node1");
    node.load_module("drbd", ["usermode_helper=/bin/true"])?;
    let output = node.run(Command::new("drbdadm").arg("--version").deadline(Duration::from_secs(10)))?;
    print!("{}", output.stdout_text());
    lab.wire("repl").cut("node1", "node2"); // one direction
    lab.node("node2").kill()?; // node loss
    lab.node("node2").boot()?; // on the same disk
    Ok(())
} // everything is removed: processes, files, sockets, mounts
}
mod uml_lab_readme_md_2 {
use uml_lab::Lab;

#[test]
fn cluster() {
    let Some(lab) = Lab::builder().node("node1", |n| n).start_for_test() else { return };
    lab.node("node1").run_test("inner").unwrap();
}

#[test]
#[ignore = "runs inside a node"]
fn inner() {
    assert_eq!(std::env::var("UML_LAB_NODE").unwrap(), "node1");
}
}
