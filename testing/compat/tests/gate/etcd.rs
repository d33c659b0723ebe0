//! Reads and writes keys through the JSON gateway of the etcd on node3.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cluster::Cluster;

const URL: &str = "http://10.0.254.3:2379";
/// The key that takes up unused revisions.
const FILLER: &str = "x";

#[derive(Serialize, Deserialize)]
pub(crate) struct Key {
    pub(crate) name: String,
    pub(crate) value: String,
    pub(crate) leased: bool,
    /// The revision of its last change.
    pub(crate) revision: u64,
}

impl Key {
    fn parse_all(dump: &Value) -> Vec<Key> {
        let text = |value: &Value| {
            let bytes = BASE64_STANDARD.decode(value.as_str().unwrap_or_default());
            String::from_utf8(bytes.unwrap()).unwrap()
        };
        let entries = dump["kvs"].as_array().unwrap().iter();
        entries
            .map(|entry| Key {
                name: text(&entry["key"]),
                value: text(&entry["value"]),
                leased: entry["lease"].is_string(),
                revision: number(&entry["mod_revision"]),
            })
            .collect()
    }

    /// The value; null if it is not JSON.
    pub(crate) fn json(&self) -> Value {
        self.value.parse().unwrap_or_default()
    }
}

fn number(value: &Value) -> u64 {
    value.as_str().unwrap().parse().unwrap()
}

fn post(call: &str, request: &Value) -> String {
    format!("wget -qO- --post-data '{request}' {URL}/v3/{call}")
}

/// The gateway's listing of all keys at a revision; 0 is the newest.
pub(crate) fn dump(cluster: &Cluster, revision: u64) -> Value {
    let all = json!({"key": "AA==", "range_end": "AA==", "revision": revision});
    let script = format!("/bin/busybox {}", post("kv/range", &all));
    cluster.sh("node3", &script).parse().unwrap()
}

/// The agents' keys at a revision.
pub(crate) fn keys(cluster: &Cluster, revision: u64) -> Vec<Key> {
    let mut keys = Key::parse_all(&dump(cluster, revision));
    keys.retain(|key| key.name != FILLER);
    keys
}

/// Writes each key in a revision of its own, without a lease.
pub(crate) fn put<'a>(cluster: &Cluster, keys: impl IntoIterator<Item = &'a Key>) {
    let mut script = "set -e".to_owned();
    for key in keys {
        let [key, value] = [&key.name, &key.value].map(|text| BASE64_STANDARD.encode(text));
        script += "\n/bin/busybox ";
        script += &post("kv/put", &json!({"key": key, "value": value}));
    }
    cluster.sh("node3", &script);
}

/// Fills a new etcd with a dump. Each key gets its original revision, which the agents check.
///
/// Of the keys with a lease only the nodes' notes are restored, as a peer that still runs the release would keep them.
pub(crate) fn restore(cluster: &Cluster, dump: &Value) {
    let mut keys = Key::parse_all(dump);
    keys.retain(|key| !key.leased || key.name.contains("/notes/node-"));
    let filler = Key {
        name: FILLER.into(),
        value: String::new(),
        leased: false,
        revision: 0,
    };
    let at = |revision| keys.iter().find(|key| key.revision == revision);
    let revisions = 2..=number(&dump["header"]["revision"]);
    cluster.eventually("node3", &format!("/bin/busybox wget -qO- {URL}/health"));
    put(cluster, revisions.map(|n| at(n).unwrap_or(&filler)));
}
