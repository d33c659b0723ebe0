//! What a machine says about itself before it belongs to a cluster.

use std::net::IpAddr;

pub(super) const SCRIPT: &str = include_str!("facts.sh");

/// The output of [`SCRIPT`].
#[derive(Debug, Default)]
pub(super) struct MachineFacts {
    pub(super) name: String,
    pub(super) is_root: bool,
    pub(super) programs: Vec<String>,
    pub(super) is_in_cluster: bool,
    /// Each interface with an address and its prefix length.
    pub(super) addresses: Vec<(String, String)>,
    /// The own address from which it reaches the witness.
    pub(super) towards_witness: Option<IpAddr>,
    /// The interface of the default route.
    pub(super) uplink: Option<String>,
    /// Such as `bond`; `None` for a network card.
    pub(super) uplink_kind: Option<String>,
    /// The file with which systemd-networkd configures it.
    pub(super) network_file: Vec<String>,
    pub(super) network_has_drop_ins: bool,
    /// If ifupdown configures it: each line of its files, as `FILE:NUMBER:TEXT`.
    pub(super) interfaces: Vec<String>,
    /// The network cards that belong to no bridge or bond.
    pub(super) cards: Vec<String>,
    pub(super) bridges: Vec<String>,
    pub(super) has_ifupdown: bool,
    pub(super) has_bridge_utils: bool,
    pub(super) has_networkd: bool,
    /// The beginnings of root's first usable ranges of user and group IDs.
    pub(super) first_ids: [Option<String>; 2],
    /// The chains of nftables that filter what arrives, each as `FAMILY TABLE CHAIN`.
    pub(super) input_chains: Vec<String>,
    /// That of `failover`.
    pub(super) release: Option<String>,
    pub(super) lacks_disk: bool,
    pub(super) other_disks: Vec<String>,
    /// The signatures and mount points of the disk.
    pub(super) disk_contents: Vec<String>,
}

/// The values of a key in lines of `key=value`.
pub(super) fn values<'t>(text: &'t str, key: &'t str) -> impl Iterator<Item = &'t str> {
    text.lines()
        .filter_map(move |line| line.strip_prefix(key)?.strip_prefix('='))
}

impl MachineFacts {
    pub(super) fn parse(text: &str) -> Self {
        let all = |key| Vec::from_iter(values(text, key).map(str::to_owned));
        let pairs = |key| values(text, key).filter_map(|value| value.split_once(' '));
        let has = |key| !all(key).is_empty();
        MachineFacts {
            name: all("name").pop().unwrap_or_default(),
            is_root: all("user") == ["0"],
            programs: all("program"),
            is_in_cluster: has("in_cluster"),
            addresses: pairs("address")
                .map(|(link, cidr)| (link.to_owned(), cidr.to_owned()))
                .collect(),
            towards_witness: all("source").pop().and_then(|it| it.parse().ok()),
            uplink: all("uplink").pop(),
            uplink_kind: all("uplink_kind").pop(),
            network_file: all("network_line"),
            network_has_drop_ins: has("network_drop_ins"),
            interfaces: all("interfaces_line"),
            cards: all("card"),
            bridges: all("bridge"),
            has_ifupdown: has("ifupdown"),
            has_bridge_utils: has("bridge_utils"),
            has_networkd: has("networkd"),
            first_ids: ["first_uid", "first_gid"].map(|key| all(key).pop()),
            input_chains: all("input_chain"),
            release: all("release").pop(),
            lacks_disk: has("disk"),
            other_disks: all("other_disk"),
            disk_contents: all("disk_content"),
        }
    }

    /// The interface that has this address.
    pub(super) fn link_of(&self, address: IpAddr) -> Option<&str> {
        let has_it = |(_, cidr): &&(String, String)| {
            cidr.split('/').next().and_then(|it| it.parse().ok()) == Some(address)
        };
        self.addresses
            .iter()
            .find(has_it)
            .map(|(link, _)| link.as_str())
    }

    /// The IPv4 addresses of an interface.
    pub(super) fn addresses_on<'a>(&'a self, link: &'a str) -> impl Iterator<Item = &'a str> {
        let own = self
            .addresses
            .iter()
            .filter(move |(on, cidr)| on == link && !cidr.contains(':'));
        own.map(|(_, cidr)| cidr.as_str())
    }
}
