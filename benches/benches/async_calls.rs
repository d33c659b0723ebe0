//! What does an async call cost, compared with its blocking form, for 1 and for 100 at once?
//!
//! Unit: milliseconds until all calls have returned, median of all samples, in one node and one run. The caller makes one
//! call itself. Each further one is a task of a runtime with one thread, or has a thread of its own.
//!
//! Aim: at most 1.2 times as long.
//!
//! `cargo bench -p benches --bench async_calls`

use std::error::Error;
use std::process::Command;
use std::time::Duration;

use benches::versus::{Result, Versus, run};
use btrfs_ops::{Access, SendOptions, Subvolume};
use drbd_nl::{AsyncDrbd, Base, Drbd, NodeId, Operation, ResourceOptions};
use lxc_rs::{AsyncContainer, AttachCommand, Container, CreateSpec, LxcPath, StartOptions};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use uml_lab::Lab;

const LONG: Duration = Duration::from_secs(300);
const STORE: &str = "/srv/bench";
const SET_UP: &str = "mkdir -p /srv/bench; mkfs.btrfs -q /dev/ubda; mount /dev/ubda /srv/bench; cd /srv/bench
btrfs subvolume create image; cd image; mkdir sbin dev proc sys etc; cp /bin/busybox .; ln -s ../busybox sbin/init; touch etc/inittab";

fn main() -> Result<()> {
    if std::env::var_os("UML_LAB_NODE").is_some() {
        return in_node();
    }
    let lab = Lab::builder()
        .name("bench")
        .packages(["btrfs-progs", "busybox-static", "lxc"])
        .node("node1", |node| node.disk("512M").memory("2G"))
        .start()?;
    let node = lab.node("node1");
    node.load_module("drbd", ["usermode_helper=/bin/true"])?;
    // 100 blocking commands need more than the usual 1024 descriptors.
    let command = uml_lab::Command::new("prlimit")
        .arg("--nofile=4096")
        .arg(std::env::current_exe()?)
        .args(std::env::args().skip(1));
    print!("{}", node.run_ok(command.deadline(6 * LONG))?.stdout_text());
    Ok(())
}

/// Prints the ratios of one call.
fn compare<F, T: Send + 'static, E: Error + Send + 'static>(
    runtime: &Runtime,
    (name, samples): (&str, [usize; 2]),
    future: impl Fn() -> F,
    blocking: impl Fn() -> std::result::Result<T, E> + Sync,
) -> Result<()>
where
    F: Future<Output = std::result::Result<T, E>> + Send + 'static,
{
    for (count, samples) in [1, 100].into_iter().zip(samples) {
        let mut versus = Versus::new(format!("{name} x{count}"), 1.2);
        let tasks = async || {
            let others = JoinSet::from_iter((1..count).map(|_| future()));
            let mut results = vec![future().await];
            results.extend(others.join_all().await);
            results
        };
        let threads = || {
            std::thread::scope(|scope| {
                let others = Vec::from_iter((1..count).map(|_| scope.spawn(&blocking)));
                let mut results = vec![blocking()];
                results.extend(
                    others
                        .into_iter()
                        .map(|it| it.join().expect("no call panics")),
                );
                results
            })
        };
        for _ in 0..if benches::once() { 1 } else { samples } {
            let mut results = runtime.block_on(versus.ours_async(tasks()));
            results.extend(versus.theirs(threads));
            if let Some(error) = results.into_iter().find_map(|it| it.err()) {
                return Err(format!("{name}: {error}").into());
            }
        }
        println!("{versus}");
    }
    Ok(())
}

fn in_node() -> Result<()> {
    run(Command::new("sh").args(["-ec", SET_UP]))?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;

    let (drbd, options) = (Drbd::open()?, ResourceOptions::new());
    let node_id = (drbd.family().dialect == drbd_nl::Dialect::V9).then_some(NodeId(0));
    drbd.ensure(
        &Operation::NewResource {
            resource: "r0".parse()?,
            node_id,
            options: options.clone(),
        },
        LONG,
    )?;
    let handle = &*Box::leak(Box::new(AsyncDrbd::from(drbd.clone())));
    let future = move || async move { handle.snapshot(LONG).await };
    compare(&runtime, ("snapshot", [501, 31]), future, || {
        drbd.snapshot(LONG)
    })?;
    let change = &*Box::leak(Box::new(Operation::ChangeResourceOptions {
        resource: "r0".parse()?,
        base: Base::Current,
        options,
    }));
    let future = move || async move { handle.ensure(change, LONG).await };
    compare(&runtime, ("change", [501, 31]), future, || {
        drbd.ensure(change, LONG)
    })?;

    let (lxcpath, image) = (LxcPath::new(STORE)?, format!("{STORE}/image"));
    let spec = CreateSpec::new("web".parse()?).config("lxc.net.0.type", "empty");
    let web = Container::create(&lxcpath, spec.subvolume(&image), LONG)?.done()?;
    web.ensure_running(&StartOptions::new(), LONG)?;
    let handle = &*Box::leak(Box::new(AsyncContainer::new(&lxcpath, web.name().clone())));
    let command = &*Box::leak(Box::new(AttachCommand::new("/busybox").arg("true")));
    let future = move || async move { handle.attach_run(command, LONG).await?.done() };
    compare(&runtime, ("attach_run", [31, 3]), future, || {
        web.attach_run(command, LONG)?.done()
    })?;
    let future = move || async move { handle.unfreeze(LONG).await?.done() };
    compare(&runtime, ("unfreeze", [31, 3]), future, || {
        web.unfreeze(LONG)?.done()
    })?;

    let snapshot =
        Subvolume::open(image)?.snapshot_path(format!("{STORE}/sent"), Access::ReadOnly)?;
    let (snapshot, options) = &*Box::leak(Box::new((snapshot, SendOptions::new())));
    let future = move || async move {
        snapshot
            .send_async(tokio::io::sink(), options)
            .await
            .map(drop)
    };
    let blocking = || {
        snapshot
            .send(options)
            .and_then(|it| it.copy_to(&mut std::io::sink()))
            .map(drop)
    };
    compare(&runtime, ("send 2 MB", [31, 5]), future, blocking)
}
