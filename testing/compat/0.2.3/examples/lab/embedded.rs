//! Runs `embedded_failover` on two user-mode kernels that have blank disks, ssh and liblxc, but no DRBD tools.

use std::io::{BufRead, BufReader};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use uml_lab::{Command, Lab, Node, Ssh};

use crate::Result;

const PROGRAM: &str = "/usr/local/sbin/embedded_failover";
const TIMEOUT: Duration = Duration::from_secs(300);

// A BusyBox init stands in for the database.
const CREATE_IMAGE: &str = "
mkdir -p /srv/images/db/rootfs && cd /srv/images/db/rootfs
mkdir bin sbin etc dev proc sys
cp /bin/busybox bin && ln -s ../bin/busybox sbin/init && touch etc/inittab records
cat >../config <<END
lxc.include = /usr/share/lxc/config/common.conf
lxc.net.0.type = empty
lxc.signal.halt = SIGUSR1
END";

/// Appends numbers to a file, and acknowledges each on standard output once it is on the disk.
const WRITER: &str = "n=$(busybox wc -l </records)
while n=$((n + 1)); echo $n >>/records && busybox sync /records; do echo $n; done";

fn shell(script: &str) -> Command {
    let command = Command::new("/bin/sh").args(["-ec", script]);
    command
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
        .deadline(TIMEOUT)
}

fn in_container(script: &str) -> Command {
    let attach = "exec lxc-attach -P /srv/store1/containers -n db -- /bin/busybox sh -c \"$0\"";
    shell(attach).arg(script)
}

fn run(node: &Node, arguments: &str) -> Result {
    println!("\n{}# embedded_failover {arguments}", node.name());
    let output = node.run_ok(shell(&format!("{PROGRAM} {arguments}")))?;
    print!("{}", output.stdout_text());
    Ok(())
}

/// Starts the writer, and waits for its first acknowledgements. The thread returns all of them when the writer has
/// ended.
fn start_writer(node: &Node) -> Result<JoinHandle<Vec<String>>> {
    let writer = node.spawn(in_container(WRITER))?;
    let mut lines = BufReader::new(writer.stdout())
        .lines()
        .map_while(std::io::Result::ok);
    let first: Vec<String> = lines.by_ref().take(10).collect();
    if first.len() < 10 {
        return Err(format!("the writer has ended: {:?}", writer.wait(TIMEOUT)?).into());
    }
    Ok(thread::spawn(move || {
        first.into_iter().chain(lines).collect()
    }))
}

/// Fails unless the container on `node` has every record that the writer has acknowledged.
fn check_records(node: &Node, writer: JoinHandle<Vec<String>>) -> Result {
    let acknowledged = writer.join().map_err(|_| "the reader has panicked")?;
    let stored = node.run_ok(in_container("busybox cat /records"))?;
    let stored = stored.stdout_text();
    let is_lost = |record: &&String| !stored.lines().any(|line| line == *record);
    let lost = acknowledged.iter().filter(is_lost).count();
    println!(
        "db runs on {}: {lost} of {} acknowledged writes are lost",
        node.name(),
        acknowledged.len()
    );
    if lost > 0 {
        return Err("acknowledged writes are lost".into());
    }
    Ok(())
}

pub(crate) fn demonstrate(nodes: &[(&str, &str); 2]) -> Result {
    eprintln!("booting two lab nodes; the first run downloads their kernel and packages");
    let [(first, first_address), (second, second_address)] = *nodes;
    let lab = Lab::builder()
        .name("example")
        .packages([
            "btrfs-progs",
            "busybox-static",
            "lxc",
            "openssh-client",
            "openssh-server",
        ])
        .node(first, |node| node.disk("256M"))
        .node(second, |node| node.disk("256M"))
        .wire("repl", |wire| {
            wire.port(first, format!("{first_address}/30"))
                .port(second, format!("{second_address}/30"))
        })
        .start()?;
    let (node1, node2) = (lab.node(first), lab.node(second));
    let ssh = Ssh::new(&node1, nodes)?;
    let this_program = std::env::current_exe()?;
    for node in [&node1, &node2] {
        ssh.serve(node, str::to_owned)?;
        node.run_ok(shell(&format!("install -D \"$0\" {PROGRAM}")).arg(&this_program))?;
        run(node, "prepare")?;
    }
    node1.run_ok(shell(CREATE_IMAGE))?;
    run(&node1, "initialize /srv/images/db")?;

    let writer = start_writer(&node1)?;
    run(&node1, "switch")?;
    check_records(&node2, writer)?;

    let writer = start_writer(&node2)?;
    println!("\n{second} hangs");
    node2.hang()?;
    run(&node1, "takeover")?;
    check_records(&node1, writer)
}
