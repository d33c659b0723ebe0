//! The options of each section, and the values they accept.
//!
//! Limits are those of drbd-headers up to 9.3, the wider one where 8.4 and 9 differ. Each option names the `drbdadm`
//! versions that read it; [`NARROWER`] has the values that only some of them accept. The driver makes the final check.

use std::fmt;

/// The version of `drbdadm` that will read a configuration. It refuses the whole file if it does not know a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Drbdadm {
    /// The one for DRBD 8.4 (`drbdadm-84`), the same in every drbd-utils 9.
    V84,
    /// That of DRBD 9.
    V9 {
        /// The N in the drbd-utils release 9.N.
        utils: u16,
    },
}

impl fmt::Display for Drbdadm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Drbdadm::V84 => f.write_str("drbdadm of DRBD 8.4"),
            Drbdadm::V9 { utils } => write!(f, "drbdadm of DRBD 9 (drbd-utils 9.{utils})"),
        }
    }
}

/// Which `drbdadm` reads something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Readers {
    /// That of 8.4 does.
    pub(crate) v84: bool,
    /// `drbdadm` for DRBD 9, from drbd-utils 9.N on.
    pub(crate) v9: Option<u16>,
}

impl Readers {
    /// All of them.
    pub(crate) const ALL: Readers = Readers {
        v84: true,
        v9: Some(0),
    };
    /// None, as it is written.
    pub(crate) const NONE: Readers = Readers {
        v84: false,
        v9: None,
    };
    /// Only that of 8.4.
    pub(crate) const V84: Readers = Readers {
        v84: true,
        v9: None,
    };
    /// Only that of 9.
    pub(crate) const V9: Readers = Readers::since(0);

    const fn since(utils: u16) -> Readers {
        Readers {
            v84: false,
            v9: Some(utils),
        }
    }

    /// Whether `reader` is one of them.
    pub(crate) fn has(self, reader: Drbdadm) -> bool {
        match reader {
            Drbdadm::V84 => self.v84,
            Drbdadm::V9 { utils } => self.v9.is_some_and(|least| least <= utils),
        }
    }
}

impl fmt::Display for Readers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.v84, self.v9) {
            (true, None) => f.write_str("only DRBD 8.4 has it"),
            (false, Some(0)) => f.write_str("only DRBD 9 has it"),
            (_, Some(n)) => write!(f, "it needs drbd-utils 9.{n}"),
            (false, None) => f.write_str("no release takes it as it is written"),
        }
    }
}

/// The section an option belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Section {
    /// `options { }`: the resource.
    Options,
    /// `disk { }`: the local disk; in 9 also the peer devices.
    Disk,
    /// `net { }`: connections.
    Net,
    /// `startup { }`: waiting at boot; not sent to the driver.
    Startup,
    /// `handlers { }`: commands that the driver runs.
    Handlers,
    /// `proxy { }`: DRBD Proxy.
    Proxy,
}

impl Section {
    /// Returns the keyword of the section.
    pub fn keyword(self) -> &'static str {
        match self {
            Section::Options => "options",
            Section::Disk => "disk",
            Section::Net => "net",
            Section::Startup => "startup",
            Section::Handlers => "handlers",
            Section::Proxy => "proxy",
        }
    }
}

/// The unit of a number without suffix; `k`, `M`, `G` (and `s` for sectors) convert to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Unit {
    /// A count, or a time in the unit of the option.
    One,
    /// Bytes.
    Bytes,
    /// 512-byte sectors.
    Sectors,
    /// KiB, or KiB per second.
    Kib,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    /// `yes` or `no`; without a value it means `yes`.
    Flag,
    Number {
        min: u64,
        max: u64,
        unit: Unit,
    },
    /// One of these words.
    Words(&'static [&'static str]),
    /// A number from 1 to 32, or one of these words.
    NumberOrWord(&'static [&'static str]),
    /// Any string up to this length.
    Text(usize),
    /// `resync-after`: a minor, or a resource with an optional volume.
    Device,
    /// Accepted and ignored by drbdadm.
    Ignored,
}

#[derive(Debug)]
pub(crate) struct Spec {
    pub(crate) section: Section,
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    /// Also accepted in the old `syncer` section.
    pub(crate) syncer: bool,
    pub(crate) readers: Readers,
}

impl Spec {
    /// 9 does not have it.
    const fn in_84(mut self) -> Spec {
        self.readers = Readers::V84;
        self
    }

    /// 8.4 does not have it.
    const fn in_9(self) -> Spec {
        self.since(0)
    }

    /// Missing in 8.4 and in drbd-utils before 9.N.
    const fn since(mut self, utils: u16) -> Spec {
        self.readers = Readers::since(utils);
        self
    }
}

const fn spec(section: Section, name: &'static str, kind: Kind) -> Spec {
    Spec {
        section,
        name,
        kind,
        syncer: false,
        readers: Readers::ALL,
    }
}

/// With `syncer: true`.
const fn old(section: Section, name: &'static str, kind: Kind) -> Spec {
    Spec {
        section,
        name,
        kind,
        syncer: true,
        readers: Readers::ALL,
    }
}

const fn number(min: u64, max: u64, unit: Unit) -> Kind {
    Kind::Number { min, max, unit }
}

const FENCING: Kind = Kind::Words(&["dont-care", "resource-only", "resource-and-stonith"]);
const IO_OR_SUSPEND: Kind = Kind::Words(&["io-error", "suspend-io"]);

use Kind::{Device, Flag, Ignored, NumberOrWord, Text, Words};
use Section::{Disk, Handlers, Net, Options, Proxy, Startup};
use Unit::{Bytes, Kib, One, Sectors};

/// Sorted by section and name.
pub(crate) static SPECS: &[Spec] = &[
    spec(Options, "auto-promote", Flag).in_9(),
    spec(Options, "auto-promote-timeout", number(0, 600, One)).in_9(),
    old(Options, "cpu-mask", Text(255)),
    spec(Options, "drbd8-api-compatibility", Flag).since(33),
    spec(Options, "max-io-depth", number(4, u32::MAX as u64, One)).in_9(),
    old(Options, "on-no-data-accessible", IO_OR_SUSPEND),
    spec(Options, "on-no-quorum", IO_OR_SUSPEND).in_9(),
    spec(
        Options,
        "on-suspended-primary-outdated",
        Words(&["disconnect", "force-secondary"]),
    )
    .in_9(),
    spec(Options, "peer-ack-delay", number(1, 10000, One)).in_9(),
    spec(Options, "peer-ack-window", number(2048, 204_800, Sectors)).in_9(),
    spec(Options, "quorum", NumberOrWord(&["off", "majority", "all"])).in_9(),
    spec(
        Options,
        "quorum-minimum-redundancy",
        NumberOrWord(&["off", "majority", "all"]),
    )
    .in_9(),
    spec(Options, "twopc-retry-timeout", number(1, 50, One)).in_9(),
    spec(Options, "twopc-timeout", number(50, 600, One)).in_9(),
    // al-extents is not checked by drbdadm: the driver clamps it.
    old(Disk, "al-extents", number(0, u32::MAX as u64, One)),
    spec(Disk, "al-updates", Flag),
    spec(Disk, "bitmap", Flag).in_9(),
    spec(Disk, "block-size", number(512, 4096, One)).since(24),
    old(Disk, "c-delay-target", number(1, 100, One)),
    old(Disk, "c-fill-target", number(0, 1_048_576, Sectors)),
    old(Disk, "c-max-rate", number(0, 4_194_304, Kib)),
    old(Disk, "c-min-rate", number(0, 4_194_304, Kib)),
    old(Disk, "c-plan-ahead", number(0, 300, One)),
    spec(Disk, "delay-probe-interval", Ignored).in_84(),
    spec(Disk, "delay-probe-volume", Ignored).in_84(),
    spec(Disk, "disable-write-same", Flag),
    spec(Disk, "discard-granularity", number(0, 134_217_728, Bytes)).since(34),
    spec(Disk, "discard-zeroes-if-aligned", Flag),
    spec(Disk, "disk-barrier", Flag),
    spec(Disk, "disk-drain", Flag),
    spec(Disk, "disk-flushes", Flag),
    spec(Disk, "disk-timeout", number(0, 6000, One)),
    spec(Disk, "fencing", FENCING).in_84(),
    spec(Disk, "hold-off-threshold", Ignored).in_84(),
    spec(Disk, "max-bio-bvecs", number(0, 128, One)).in_84(),
    spec(Disk, "max-bio-size", number(512, 1_048_576, Bytes)).since(24),
    spec(Disk, "md-flushes", Flag),
    spec(
        Disk,
        "on-io-error",
        Words(&["pass_on", "call-local-io-error", "detach"]),
    ),
    spec(Disk, "peer-tiebreaker", Flag).since(34),
    spec(
        Disk,
        "read-balancing",
        Words(&[
            "prefer-local",
            "prefer-remote",
            "round-robin",
            "least-pending",
            "when-congested-remote",
            "32K-striping",
            "64K-striping",
            "128K-striping",
            "256K-striping",
            "512K-striping",
            "1M-striping",
        ]),
    ),
    old(Disk, "resync-after", Device),
    old(Disk, "resync-rate", number(1, 8_388_608, Kib)),
    spec(Disk, "resync-without-replication", Flag).since(32),
    spec(Disk, "rs-discard-granularity", number(0, 1_048_576, Bytes)),
    spec(Disk, "size", number(0, 2_199_023_255_552, Sectors)),
    spec(Disk, "throttle-threshold", Ignored).in_84(),
    spec(Disk, "use-bmbv", Ignored).in_84(),
    spec(
        Net,
        "after-sb-0pri",
        Words(&[
            "disconnect",
            "discard-younger-primary",
            "discard-older-primary",
            "discard-zero-changes",
            "discard-least-changes",
            "discard-local",
            "discard-remote",
        ]),
    ),
    spec(
        Net,
        "after-sb-1pri",
        Words(&[
            "disconnect",
            "consensus",
            "discard-secondary",
            "call-pri-lost-after-sb",
            "violently-as0p",
        ]),
    ),
    spec(
        Net,
        "after-sb-2pri",
        Words(&["disconnect", "call-pri-lost-after-sb", "violently-as0p"]),
    ),
    spec(Net, "allow-remote-read", Flag).in_9(),
    spec(Net, "allow-two-primaries", Flag),
    spec(Net, "always-asbp", Flag),
    spec(Net, "congestion-extents", number(67, 65534, One)),
    spec(Net, "congestion-fill", number(0, 20_971_520, Sectors)),
    spec(Net, "connect-int", number(1, 120, One)),
    spec(Net, "cram-hmac-alg", Text(63)),
    spec(Net, "csums-after-crash-only", Flag),
    old(Net, "csums-alg", Text(63)),
    spec(Net, "data-integrity-alg", Text(63)),
    spec(Net, "fencing", FENCING).in_9(),
    spec(Net, "ko-count", number(0, 200, One)),
    spec(Net, "load-balance-paths", Flag).since(26),
    spec(Net, "max-buffers", number(32, 131_072, One)),
    spec(Net, "max-epoch-size", number(1, 20000, One)),
    spec(
        Net,
        "on-congestion",
        Words(&["block", "pull-ahead", "disconnect"]),
    ),
    spec(Net, "ping-int", number(1, 120, One)),
    spec(Net, "ping-timeout", number(1, 300, One)),
    spec(Net, "protocol", Words(&["A", "B", "C"])),
    spec(Net, "rcvbuf-size", number(0, 134_217_728, Bytes)),
    spec(Net, "rdma-ctrl-rcvbuf-size", number(0, 10_485_760, Bytes)).since(26),
    spec(Net, "rdma-ctrl-sndbuf-size", number(0, 10_485_760, Bytes)).since(26),
    spec(
        Net,
        "rr-conflict",
        Words(&[
            "disconnect",
            "call-pri-lost",
            "violently",
            "retry-connect",
            "auto-discard",
        ]),
    ),
    spec(Net, "shared-secret", Text(63)),
    spec(Net, "sndbuf-size", number(0, 134_217_728, Bytes)),
    spec(Net, "socket-check-timeout", number(0, 300, One)),
    spec(Net, "tcp-cork", Flag),
    spec(Net, "timeout", number(1, 600, One)),
    spec(Net, "tls", Flag).since(26),
    spec(Net, "tls-certificate", number(0, i32::MAX as u64, One)).since(26),
    spec(Net, "tls-keyring", number(0, i32::MAX as u64, One)).since(26),
    spec(Net, "tls-privkey", number(0, i32::MAX as u64, One)).since(26),
    spec(Net, "transport", Text(63)).in_9(),
    spec(Net, "unplug-watermark", number(1, 131_072, One)).in_84(),
    old(Net, "use-rle", Flag),
    old(Net, "verify-alg", Text(63)),
    spec(Startup, "degr-wfc-timeout", number(0, 300_000, One)),
    spec(Startup, "outdated-wfc-timeout", number(0, 300_000, One)),
    spec(Startup, "wait-after-sb", Flag),
    spec(Startup, "wfc-timeout", number(0, 300_000, One)),
    spec(Handlers, "after-resync-target", Text(255)),
    spec(Handlers, "before-resync-source", Text(255)),
    spec(Handlers, "before-resync-target", Text(255)),
    spec(Handlers, "disconnected", Text(255)).in_9(),
    spec(Handlers, "fence-peer", Text(255)),
    spec(Handlers, "initial-split-brain", Text(255)),
    spec(Handlers, "local-io-error", Text(255)),
    spec(Handlers, "out-of-sync", Text(255)),
    spec(Handlers, "pri-lost", Text(255)),
    spec(Handlers, "pri-lost-after-sb", Text(255)),
    spec(Handlers, "pri-on-incon-degr", Text(255)),
    spec(Handlers, "quorum-lost", Text(255)).in_9(),
    spec(Handlers, "split-brain", Text(255)),
    spec(Handlers, "unfence-peer", Text(255)),
    spec(Proxy, "bwlimit", Text(255)),
    spec(Proxy, "compression", Text(255)),
    spec(Proxy, "memlimit", Text(255)),
    spec(Proxy, "ping-timeout", Text(255)),
    spec(Proxy, "rcvbuf-size", Text(255)),
    spec(Proxy, "read-loops", Text(255)),
    spec(Proxy, "sndbuf-size", Text(255)),
];

/// Numbers with a smaller range in some versions: the range, and the versions that accept only that.
const NARROWER: &[(Section, &str, u64, u64, Readers)] = &[
    (Disk, "c-max-rate", 250, 4_194_304, Readers::V9),
    (Disk, "resync-rate", 1, 4_194_304, Readers::V9),
    (Net, "rcvbuf-size", 0, 10_485_760, Readers::since(29)),
    (Net, "sndbuf-size", 0, 10_485_760, Readers::since(29)),
];

/// Statements outside of these sections that only some versions accept. An entry that ends in `-` is a prefix.
const STATEMENTS: &[(&str, Readers)] = &[
    ("alternate-link-address", Readers::V84),
    ("connection", Readers::V9),
    ("connection-mesh", Readers::V9),
    ("ignore-on", Readers::V84),
    ("node-id", Readers::V9),
    ("require-drbd-module-version-", Readers::V9),
    ("template-file", Readers::V9),
    ("tiebreaker", Readers::since(34)),
];

/// `via outside-address` in a path.
pub(crate) const OUTSIDE_ADDRESS: Readers = Readers::since(23);

/// Tells which versions accept a statement that is not an option.
pub(crate) fn statement(keyword: &str) -> Readers {
    let is = |name: &str| match name.ends_with('-') {
        true => keyword.starts_with(name),
        false => keyword == name,
    };
    let found = STATEMENTS.iter().find(|(name, _)| is(name));
    found.map_or(Readers::ALL, |(_, readers)| *readers)
}

/// Tells which versions accept a `skip` block: outermost with at most one plain word, only there, or also in other
/// blocks.
pub(crate) fn skip(words: usize, plain: bool, place: SkipIn) -> Readers {
    match place {
        SkipIn::File if words <= 1 && plain => Readers::ALL,
        SkipIn::File | SkipIn::Block => Readers::V9,
        SkipIn::Path => Readers::NONE,
    }
}

/// The place of a `skip` block.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SkipIn {
    /// Outermost.
    File,
    /// In a resource, a host, a volume or a connection.
    Block,
    /// In a path or a mesh.
    Path,
}

/// For a number that only some versions accept: the nearest one that all accept, and the versions that accept this one.
pub(crate) fn narrower(spec: &Spec, value: u64) -> Option<(u64, Readers)> {
    let of = |(section, name, ..): &&(Section, &str, u64, u64, Readers)| {
        *section == spec.section && *name == spec.name
    };
    let (_, _, min, max, readers) = NARROWER.iter().find(of)?;
    let nearest = value.clamp(*min, *max);
    (nearest != value).then_some((nearest, *readers))
}

/// Former names of options, and their current names.
const RENAMED: &[(Section, &str, &str, Readers)] = &[
    (Disk, "rate", "resync-rate", Readers::V84),
    (Disk, "after", "resync-after", Readers::V84),
    (Handlers, "outdate-peer", "fence-peer", Readers::ALL),
];

/// Flags that also had a negative form.
const NEGATED: &[(Section, &str)] = &[
    (Disk, "disk-barrier"),
    (Disk, "disk-flushes"),
    (Disk, "disk-drain"),
    (Disk, "md-flushes"),
    (Net, "tcp-cork"),
];

/// The meaning of a name in a section.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Resolved {
    pub(crate) spec: &'static Spec,
    /// The name is the old form of `spec.name`.
    pub(crate) renamed: bool,
    /// The name is the old form that means `no`.
    pub(crate) negated: bool,
    /// The versions that accept this form.
    pub(crate) readers: Readers,
}

/// Finds an option by its name in a section.
pub(crate) fn find(section: Section, name: &str) -> Option<Resolved> {
    let exact = |name: &str| {
        let wanted = (section as u8, name);
        let at = SPECS.binary_search_by(|s| (s.section as u8, s.name).cmp(&wanted));
        at.ok().map(|at| &SPECS[at])
    };
    if let Some(spec) = exact(name) {
        return Some(Resolved {
            spec,
            renamed: false,
            negated: false,
            readers: spec.readers,
        });
    }
    if let Some((_, _, new, readers)) = RENAMED
        .iter()
        .find(|(s, old, ..)| *s == section && *old == name)
    {
        return exact(new).map(|spec| Resolved {
            spec,
            renamed: true,
            negated: false,
            readers: *readers,
        });
    }
    let positive = name.strip_prefix("no-")?;
    let (_, positive) = NEGATED
        .iter()
        .find(|(s, n)| *s == section && *n == positive)?;
    exact(positive).map(|spec| Resolved {
        spec,
        renamed: true,
        negated: true,
        readers: spec.readers,
    })
}

/// Finds an option of the old `syncer` section, whatever section it belongs to now.
pub(crate) fn find_syncer(name: &str) -> Option<Resolved> {
    [Section::Disk, Section::Net, Section::Options]
        .into_iter()
        .find_map(|section| find(section, name).filter(|r| r.spec.syncer))
}

/// The most similar option name in this section, for a misspelt one.
pub(crate) fn similar(section: Section, name: &str) -> Option<&'static str> {
    SPECS
        .iter()
        .filter(|s| s.section == section)
        .map(|s| (strsim::levenshtein(s.name, name), s.name))
        .min()
        .filter(|(d, best)| *d <= 2.max(best.len() / 4))
        .map(|(_, best)| best)
}

/// Reads a number with an optional suffix, in the unit given. `None`: not a number, or too large.
pub(crate) fn parse_number(text: &str, unit: Unit) -> Option<u64> {
    let (digits, scale) = match text.as_bytes().last()? {
        b'k' | b'K' => (&text[..text.len() - 1], Some(1u64 << 10)),
        b'm' | b'M' => (&text[..text.len() - 1], Some(1 << 20)),
        b'g' | b'G' => (&text[..text.len() - 1], Some(1 << 30)),
        b's' => (&text[..text.len() - 1], Some(1 << 9)),
        _ => (text, None),
    };
    if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let n: u64 = digits.parse().ok()?;
    let one = match unit {
        Unit::One | Unit::Bytes => 1,
        Unit::Sectors => 512,
        Unit::Kib => 1024,
    };
    match scale {
        None => Some(n),
        // Part of a unit is rounded up.
        Some(scale) => n.checked_mul(scale).map(|bytes| bytes.div_ceil(one)),
    }
}

/// Every option with the smallest and largest values it accepts, including former names: a test compares them with
/// `drbdadm`.
#[doc(hidden)]
pub fn every_option() -> Vec<(Section, String, Vec<String>)> {
    let values = |spec: &Spec| -> Vec<String> {
        let words = |words: &[&str]| words.iter().map(|w| (*w).to_owned()).collect::<Vec<_>>();
        match spec.kind {
            Kind::Flag => words(&["", "yes", "no"]),
            Kind::Number { min, max, .. } => vec![min.to_string(), max.to_string()],
            Kind::Words(all) => words(all),
            Kind::NumberOrWord(all) => [words(all), words(&["1", "32"])].concat(),
            Kind::Text(_) if spec.section == Section::Proxy => words(&["1"]),
            Kind::Text(_) => words(&["sha1", "\"sha1\"", "\"no\"", "\"disk\"", "\"10.0.0.1\""]),
            Kind::Device => words(&["-1", "1"]),
            // A flag that had a value before it lost its meaning.
            Kind::Ignored => words(&[if spec.name == "use-bmbv" { "" } else { "1" }]),
        }
    };
    let mut all = Vec::new();
    for spec in SPECS {
        let mut add = |name: String, values| all.push((spec.section, name, values));
        add(spec.name.to_owned(), values(spec));
        if NEGATED.contains(&(spec.section, spec.name)) {
            add(format!("no-{}", spec.name), vec![String::new()]);
        }
        for (_, old, ..) in RENAMED
            .iter()
            .filter(|r| r.0 == spec.section && r.2 == spec.name)
        {
            add((*old).to_owned(), values(spec));
        }
    }
    all
}

/// The NAME of `after-sb-0pri discard-node-NAME`.
pub(crate) fn discarded_node<'a>(option: &str, value: &'a str) -> Option<&'a str> {
    value
        .strip_prefix("discard-node-")
        .filter(|_| option == "after-sb-0pri")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
    use super::*;

    #[test]
    #[cfg(feature = "drbd-nl")]
    fn drbd_conf_and_drbd_nl_define_the_same_options() {
        use drbd_nl::{DeviceOptions, DiskOptions, NetOptions, PeerDeviceOptions, ResourceOptions};
        use std::collections::BTreeSet;

        // The kernel takes these, and drbd.conf has no option for them.
        const NOT_WRITTEN: [(Section, &str); 3] = [
            (Disk, "diskless"),
            (Disk, "unplug-watermark"),
            (Options, "drbd8-compat-mode"),
        ];
        let disk = [
            DiskOptions::INFO,
            PeerDeviceOptions::INFO,
            DeviceOptions::INFO,
        ]
        .concat();
        let mut missing = Vec::new();
        for (section, theirs) in [
            (Options, ResourceOptions::INFO),
            (Disk, &disk[..]),
            (Net, NetOptions::INFO),
        ] {
            let theirs = theirs.iter().map(|info| info.name);
            let theirs: BTreeSet<_> = theirs
                .filter(|name| !NOT_WRITTEN.contains(&(section, *name)))
                .collect();
            let sent = |spec: &&Spec| spec.section == section && !matches!(spec.kind, Ignored);
            let ours: BTreeSet<_> = SPECS.iter().filter(sent).map(|spec| spec.name).collect();
            for name in ours.symmetric_difference(&theirs) {
                let file = if ours.contains(name) {
                    "drbd-nl/src/model/options.rs"
                } else {
                    "system/drbd-conf/src/schema.rs"
                };
                missing.push(format!("{file} lacks {name} of {}", section.keyword()));
            }
        }
        assert!(missing.is_empty(), "{missing:#?}");
    }

    #[test]
    fn numbers_convert_to_the_unit_of_the_option() {
        assert_eq!(parse_number("200M", Unit::Kib), Some(204_800));
        assert_eq!(parse_number("10", Unit::Kib), Some(10));
        assert_eq!(parse_number("10k", Unit::Sectors), Some(20));
        assert_eq!(parse_number("3s", Unit::Kib), Some(2));
        assert_eq!(parse_number("1G", Unit::Bytes), Some(1 << 30));
        for bad in [
            "",
            "k",
            "-1",
            "1.5",
            "1kk",
            "99999999999999999999",
            "99999999999999999G",
        ] {
            assert_eq!(parse_number(bad, Unit::Bytes), None, "{bad}");
        }
    }

    #[test]
    fn the_option_table_is_sorted_and_has_no_duplicates() {
        let order = |s: &Spec| (s.section as u8, s.name);
        for pair in SPECS.windows(2) {
            assert!(order(&pair[0]) < order(&pair[1]), "{}", pair[1].name);
        }
    }

    #[test]
    fn a_misspelt_option_gets_the_similar_name_as_suggestion() {
        assert_eq!(similar(Section::Net, "shared-secrt"), Some("shared-secret"));
        assert_eq!(similar(Section::Disk, "resinc-rate"), Some("resync-rate"));
        assert_eq!(similar(Section::Net, "xyz"), None);
    }
}
