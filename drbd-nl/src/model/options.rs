//! Settings of disks, connections, resources and peer devices.
//!
//! Each struct has one `Option` field per setting: `None` leaves the setting alone in a request,
//! and means "not reported" in an answer. Attributes from the kernel that this version does not
//! know are kept in `unknown` and sent back.
//!
//! The names, units and defaults are those of drbd.conf; see [`OptionInfo`].

use super::enums::{
    AfterSplitBrain, FencingPolicy, OnCongestion, OnIoError, OnNoData, OnSuspendedPrimaryOutdated,
    Protocol, ReadBalancing, RrConflict,
};
use super::ids::{Secret, Text};
#[cfg(feature = "serde")]
use super::value::Shown;
use super::value::{KeySerial, Quorum, ResyncAfter, Unit, Value, Wire, get, put};
use crate::dialect::{Dialect, Release};
use crate::error_debug;
use crate::schema::{self, MANDATORY, tla};
use crate::wire::{Attr, Attrs, Endian, Nest, WireError};
use std::fmt;
use std::sync::OnceLock;

/// What is known about one setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OptionInfo {
    /// Its name in drbd.conf.
    pub name: &'static str,
    /// The unit of a number without a suffix.
    pub unit: Unit,
    /// Attribute number on DRBD 8.4, if it exists there.
    pub v84: Option<u16>,
    /// Attribute number on DRBD 9, if it exists there.
    pub v9: Option<u16>,
    /// Fixed once the object exists.
    pub invariant: bool,
    /// DRBD's default, as written in drbd.conf.
    pub default: &'static str,
    /// Smallest and largest value of a number, in its unit; for a string, its length in bytes. The
    /// widest range of all known versions.
    pub range: Option<(i64, i64)>,
    /// The releases of DRBD 9 that introduced it, one for each branch; empty if every DRBD 9 has
    /// it.
    pub since: &'static [Release],
}

impl OptionInfo {
    /// The attribute number on this kernel, if it exists there.
    #[must_use]
    pub fn number(&self, dialect: Dialect) -> Option<u16> {
        match dialect {
            Dialect::V84 => self.v84,
            Dialect::V9 => self.v9,
        }
    }

    /// Whether a kernel has it. For an unknown release, the answer is yes if its dialect has the
    /// setting (DRBD itself refuses if not).
    #[must_use]
    pub fn is_in(&self, dialect: Dialect, release: Option<Release>) -> bool {
        self.number(dialect).is_some()
            && (dialect == Dialect::V84 || release.is_none_or(|release| release.has(self.since)))
    }
}

/// What a request does with a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Setting {
    /// It stays as it is.
    Leave,
    /// It gets this value, as written in drbd.conf (a secret is not shown).
    Set(String),
    /// It gets DRBD's default.
    Default,
}

/// A setting that could not be set by name.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OptionError {
    /// No setting has this name.
    #[error("unknown option \"{0}\"")]
    UnknownName(String),
    /// The setting does not accept this value.
    #[error("{name}: \"{value}\" is not {expected}")]
    #[non_exhaustive]
    InvalidValue {
        /// Name of the setting.
        name: &'static str,
        /// The value given (not shown for a secret).
        value: String,
        /// A description of the valid values.
        expected: String,
    },
}

impl fmt::Debug for OptionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownName(name) => {
                error_debug::named(f, self, "UnknownName", &[("name", name)])
            }
            Self::InvalidValue {
                name,
                value,
                expected,
            } => error_debug::named(
                f,
                self,
                "InvalidValue",
                &[("name", name), ("value", value), ("expected", expected)],
            ),
        }
    }
}

/// A setting that cannot be sent to the running kernel.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Rejected {
    /// The kernel does not have it.
    #[error("option {option} is not known to {}", unsupported(*dialect, *release, needs))]
    #[non_exhaustive]
    Unsupported {
        /// Name of the setting.
        option: &'static str,
        /// The kernel's dialect.
        dialect: Dialect,
        /// The kernel's release, if it is known.
        release: Option<Release>,
        /// The oldest releases that have it, one for each branch; empty where only the other
        /// dialect has it.
        needs: &'static [Release],
    },
    /// The number, or the length of the string, is out of its range.
    #[error("option {option}: {given} is not in {least} to {most}")]
    #[non_exhaustive]
    OutOfRange {
        /// Name of the setting.
        option: &'static str,
        /// The value, or the length of the string.
        given: i64,
        /// The smallest valid value.
        least: i64,
        /// The largest valid value.
        most: i64,
    },
}

impl fmt::Debug for Rejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unsupported {
                option,
                dialect,
                release,
                needs,
            } => error_debug::named(
                f,
                self,
                "Unsupported",
                &[
                    ("option", option),
                    ("dialect", dialect),
                    ("release", release),
                    ("needs", needs),
                ],
            ),
            Self::OutOfRange {
                option,
                given,
                least,
                most,
            } => error_debug::named(
                f,
                self,
                "OutOfRange",
                &[
                    ("option", option),
                    ("given", given),
                    ("least", least),
                    ("most", most),
                ],
            ),
        }
    }
}

/// Which DRBD lacks a setting, and which has it.
fn unsupported(dialect: Dialect, release: Option<Release>, needs: &[Release]) -> String {
    let here = release.map_or_else(|| dialect.to_string(), |release| format!("DRBD {release}"));
    match (dialect, needs) {
        (Dialect::V9, []) => format!("{here}: it exists in DRBD 8.4 only, here"),
        (_, []) => format!("{here}: it needs DRBD 9"),
        (_, needs) => format!("{here}: it needs DRBD {}", Release::list(needs)),
    }
}

/// An attribute this version has no name for: number and payload.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct UnknownAttr {
    /// Its number in the nest.
    pub number: u16,
    /// Its payload.
    pub payload: Box<[u8]>,
}

/// The positions of set bits, lowest first.
struct Bits(u64);

impl Iterator for Bits {
    type Item = usize;

    fn next(&mut self) -> Option<usize> {
        let at = (self.0 != 0).then(|| self.0.trailing_zeros() as usize)?;
        self.0 &= self.0 - 1;
        Some(at)
    }
}

/// Whether two values are the same, where `None` means DRBD's default.
fn same<V: PartialEq>(a: Option<&V>, b: Option<&V>, default: Option<&V>) -> bool {
    match (a, b) {
        (None, None) => true,
        _ => a.or(default) == b.or(default),
    }
}

macro_rules! nr {
    (_) => {
        None
    };
    ($number:literal) => {
        Some($number)
    };
}

macro_rules! range {
    () => {
        None
    };
    ($min:literal $max:literal) => {
        Some(($min, $max))
    };
}

/// The releases of a list of triples.
const fn releases<const N: usize>(triples: [(u16, u16, u16); N]) -> [Release; N] {
    let mut list = [Release::new(0, 0, 0); N];
    let mut at = 0;
    while at < N {
        list[at] = Release::new(triples[at].0, triples[at].1, triples[at].2);
        at += 1;
    }
    list
}

macro_rules! since {
    () => {
        &[]
    };
    ($list:expr) => {{
        const LIST: &[Release] = &releases($list);
        LIST
    }};
}

/// Attribute numbers of a nest of settings are below this.
const NUMBERS: usize = 64;

/// For each attribute number, its index in `infos` plus one; 0 for none.
const fn places(infos: &[OptionInfo], dialect: Dialect) -> [u8; NUMBERS] {
    let mut places = [0; NUMBERS];
    let mut at = 0;
    while at < infos.len() {
        let number = match dialect {
            Dialect::V84 => infos[at].v84,
            Dialect::V9 => infos[at].v9,
        };
        at += 1;
        if let Some(number) = number {
            assert!(places[number as usize] == 0, "one number for two settings");
            places[number as usize] = at as u8;
        }
    }
    places
}

macro_rules! invariant {
    () => {
        false
    };
    (I) => {
        true
    };
}

macro_rules! options {
    (
        $(#[$meta:meta])*
        $name:ident, $tla:path, skip84: $skip84:expr, skip9: $skip9:expr;
        $( $(#[$fm:meta])* $field:ident: $ty:ty, $word:literal, $wire:ident, $unit:ident,
           [$v84:tt $v9:tt] $($inv:ident)?, $default:literal $(, $min:literal ..= $max:literal)?
           $(, serde $serde:ident)? $(, since $since:expr)?; )*
    ) => {
        $(#[$meta])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        #[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
        #[non_exhaustive]
        pub struct $name {
            $(
                $(#[$fm])*
                #[cfg_attr(feature = "serde", serde(skip_serializing_if = "Option::is_none"))]
                $(#[cfg_attr(feature = "serde", serde($serde))])?
                pub $field: Option<$ty>,
            )*
            /// Attributes this version has no name for, as received.
            #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Vec::is_empty"))]
            pub unknown: Vec<UnknownAttr>,
            /// Settings to reset to their default, as bits at their index in `INFO`.
            #[cfg_attr(feature = "serde", serde(skip))]
            reset: u64,
        }

        const _: () = assert!($name::INFO.len() <= 64, "one bit each in `reset`");

        impl $name {
            /// What is known about each setting, in the order of the fields.
            pub const INFO: &'static [OptionInfo] = &[$(
                OptionInfo {
                    name: $word,
                    unit: Unit::$unit,
                    v84: nr!($v84),
                    v9: nr!($v9),
                    invariant: invariant!($($inv)?),
                    default: $default,
                    range: range!($($min $max)?),
                    since: since!($($since)?),
                },
            )*];

            /// The top level attribute that carries these settings.
            pub(crate) const TLA: u16 = $tla;

            /// Leaves everything alone.
            #[must_use]
            pub fn new() -> Self {
                Self::default()
            }

            $(
                $(#[$fm])*
                #[must_use]
                pub fn $field(mut self, value: impl Into<$ty>) -> Self {
                    self.$field = Some(value.into());
                    self
                }
            )*

            /// All settings of this dialect with DRBD's defaults.
            #[must_use]
            pub fn defaults(dialect: Dialect) -> Self {
                let mut all = Self::new();
                for info in Self::INFO.iter().filter(|info| info.number(dialect).is_some()) {
                    // Defaults are valid values: a test tries them all.
                    let _ = all.set(info.name, info.default);
                }
                all
            }

            /// Copies what is set or reset in `other`, as DRBD does when settings are changed.
            pub fn overlay(&mut self, other: &Self) {
                let other = other.resolved();
                $(
                    if other.$field.is_some() {
                        self.$field = other.$field;
                    }
                )*
                self.unknown.extend(other.unknown);
            }

            /// Whether nothing is set or reset.
            #[must_use]
            pub fn is_empty(&self) -> bool {
                *self == Self::default()
            }

            /// The settings whose value differs in another set, secrets included. A setting that is
            /// not set counts as DRBD's default.
            pub fn differing(&self, other: &Self) -> impl Iterator<Item = &'static OptionInfo> + use<> {
                static DEFAULTS: OnceLock<$name> = OnceLock::new();
                let defaults = DEFAULTS.get_or_init(|| {
                    let mut all = $name::new();
                    for info in $name::INFO {
                        // Defaults are valid values: a test tries them all.
                        let _ = all.set(info.name, info.default);
                    }
                    all
                });
                let same = [$(
                    same(self.$field.as_ref(), other.$field.as_ref(), defaults.$field.as_ref()),
                )*];
                // One bit for each setting; usually none is set.
                let bits = same.iter().rev().fold(0u64, |bits, same| bits << 1 | u64::from(!same));
                Bits(bits).map(|at| &Self::INFO[at])
            }

            /// Resets a setting to DRBD's default, by its name in drbd.conf.
            ///
            /// # Errors
            /// When there is no such setting.
            pub fn reset(&mut self, name: &str) -> Result<(), OptionError> {
                let at = Self::INFO
                    .iter()
                    .position(|info| info.name == name)
                    .ok_or_else(|| OptionError::UnknownName(name.to_owned()))?;
                match name {
                    $($word => self.$field = None,)*
                    _ => {}
                }
                self.reset |= 1 << at;
                Ok(())
            }

            /// What a request would do with a setting; `None` when there is
            /// no such setting.
            #[must_use]
            pub fn setting(&self, name: &str) -> Option<Setting> {
                let at = Self::INFO.iter().position(|info| info.name == name)?;
                Some(match self.get(name) {
                    Some(value) => Setting::Set(value),
                    None if self.reset & (1 << at) != 0 => Setting::Default,
                    None => Setting::Leave,
                })
            }

            /// The settings as drbdsetup shows them.
            #[allow(dead_code, reason = "parameters of commands are not shown")]
            #[cfg(feature = "serde")]
            pub(crate) fn shown(&self, secrets: bool) -> Vec<(&'static str, Shown)> {
                let mut shown = Vec::new();
                $(
                    if let Some(value) = &self.$field {
                        shown.push(($word, value.shown(Unit::$unit, secrets)));
                    }
                )*
                shown
            }

            /// The settings as they are sent: reset ones get their default value.
            fn resolved(&self) -> Self {
                let mut resolved = self.clone();
                if self.reset == 0 {
                    return resolved;
                }
                resolved.reset = 0;
                for (at, info) in Self::INFO.iter().enumerate() {
                    if self.setting(info.name) == Some(Setting::Default) && self.reset & (1 << at) != 0 {
                        // Defaults are valid values: a test tries them all.
                        let _ = resolved.set(info.name, info.default);
                    }
                }
                resolved
            }

            /// Sets a setting by its name in drbd.conf, with a value as written there (`k`, `M`,
            /// `G` and `s` convert to the setting's unit).
            ///
            /// # Errors
            /// When there is no such setting, or it does not accept the value.
            pub fn set(&mut self, name: &str, value: &str) -> Result<(), OptionError> {
                match name {
                    $($word => {
                        let parsed = <$ty as Value>::parse(value, Unit::$unit).map_err(|expected| {
                            OptionError::InvalidValue { name: $word, value: value.to_owned(), expected }
                        })?;
                        self.$field = Some(parsed);
                        Ok(())
                    })*
                    _ => Err(OptionError::UnknownName(name.to_owned())),
                }
            }

            /// A setting by its name in drbd.conf, as written there, a number in the setting's
            /// unit. A secret is not shown.
            #[must_use]
            pub fn get(&self, name: &str) -> Option<String> {
                match name {
                    $($word => self.$field.as_ref().map(Value::show),)*
                    _ => None,
                }
            }

            /// The first setting that this kernel does not have, or that is out of range.
            pub(crate) fn check(
                &self,
                dialect: Dialect,
                release: Option<Release>,
            ) -> Result<(), Rejected> {
                let resolved = self.resolved();
                let values = [$(resolved.$field.as_ref().map(Value::measure),)*];
                for (info, value) in Self::INFO.iter().zip(values) {
                    let Some(value) = value else { continue };
                    let option = info.name;
                    if !info.is_in(dialect, release) {
                        let needs = info.since;
                        return Err(Rejected::Unsupported { option, dialect, release, needs });
                    }
                    if let Some((least, most)) = info.range
                        && let given = value.unwrap_or(least)
                        && !(least..=most).contains(&given)
                    {
                        return Err(Rejected::OutOfRange { option, given, least, most });
                    }
                }
                Ok(())
            }

            /// Writes what is set into a nest.
            pub(crate) fn encode<E: Endian>(&self, dialect: Dialect, nest: &mut Nest<'_, E>) {
                let resolved = self.resolved();
                let mut infos = Self::INFO.iter();
                $(
                    if let Some(info) = infos.next()
                        && let (Some(value), Some(number)) = (&resolved.$field, info.number(dialect))
                    {
                        put(nest, number, Wire::$wire, value);
                    }
                )*
                for attr in &self.unknown {
                    nest.bytes(attr.number | MANDATORY, &attr.payload);
                }
            }

            /// Reads a nest.
            #[allow(dead_code, reason = "some are only ever sent")]
            pub(crate) fn decode<E: Endian>(
                dialect: Dialect,
                nest: Attrs<'_, E>,
            ) -> Result<Self, WireError> {
                const PLACES84: [u8; NUMBERS] = places($name::INFO, Dialect::V84);
                const PLACES9: [u8; NUMBERS] = places($name::INFO, Dialect::V9);
                // In the order of the fields. The flag tells whether the value is valid.
                let fields = [$(
                    |options: &mut Self, attr: &Attr<'_, E>| -> Result<bool, WireError> {
                        let value = get::<E, $ty>(attr, Wire::$wire)?;
                        let known = value.is_some();
                        options.$field = value.or(options.$field.take());
                        Ok(known)
                    } as fn(&mut Self, &Attr<'_, E>) -> Result<bool, WireError>,
                )*];
                let mut options = Self::default();
                let (skip, places): (&[u16], _) = match dialect {
                    Dialect::V84 => (&$skip84, &PLACES84),
                    Dialect::V9 => (&$skip9, &PLACES9),
                };
                for attr in nest {
                    let attr = attr?;
                    let place = places.get(usize::from(attr.number)).copied().unwrap_or(0);
                    let field = fields.get(usize::from(place).wrapping_sub(1));
                    let known = match field {
                        Some(field) => field(&mut options, &attr)?,
                        None => skip.contains(&attr.number),
                    };
                    if !known {
                        options.unknown.push(UnknownAttr {
                            number: attr.number,
                            payload: attr.payload.into(),
                        });
                    }
                }
                Ok(options)
            }
        }
    };
}

/// The releases with TLS and load balancing.
const TLS: [(u16, u16, u16); 2] = [(9, 1, 18), (9, 2, 6)];

options! {
    /// Settings of a disk (`disk_conf`, the `disk` section).
    ///
    /// In 8.4 the resync controller and `fencing` are settings of the disk; in DRBD 9 they are in
    /// [`PeerDeviceOptions`] and [`NetOptions`].
    DiskOptions, tla::DISK_CONF,
    skip84: [schema::disk_conf::BACKING_DEV, schema::disk_conf::META_DEV, schema::disk_conf::META_DEV_IDX],
    skip9: [schema::disk_conf::BACKING_DEV, schema::disk_conf::META_DEV, schema::disk_conf::META_DEV_IDX];
    /// Use only this much of the disk, in sectors; 0 for all of it. Fixed at attach.
    size: u64, "size", U64, Sectors, [4 4] I, "0", 0..=2_199_023_255_552;
    /// Limits segments of a request. Fixed at attach; 8.4 only.
    max_bio_bvecs: u32, "max-bio-bvecs", U32, None, [5 _] I, "0", 0..=128;
    /// What to do when the disk fails.
    on_io_error: OnIoError, "on-io-error", U32, None, [6 6], "detach";
    /// What to do when the peer is lost. 8.4 only; in DRBD 9 a setting of the connection.
    fencing: FencingPolicy, "fencing", U32, None, [7 _], "dont-care";
    /// Resync rate in KiB/s when the controller is off. 8.4 only, here.
    resync_rate: u32, "resync-rate", U32, KibPerSecond, [8 _], "250", 1..=4_194_304;
    /// The device whose resync must finish first.
    resync_after: ResyncAfter, "resync-after", I32, None, [9 9], "-1", -1..=1_048_575;
    /// Size of the activity log, in extents of 4 MiB.
    al_extents: u32, "al-extents", U32, None, [10 10], "1237", 67..=65_534;
    /// Resync controller: planning horizon in 1/10 s; 0 turns it off. 8.4 only, here.
    c_plan_ahead: u32, "c-plan-ahead", U32, Tenths, [11 _], "20", 0..=300;
    /// Resync controller: delay to aim for, in 1/10 s. 8.4 only, here.
    c_delay_target: u32, "c-delay-target", U32, Tenths, [12 _], "10", 1..=100;
    /// Resync controller: data in flight to aim for, in sectors. 8.4 only, here.
    c_fill_target: u32, "c-fill-target", U32, Sectors, [13 _], "100", 0..=1_048_576;
    /// Resync controller: most KiB/s. 8.4 only, here.
    c_max_rate: u32, "c-max-rate", U32, KibPerSecond, [14 _], "102400", 250..=4_194_304;
    /// Resync controller: least KiB/s under application I/O. 8.4 only, here.
    c_min_rate: u32, "c-min-rate", U32, KibPerSecond, [15 _], "250", 0..=4_194_304;
    /// Order writes by barriers.
    disk_barrier: bool, "disk-barrier", U8, None, [16 16], "no";
    /// Order writes by cache flushes.
    disk_flushes: bool, "disk-flushes", U8, None, [17 17], "yes";
    /// Order writes by waiting.
    disk_drain: bool, "disk-drain", U8, None, [18 18], "yes";
    /// Flush the cache after metadata writes.
    md_flushes: bool, "md-flushes", U8, None, [19 19], "yes";
    /// Give up on the disk after this time, in 1/10 s; 0 for never.
    disk_timeout: u32, "disk-timeout", U32, Tenths, [20 20], "0", 0..=6_000;
    /// Where reads go.
    read_balancing: ReadBalancing, "read-balancing", U32, None, [21 21], "prefer-local";
    /// Requests in flight before the disk's queue is kicked. As a disk setting, DRBD 9 only.
    unplug_watermark: u32, "unplug-watermark", U32, None, [_ 22], "128", 1..=131_072;
    /// Keep the activity log. Off means a full resync after a crash.
    al_updates: bool, "al-updates", U8, None, [23 23], "yes";
    /// Assume that aligned discards give zeroes.
    discard_zeroes_if_aligned: bool, "discard-zeroes-if-aligned", U8, None, [24 24], "yes";
    /// Resync zeroed areas by discards of this many bytes.
    rs_discard_granularity: u32, "rs-discard-granularity", U32, Bytes, [25 25], "0", 0..=1_048_576;
    /// Do not use WRITE SAME.
    disable_write_same: bool, "disable-write-same", U8, None, [26 26], "no";
    /// Keep a bitmap (since DRBD 9.3).
    bitmap: bool, "bitmap", U8, None, [_ 27], "yes", since [(9, 3, 0)];
}

options! {
    /// Settings of a connection (`net_conf`, the `net` section).
    ///
    /// `discard-my-data` and `tentative` are not settings but options of a single connect; see
    /// [`Operation`](crate::Operation).
    NetOptions, tla::NET_CONF,
    skip84: [schema::net_conf::DISCARD_MY_DATA, schema::net_conf::TENTATIVE],
    skip9: [schema::net_conf::NAME];
    /// Secret for peer authentication. Hidden from readers without CAP_SYS_ADMIN.
    shared_secret: Secret, "shared-secret", Str, None, [1 1], "", 0..=63, serde skip_deserializing;
    /// Digest for peer authentication, such as `sha1`; its module must be loadable.
    cram_hmac_alg: Text, "cram-hmac-alg", Str, None, [2 2], "", 0..=63;
    /// Digest over data in transit.
    data_integrity_alg: Text, "data-integrity-alg", Str, None, [3 3], "", 0..=63;
    /// Digest of the online verify.
    verify_alg: Text, "verify-alg", Str, None, [4 4], "", 0..=63;
    /// Digest of a checksum based resync.
    csums_alg: Text, "csums-alg", Str, None, [5 5], "", 0..=63;
    /// When a write is complete.
    protocol: Protocol, "protocol", U32, None, [6 6], "C";
    /// Seconds between attempts to connect.
    connect_int: u32, "connect-int", U32, Seconds, [7 7], "10", 1..=120;
    /// The peer counts as dead after this time without an answer, in 1/10 s.
    timeout: u32, "timeout", U32, Tenths, [8 8], "60", 1..=600;
    /// Seconds without traffic before a keep-alive.
    ping_int: u32, "ping-int", U32, Seconds, [9 9], "10", 1..=120;
    /// Time for the answer to a keep-alive, in 1/10 s.
    ping_timeout: u32, "ping-timeout", U32, Tenths, [10 10], "5", 1..=300;
    /// Send buffer in bytes; 0 automatic.
    sndbuf_size: u32, "sndbuf-size", U32, Bytes, [11 11], "0", 0..=134_217_728;
    /// Receive buffer in bytes; 0 automatic.
    rcvbuf_size: u32, "rcvbuf-size", U32, Bytes, [12 12], "0", 0..=134_217_728;
    /// Give up on the peer after this many timeouts of one write; 0 for never.
    ko_count: u32, "ko-count", U32, None, [13 13], "7", 0..=200;
    /// Pages for receiving and resync.
    max_buffers: u32, "max-buffers", U32, None, [14 36], "2048", 32..=131_072;
    /// Write requests between two barriers.
    max_epoch_size: u32, "max-epoch-size", U32, None, [15 15], "2048", 1..=20_000;
    /// Requests in flight before the disk's queue is kicked. 8.4 only, here.
    unplug_watermark: u32, "unplug-watermark", U32, None, [16 _], "128", 1..=131_072;
    /// Split brain, no Primary.
    after_sb_0pri: AfterSplitBrain, "after-sb-0pri", U32, None, [17 17], "disconnect";
    /// Split brain, one Primary.
    after_sb_1pri: AfterSplitBrain, "after-sb-1pri", U32, None, [18 18], "disconnect";
    /// Split brain, two Primaries.
    after_sb_2pri: AfterSplitBrain, "after-sb-2pri", U32, None, [19 19], "disconnect";
    /// What to do when the roles forbid a necessary resync.
    rr_conflict: RrConflict, "rr-conflict", U32, None, [20 20], "disconnect";
    /// What to do when the send queue is full.
    on_congestion: OnCongestion, "on-congestion", U32, None, [21 21], "block";
    /// Queue length that counts as congestion, in sectors; 0 for off.
    congestion_fill: u32, "congestion-fill", U32, Sectors, [22 22], "0", 0..=20_971_520;
    /// Active extents that are congestion.
    congestion_extents: u32, "congestion-extents", U32, None, [23 23], "1237", 67..=65_534;
    /// Both nodes may be Primary.
    allow_two_primaries: bool, "allow-two-primaries", U8, None, [24 24], "no";
    /// Cork the sockets.
    tcp_cork: bool, "tcp-cork", U8, None, [26 26], "yes";
    /// Apply the after-sb policies although the generations are unrelated.
    always_asbp: bool, "always-asbp", U8, None, [27 27], "no";
    /// Compress bitmaps on the wire.
    use_rle: bool, "use-rle", U8, None, [29 29], "yes";
    /// What to do when the peer is lost. DRBD 9 only; in 8.4 a setting of the disk.
    fencing: FencingPolicy, "fencing", U32, None, [_ 30], "dont-care";
    /// Checksum based resync only after a crash.
    csums_after_crash_only: bool, "csums-after-crash-only", U8, None, [33 33], "no";
    /// Time for a connected socket to be confirmed, in 1/10 s.
    socket_check_timeout: u32, "socket-check-timeout", U32, Tenths, [34 34], "0", 0..=300;
    /// Transport module (DRBD 9). Fixed once the peer exists.
    transport: Text, "transport", Str, None, [_ 35] I, "", 0..=63;
    /// Diskless reads may go to this peer (DRBD 9).
    allow_remote_read: bool, "allow-remote-read", U8, None, [_ 37], "yes";
    /// Encrypt (since DRBD 9.2.6).
    tls: bool, "tls", U8, None, [_ 38], "no", since TLS;
    /// Key for TLS (since DRBD 9.2.6).
    tls_privkey: KeySerial, "tls-privkey", I32, None, [_ 39], "0", since TLS;
    /// Certificate for TLS (since DRBD 9.2.6).
    tls_certificate: KeySerial, "tls-certificate", I32, None, [_ 40], "0", since TLS;
    /// Keyring for TLS (since DRBD 9.2.6).
    tls_keyring: KeySerial, "tls-keyring", I32, None, [_ 41], "0", since TLS;
    /// Use all paths at once (since DRBD 9.2.6). Fixed once the peer exists.
    load_balance_paths: bool, "load-balance-paths", U8, None, [_ 42] I, "no", since TLS;
    /// RDMA control receive buffer in bytes (since DRBD 9.2.6).
    rdma_ctrl_rcvbuf_size: u32, "rdma-ctrl-rcvbuf-size", U32, Bytes, [_ 43], "0", 0..=10_485_760, since TLS;
    /// RDMA control send buffer in bytes (since DRBD 9.2.6).
    rdma_ctrl_sndbuf_size: u32, "rdma-ctrl-sndbuf-size", U32, Bytes, [_ 44], "0", 0..=10_485_760, since TLS;
}

options! {
    /// Settings of a resource (`res_opts`, the `options` section).
    ResourceOptions, tla::RESOURCE_OPTS,
    skip84: [],
    skip9: [schema::res_opts::NODE_ID];
    /// CPUs for the threads of the resource, as a hexadecimal mask.
    cpu_mask: Text, "cpu-mask", Str, None, [1 1], "", 0..=255;
    /// What happens to I/O when no data is accessible.
    on_no_data_accessible: OnNoData, "on-no-data-accessible", U32, None, [2 2], "io-error";
    /// Opening for writing promotes (DRBD 9).
    auto_promote: bool, "auto-promote", U8, None, [_ 3], "yes";
    /// Send a peer-ack after this many sectors (DRBD 9).
    peer_ack_window: u32, "peer-ack-window", U32, Sectors, [_ 5], "4096", 2_048..=204_800;
    /// Time for a cluster wide state change, in 1/10 s (DRBD 9).
    twopc_timeout: u32, "twopc-timeout", U32, Tenths, [_ 6], "300", 50..=600;
    /// Time before such a change is tried again, in 1/10 s (DRBD 9).
    twopc_retry_timeout: u32, "twopc-retry-timeout", U32, Tenths, [_ 7], "1", 1..=50;
    /// Peer-ack after this long without writes, in ms (DRBD 9).
    peer_ack_delay: u32, "peer-ack-delay", U32, Millis, [_ 8], "100", 1..=10_000;
    /// Time an opener waits for promotion, in 1/10 s (DRBD 9).
    auto_promote_timeout: u32, "auto-promote-timeout", U32, Tenths, [_ 9], "20", 0..=600;
    /// Requests in flight (DRBD 9).
    max_io_depth: u32, "max-io-depth", U32, None, [_ 10], "8000", 4..=4_294_967_295;
    /// Nodes needed to write (DRBD 9).
    quorum: Quorum, "quorum", I32, None, [_ 11], "off", 0..=1_025;
    /// What happens to I/O without quorum (DRBD 9).
    on_no_quorum: OnNoData, "on-no-quorum", U32, None, [_ 12], "suspend-io";
    /// UpToDate disks needed to write (DRBD 9).
    quorum_minimum_redundancy: Quorum, "quorum-minimum-redundancy", I32, None, [_ 13], "off", 0..=1_025;
    /// What to do when a suspended Primary meets newer data (since DRBD 9.1.7).
    on_suspended_primary_outdated: OnSuspendedPrimaryOutdated,
        "on-suspended-primary-outdated", U32, None, [_ 14], "disconnect", since [(9, 1, 7)];
    /// Talk to a peer with DRBD 8.4 (since DRBD 9.2.15).
    drbd8_compat_mode: bool, "drbd8-compat-mode", U8, None, [_ 15], "no", since [(9, 2, 15)];
    /// Offer the 8.4 interface (since DRBD 9.3).
    drbd8_api_compatibility: bool, "drbd8-api-compatibility", U8, None, [_ 16], "no", since [(9, 3, 0)];
}

options! {
    /// Settings of one volume towards one peer (`peer_device_conf`; DRBD 9 only).
    PeerDeviceOptions, tla::PEER_DEVICE_OPTS,
    skip84: [],
    skip9: [];
    /// Resync rate in KiB/s when the controller is off.
    resync_rate: u32, "resync-rate", U32, KibPerSecond, [_ 1], "250", 1..=8_388_608;
    /// Resync controller: planning horizon in 1/10 s; 0 turns it off.
    c_plan_ahead: u32, "c-plan-ahead", U32, Tenths, [_ 2], "20", 0..=300;
    /// Resync controller: delay to aim for, in 1/10 s.
    c_delay_target: u32, "c-delay-target", U32, Tenths, [_ 3], "10", 1..=100;
    /// Resync controller: data in flight to aim for, in sectors.
    c_fill_target: u32, "c-fill-target", U32, Sectors, [_ 4], "100", 0..=1_048_576;
    /// Resync controller: most KiB/s.
    c_max_rate: u32, "c-max-rate", U32, KibPerSecond, [_ 5], "102400", 0..=4_194_304;
    /// Resync controller: least KiB/s under application I/O.
    c_min_rate: u32, "c-min-rate", U32, KibPerSecond, [_ 6], "250", 0..=4_194_304;
    /// Keep a bitmap for this peer.
    bitmap: bool, "bitmap", U8, None, [_ 7], "yes";
    /// Resync even if replication is not possible (since DRBD 9.3; also in 9.2.14, but in no other
    /// 9.2).
    resync_without_replication: bool, "resync-without-replication", U8, None, [_ 8], "yes", since [(9, 3, 0)];
    /// The peer counts as a tiebreaker (since DRBD 9.3.1).
    peer_tiebreaker: bool, "peer-tiebreaker", U8, None, [_ 9], "yes", since [(9, 3, 1)];
}

options! {
    /// Settings of a new volume (`device_conf`; DRBD 9 only).
    DeviceOptions, tla::DEVICE_CONF,
    skip84: [],
    skip9: [];
    /// Largest request in bytes.
    max_bio_size: u32, "max-bio-size", U32, Bytes, [_ 1] I, "1048576", 512..=1_048_576;
    /// The volume is meant to have no disk.
    diskless: bool, "diskless", U8, None, [_ 2] I, "no";
    /// Logical block size in bytes: 512, 1024, 2048 or 4096 (since DRBD 9.1.14, 9.2.3).
    block_size: u32, "block-size", U32, Bytes, [_ 3] I, "512", 512..=4_096,
        since [(9, 1, 14), (9, 2, 3)];
    /// Discard granularity in bytes; 0 for no discards (since DRBD 9.3.1).
    discard_granularity: u32, "discard-granularity", U32, Bytes, [_ 4] I, "4294967295",
        0..=4_294_967_295, since [(9, 3, 1)];
}

options! {
    /// How to resize (`resize_parms`).
    ResizeOptions, tla::RESIZE_PARMS,
    skip84: [],
    skip9: [];
    /// The wanted size in sectors; if absent or 0, as large as the disks allow.
    size: u64, "size", U64, Sectors, [1 1], "0", 0..=2_199_023_255_552;
    /// Continues without a connected peer: the caller guarantees that its disk is large enough.
    assume_peer_has_space: bool, "assume-peer-has-space", U8, None, [2 2], "no";
    /// The new part is not resynced: the caller guarantees that it is equal on both sides.
    assume_clean: bool, "assume-clean", U8, None, [3 3], "no";
    /// New layout of the activity log: number of stripes.
    al_stripes: u32, "al-stripes", U32, None, [4 4], "1", 1..=1_024;
    /// New layout of the activity log: size of a stripe in KiB.
    al_stripe_size: u32, "al-stripe-size-kB", U32, Kib, [5 5], "32", 4..=16_777_216;
}

options! {
    /// What to verify (`start_ov_parms`).
    VerifyOptions, tla::START_OV_PARMS,
    skip84: [],
    skip9: [];
    /// First sector; if absent, where the last verify stopped.
    start: u64, "start", U64, Sectors, [1 1], "0", 0..=2_199_023_255_552;
    /// Last sector; if absent, the end of the device.
    stop: u64, "stop", U64, Sectors, [2 2], "0", 0..=2_199_023_255_552;
}

options! {
    /// How to make a new generation (`new_c_uuid_parms`).
    NewUuidOptions, tla::NEW_C_UUID_PARMS,
    skip84: [],
    skip9: [];
    /// Declares both sides equal, so there is no first sync. Only for new disks.
    clear_bitmap: bool, "clear-bitmap", U8, None, [1 1], "no";
    /// Peers get everything (since DRBD 9.0.21).
    force_resync: bool, "force-resync", U8, None, [_ 2], "no", since [(9, 0, 21)];
}

options! {
    /// How to invalidate (`invalidate_parms`; DRBD 9 only).
    InvalidateOptions, tla::INVALIDATE_PARMS,
    skip84: [],
    skip9: [];
    /// Node id of the peer to sync from; -1 for any.
    sync_from_peer_node_id: i32, "sync-from-peer-node-id", I32, None, [_ 1], "-1", -1..=31;
    /// Resync everything; otherwise only what the bitmap marks (since DRBD 9.0.29, 9.1.2).
    reset_bitmap: bool, "reset-bitmap", U8, None, [_ 2], "yes", since [(9, 0, 29), (9, 1, 2)];
}

options! {
    /// How to invalidate a peer's data (`invalidate_peer_parms`; DRBD 9 only).
    InvalidatePeerOptions, tla::INVAL_PEER_PARAMS,
    skip84: [],
    skip9: [];
    /// Resync everything; otherwise only what the bitmap marks (since DRBD 9.0.29, 9.1.2).
    reset_bitmap: bool, "reset-bitmap", U8, None, [_ 1], "yes", since [(9, 0, 29), (9, 1, 2)];
}

options! {
    /// How to suspend I/O (`suspend_io_parms`; 9.3).
    SuspendIoOptions, tla::SUSPEND_IO_PARAMS,
    skip84: [],
    skip9: [];
    /// Freezes the file system above first (since DRBD 9.3).
    bdev_freeze: bool, "bdev-freeze", U8, None, [_ 1], "yes", since [(9, 3, 0)];
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;
    use crate::wire::{Big, Little, MessageBuilder};

    fn bytes<E: Endian>(dialect: Dialect, options: &NetOptions) -> Vec<u8> {
        let mut builder = MessageBuilder::<E>::genl(28, 1, 10, 1);
        options.encode(dialect, &mut builder.attrs());
        builder.finish(1, 1).unwrap()[20..].to_vec()
    }

    #[test]
    fn an_unset_option_compares_equal_to_its_default() {
        let names = |a: &NetOptions, b: &NetOptions| -> Vec<_> {
            a.differing(b).map(|info| info.name).collect()
        };
        let unset = NetOptions::new();
        let reported = NetOptions::defaults(Dialect::V9);
        assert_eq!(names(&unset, &reported), [""; 0]);
        let set = NetOptions::new()
            .ko_count(3u32)
            .shared_secret(Secret::new("x"));
        assert_eq!(names(&set, &reported), ["shared-secret", "ko-count"]);
        assert_eq!(names(&reported, &set), ["shared-secret", "ko-count"]);
        let other = set.clone().shared_secret(Secret::new("y"));
        assert_eq!(names(&set, &other), ["shared-secret"]);
        assert_eq!(names(&set, &set), [""; 0]);
    }

    #[test]
    fn options_with_unknown_attributes_or_enum_values_round_trip_through_netlink() {
        let mut options = NetOptions::new()
            .shared_secret(Secret::new("x"))
            .protocol(Protocol::Other(9))
            .ko_count(3u32)
            .allow_two_primaries(true);
        options.unknown.push(UnknownAttr {
            number: 99,
            payload: [1, 2, 3].into(),
        });
        let little = bytes::<Little>(Dialect::V84, &options);
        let back = NetOptions::decode(Dialect::V84, Attrs::<Little>::new(&little)).unwrap();
        assert_eq!(back, options);
        assert_eq!(bytes::<Little>(Dialect::V84, &back), little);
        let big = bytes::<Big>(Dialect::V9, &options);
        assert_eq!(
            NetOptions::decode(Dialect::V9, Attrs::<Big>::new(&big)).unwrap(),
            options
        );
    }

    #[test]
    fn an_options_attribute_number_and_availability_depend_on_the_dialect() {
        let options = NetOptions::new().max_buffers(8000u32);
        assert_eq!(bytes::<Little>(Dialect::V84, &options)[2], 14);
        assert_eq!(bytes::<Little>(Dialect::V9, &options)[2], 36);
        assert!(options.check(Dialect::V84, None).is_ok());
        let fenced = NetOptions::new().fencing(FencingPolicy::ResourceOnly);
        assert!(fenced.check(Dialect::V9, None).is_ok());
        let error = fenced.check(Dialect::V84, None).unwrap_err();
        assert_eq!(
            error.to_string(),
            "option fencing is not known to DRBD 8.4: it needs DRBD 9"
        );
    }

    #[test]
    fn an_option_is_refused_on_releases_that_lack_it() {
        let tls = NetOptions::new().tls(true);
        let check = |release: &str| tls.check(Dialect::V9, Release::parse(release));
        for release in ["9.1.18", "9.1.23", "9.2.6", "9.2.18", "9.3.0", "10.0.0"] {
            assert_eq!(check(release), Ok(()), "{release}");
        }
        for release in ["9.0.32-1", "9.1.17", "9.2.0", "9.2.5"] {
            assert_eq!(
                check(release).unwrap_err().to_string(),
                format!(
                    "option tls is not known to DRBD {}: it needs DRBD 9.1.18 or 9.2.6",
                    Release::parse(release).unwrap()
                )
            );
        }
        assert_eq!(tls.check(Dialect::V9, None), Ok(()));
    }

    #[test]
    fn option_values_out_of_range_are_refused() {
        for (given, good) in [(66u32, false), (67, true), (65_534, true), (65_535, false)] {
            let options = DiskOptions::new().al_extents(given);
            assert_eq!(options.check(Dialect::V84, None).is_ok(), good, "{given}");
        }
        let error = DiskOptions::new().al_extents(5u32).check(Dialect::V9, None);
        assert_eq!(
            error.unwrap_err().to_string(),
            "option al-extents: 5 is not in 67 to 65534"
        );
        let long = NetOptions::new().shared_secret(Secret::new("x".repeat(64)));
        let error = long.check(Dialect::V84, None).unwrap_err().to_string();
        assert_eq!(error, "option shared-secret: 64 is not in 0 to 63");
    }

    /// Each default is a valid value in its range, and is what is sent when the setting is reset.
    #[test]
    fn reset_differs_from_unset_and_sends_the_options_default() {
        macro_rules! defaults {
            ($($name:ident)*) => {$(
                for info in $name::INFO {
                    let mut options = $name::new();
                    assert_eq!(options.setting(info.name), Some(Setting::Leave));
                    options.reset(info.name).unwrap();
                    assert_eq!(options.setting(info.name), Some(Setting::Default));
                    assert!(!options.is_empty());
                    let mut set = $name::new();
                    set.set(info.name, info.default).unwrap();
                    for dialect in [Dialect::V84, Dialect::V9] {
                        if info.number(dialect).is_some() {
                            options.check(dialect, None).unwrap();
                        }
                        let (mut a, mut b) = (Vec::new(), Vec::new());
                        options.encode(dialect, &mut Nest::<Little>::new(&mut a, &mut false));
                        set.encode(dialect, &mut Nest::<Little>::new(&mut b, &mut false));
                        assert_eq!(a, b, "{}", info.name);
                    }
                    options.set(info.name, info.default).unwrap();
                    assert!(matches!(options.setting(info.name), Some(Setting::Set(_))));
                }
                assert!($name::new().reset("nosuch").is_err());
                assert_eq!($name::new().setting("nosuch"), None);
            )*};
        }
        defaults! {
            DiskOptions NetOptions ResourceOptions PeerDeviceOptions DeviceOptions ResizeOptions
            VerifyOptions NewUuidOptions InvalidateOptions InvalidatePeerOptions SuspendIoOptions
        }
    }

    #[test]
    fn options_set_by_name_parse_units_and_refuse_bad_values() {
        let mut disk = DiskOptions::new();
        for (name, value, shown) in [
            ("c-max-rate", "40M", "40960"),
            ("resync-rate", "2M", "2048"),
            ("c-fill-target", "1M", "2048"),
            ("size", "40960s", "40960"),
            ("size", "20M", "40960"),
            ("al-extents", "6007", "6007"),
            ("rs-discard-granularity", "8k", "8192"),
            ("disk-flushes", "no", "no"),
            ("md-flushes", "", "yes"),
            ("on-io-error", "detach", "detach"),
            ("resync-after", "-1", "-1"),
            ("read-balancing", "1M-striping", "1M-striping"),
        ] {
            disk.set(name, value).unwrap();
            assert_eq!(disk.get(name).unwrap(), shown, "{name} {value}");
        }
        assert!(matches!(
            disk.set("nosuch", "1"),
            Err(OptionError::UnknownName(_))
        ));
        let error = disk.set("on-io-error", "panic").unwrap_err().to_string();
        assert!(
            error.contains("pass_on, call-local-io-error, detach"),
            "{error}"
        );
        for bad in ["", "x", "1T", "99999999999999999999G"] {
            assert!(disk.set("al-extents", bad).is_err(), "{bad}");
        }
        let mut net = NetOptions::new();
        net.set("shared-secret", "hunter2").unwrap();
        assert!(!format!("{net:?} {:?}", net.get("shared-secret")).contains("hunter2"));
        let mut resource = ResourceOptions::new();
        resource.set("quorum", "majority").unwrap();
        assert_eq!(resource.quorum, Some(Quorum::Majority));
    }
}
