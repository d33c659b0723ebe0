//! Runs the example `exporter` on a lab node, and scrapes it as a standby and as the active node.

#[path = "mod.rs"]
mod nodes;

const ACTIVATE: &str = "drbdadm primary r0; mount /dev/drbd0 /srv/store1; lxc-start -P /srv/store1/containers -n mysql";
const SCRAPE: &str = "for _ in $(seq 60); do busybox wget -qO- http://127.0.0.1:9942/metrics && exit; sleep 1; done; false";

pub(crate) fn scrape_exporter() -> crate::Result {
    let lab = nodes::boot()?;
    let command = nodes::this_program()?.args(["127.0.0.1:9942", "/srv/store1/containers"]);
    let _exporter = lab.node("node1").spawn(command)?;
    for line in ["true", ACTIVATE] {
        nodes::shell(&lab, "node1", line)?;
        println!(
            "\nnode1# {line}\n{}",
            nodes::shell(&lab, "node1", SCRAPE)?.stdout_text()
        );
    }
    Ok(())
}
