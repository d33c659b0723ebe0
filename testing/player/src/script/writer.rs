//! The client of a scenario file: it writes to the container `app`, and judges what the store has kept.

use std::collections::BTreeMap;
use std::time::Duration;

use story::client::{Client, History, PROGRAM, Verdict};
use testkit::{BOTH, Cluster, DEADLINE};

use super::Outcome;

const WRITERS: u32 = 2;
/// The pause after each record leaves the nodes' CPU to the product.
const PAUSE: Duration = Duration::from_millis(200);
const SERVER: &str = "::respawn:/workload serve /records 0.0.0.0:7000";

pub(super) struct Writer {
    client: Client,
    /// The position in the client's history from which the next downtime is measured.
    mark: usize,
}

/// Adds the server to the image of the container `app`, which must not have been created yet.
pub(crate) fn install_server(cluster: &Cluster) {
    let node = cluster.node("node1");
    node.write_file("/run/rootfs/workload", PROGRAM, 0o755)
        .unwrap();
    cluster.sh(
        "node1",
        &format!("echo '{SERVER}' >>/run/rootfs/etc/inittab"),
    );
}

impl Writer {
    /// Starts the client on node3, and waits for its first acknowledgement.
    pub(super) fn start(cluster: &Cluster) -> Self {
        let node = cluster.node("node3");
        node.write_file("/run/workload", PROGRAM, 0o755).unwrap();
        let client = Client::start(
            &node,
            "/run/workload",
            "10.1.0.20:7000",
            WRITERS,
            PAUSE,
            false,
        );
        let client = client.unwrap();
        client.more(1, DEADLINE).unwrap();
        let mark = client.mark();
        Writer { client, mark }
    }

    /// Waits for new acknowledgements from `node`, and shows the longest downtime since the last call.
    pub(super) fn await_writes(
        &mut self,
        node: &str,
        show: &mut dyn FnMut(&str),
    ) -> Result<(), String> {
        // Each writer may have an answer under way that was sent before this step.
        self.client
            .more(WRITERS as usize, DEADLINE)
            .map_err(|e| e.to_string())?;
        let from = self.client.mark();
        let is_answered = |history: &History| history.answered_by(node, from);
        let what = format!("an answer from {node}");
        self.client
            .wait_until(&what, DEADLINE, is_answered)
            .map_err(|e| e.to_string())?;
        let downtime = self.client.look(|history| history.longest_gap(self.mark));
        show(&format!("[longest downtime: {} ms]", downtime.unwrap_or(0)));
        self.mark = self.client.mark();
        Ok(())
    }

    /// Stops the client, and compares its acknowledgements with the records on the active node.
    pub(super) fn judge(
        self,
        cluster: &Cluster,
        store: &str,
        expected: Outcome,
        show: &mut dyn FnMut(&str),
    ) -> Result<(), String> {
        let history = self.client.stop(DEADLINE).map_err(|e| e.to_string())?;
        let serving = BOTH.into_iter().filter(|node| cluster.runs_container(node));
        let [active] = Vec::from_iter(serving)[..] else {
            return Err("the container must run on exactly one node".into());
        };
        let mut files = BTreeMap::new();
        for writer in 0..WRITERS {
            let path = format!("{store}/containers/app/rootfs/records/w{writer}.log");
            // A file that is missing counts as lost records.
            files.insert(
                writer,
                cluster.node(active).read_file(path).unwrap_or_default(),
            );
        }
        let verdict = Verdict::judge(&history, &files);
        show(&verdict.to_string());
        match expected {
            Outcome::Kept if !verdict.kept() => Err("the guarantee is broken".into()),
            Outcome::Lost if verdict.lost == 0 => Err("no acknowledged record is lost".into()),
            Outcome::Kept | Outcome::Lost => Ok(()),
        }
    }
}
