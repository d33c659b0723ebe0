//! The values of settings: as written in drbd.conf, and as attributes.

use super::enums::{
    AfterSplitBrain, FencingPolicy, OnCongestion, OnIoError, OnNoData, OnSuspendedPrimaryOutdated,
    Protocol, ReadBalancing, RrConflict, UnknownWord,
};
use super::ids::{Minor, Secret, Text};
use crate::schema::MANDATORY;
use crate::wire::{Attr, Endian, Nest, WireError};

/// What the number of a setting counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unit {
    /// No unit: a count, a word or a string.
    None,
    /// Bytes.
    Bytes,
    /// 512-byte sectors.
    Sectors,
    /// KiB.
    Kib,
    /// KiB per second.
    KibPerSecond,
    /// Seconds.
    Seconds,
    /// Tenths of a second.
    Tenths,
    /// Milliseconds.
    Millis,
}

impl Unit {
    /// The unit that drbdsetup prints after a number.
    #[cfg(feature = "serde")]
    pub(super) fn suffix(self) -> &'static str {
        match self {
            Self::Sectors => "s",
            Self::Kib | Self::KibPerSecond => "k",
            _ => "",
        }
    }

    /// The unit in bytes, as a power of two.
    pub(super) fn shift(self) -> u32 {
        match self {
            Self::Sectors => 9,
            Self::Kib | Self::KibPerSecond => 10,
            _ => 0,
        }
    }
}

/// A value in drbdsetup's JSON.
#[cfg(feature = "serde")]
#[derive(Clone, Debug)]
pub(crate) enum Shown {
    /// A flag.
    Flag(bool),
    /// Anything else, a number with its unit.
    Word(String),
}

/// How a value travels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wire {
    U8,
    U32,
    I32,
    U64,
    Str,
}

pub(super) enum Raw<'a> {
    Number(i64),
    Bytes(&'a [u8]),
}

/// The type of a setting's value.
pub(super) trait Value: Sized {
    fn raw(&self) -> Raw<'_>;
    fn from_number(number: i64) -> Option<Self> {
        let _ = number;
        None
    }
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let _ = bytes;
        None
    }
    /// Parses a value as written in drbd.conf, or tells what was expected
    /// instead.
    fn parse(text: &str, unit: Unit) -> Result<Self, String>;
    fn show(&self) -> String;
    /// The value in drbdsetup's JSON.
    #[cfg(feature = "serde")]
    fn shown(&self, unit: Unit, secrets: bool) -> Shown {
        let _ = secrets;
        Shown::Word(self.show() + unit.suffix())
    }
    /// What its range limits: the number, or the length of a string; `None` for
    /// a word from a fixed set.
    fn measure(&self) -> Option<i64> {
        match self.raw() {
            Raw::Number(number) => Some(number),
            Raw::Bytes(bytes) => i64::try_from(bytes.len()).ok(),
        }
    }
}

impl Value for bool {
    fn raw(&self) -> Raw<'_> {
        Raw::Number(i64::from(*self))
    }
    fn from_number(number: i64) -> Option<Self> {
        Some(number != 0)
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        match text {
            // A flag may be written without a value.
            "yes" | "" => Ok(true),
            "no" => Ok(false),
            _ => Err("\"yes\" or \"no\"".into()),
        }
    }
    fn show(&self) -> String {
        if *self { "yes" } else { "no" }.into()
    }
    #[cfg(feature = "serde")]
    fn shown(&self, _: Unit, _: bool) -> Shown {
        Shown::Flag(*self)
    }
}

impl Value for u32 {
    fn raw(&self) -> Raw<'_> {
        Raw::Number(i64::from(*self))
    }
    fn from_number(number: i64) -> Option<Self> {
        Self::try_from(number).ok()
    }
    fn parse(text: &str, unit: Unit) -> Result<Self, String> {
        u64::parse(text, unit)?
            .try_into()
            .map_err(|_| format!("a number up to {}", u32::MAX))
    }
    fn show(&self) -> String {
        self.to_string()
    }
}

impl Value for i32 {
    fn raw(&self) -> Raw<'_> {
        Raw::Number(i64::from(*self))
    }
    fn from_number(number: i64) -> Option<Self> {
        Self::try_from(number).ok()
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        text.parse().map_err(|_| "a number".into())
    }
    fn show(&self) -> String {
        self.to_string()
    }
}

impl Value for u64 {
    fn raw(&self) -> Raw<'_> {
        Raw::Number(i64::try_from(*self).unwrap_or(i64::MAX))
    }
    fn from_number(number: i64) -> Option<Self> {
        Self::try_from(number).ok()
    }
    fn parse(text: &str, unit: Unit) -> Result<Self, String> {
        let expected = || "a number, optionally with k, M, G or s".to_owned();
        let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
        let number: u64 = digits.parse().map_err(|_| expected())?;
        let shift = match &text[digits.len()..] {
            "" => return Ok(number),
            "s" => 9,
            "k" | "K" => 10,
            "m" | "M" => 20,
            "g" | "G" => 30,
            _ => return Err(expected()),
        };
        number
            .checked_mul(1 << shift)
            .map(|bytes| bytes >> unit.shift())
            .ok_or_else(|| "a smaller number".into())
    }
    fn show(&self) -> String {
        self.to_string()
    }
}

impl Value for Text {
    fn raw(&self) -> Raw<'_> {
        Raw::Bytes(self.as_bytes())
    }
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self::from_bytes(bytes))
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        if text.contains('\0') {
            Err("a string without NUL".into())
        } else {
            Ok(text.into())
        }
    }
    fn show(&self) -> String {
        self.to_string()
    }
}

impl Value for Secret {
    fn raw(&self) -> Raw<'_> {
        Raw::Bytes(self.reveal().as_bytes())
    }
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self::new(Text::from_bytes(bytes)))
    }
    fn parse(text: &str, unit: Unit) -> Result<Self, String> {
        Text::parse(text, unit).map(Self::new)
    }
    #[cfg(feature = "serde")]
    fn shown(&self, _: Unit, secrets: bool) -> Shown {
        Shown::Word(if secrets {
            self.reveal().to_string()
        } else {
            self.show()
        })
    }
    fn show(&self) -> String {
        self.to_string()
    }
}

macro_rules! enum_value {
    ($($name:ident)*) => {$(
        impl Value for $name {
            fn raw(&self) -> Raw<'_> {
                Raw::Number(i64::from(u32::from(*self)))
            }
            fn from_number(number: i64) -> Option<Self> {
                u32::try_from(number).ok().map(Self::from)
            }
            fn parse(text: &str, _: Unit) -> Result<Self, String> {
                text.parse().map_err(|_: UnknownWord| {
                    let words: Vec<_> = Self::ALL.iter().map(ToString::to_string).collect();
                    format!("one of {}", words.join(", "))
                })
            }
            fn show(&self) -> String {
                self.to_string()
            }
        }
    )*};
}

enum_value! {
    AfterSplitBrain FencingPolicy OnCongestion OnIoError OnNoData OnSuspendedPrimaryOutdated
    Protocol ReadBalancing RrConflict
}

/// `resync-after`: the device that must be in sync before this one may resync.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum ResyncAfter {
    /// None.
    Any,
    /// This minor.
    Minor(Minor),
}

impl Value for ResyncAfter {
    fn raw(&self) -> Raw<'_> {
        Raw::Number(match self {
            Self::Any => -1,
            Self::Minor(minor) => i64::from(minor.0),
        })
    }
    fn from_number(number: i64) -> Option<Self> {
        Some(u32::try_from(number).map_or(Self::Any, |minor| Self::Minor(Minor(minor))))
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        match text {
            "-1" | "" => Ok(Self::Any),
            _ => text
                .parse()
                .map(|minor| Self::Minor(Minor(minor)))
                .map_err(|_| "a minor number or -1".into()),
        }
    }
    fn show(&self) -> String {
        match self {
            Self::Any => "-1".into(),
            Self::Minor(minor) => minor.to_string(),
        }
    }
}

/// `quorum`, `quorum-minimum-redundancy` (DRBD 9): how many nodes are needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Quorum {
    /// No quorum needed.
    Off,
    /// More than half.
    Majority,
    /// All of them.
    All,
    /// This many; also numbers that this version does not know.
    Nodes(i32),
}

impl Value for Quorum {
    fn raw(&self) -> Raw<'_> {
        Raw::Number(match self {
            Self::Off => 0,
            Self::Majority => 1024,
            Self::All => 1025,
            Self::Nodes(nodes) => i64::from(*nodes),
        })
    }
    fn from_number(number: i64) -> Option<Self> {
        Some(match number {
            0 => Self::Off,
            1024 => Self::Majority,
            1025 => Self::All,
            other => Self::Nodes(i32::try_from(other).ok()?),
        })
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        match text {
            "off" => Ok(Self::Off),
            "majority" => Ok(Self::Majority),
            "all" => Ok(Self::All),
            _ => text
                .parse()
                .map(Self::Nodes)
                .map_err(|_| "\"off\", \"majority\", \"all\" or a number".into()),
        }
    }
    fn show(&self) -> String {
        match self {
            Self::Off => "off".into(),
            Self::Majority => "majority".into(),
            Self::All => "all".into(),
            Self::Nodes(nodes) => nodes.to_string(),
        }
    }
}

/// Serial number of a key in the kernel's keyring (DRBD 9).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct KeySerial(pub i32);

impl Value for KeySerial {
    fn raw(&self) -> Raw<'_> {
        Raw::Number(i64::from(self.0))
    }
    fn from_number(number: i64) -> Option<Self> {
        i32::try_from(number).ok().map(Self)
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        text.parse()
            .map(Self)
            .map_err(|_| "a key serial number".into())
    }
    #[cfg(feature = "serde")]
    fn shown(&self, _: Unit, _: bool) -> Shown {
        // drbdsetup prints an empty string for no key.
        Shown::Word(if self.0 == 0 {
            String::new()
        } else {
            self.show()
        })
    }
    fn show(&self) -> String {
        self.0.to_string()
    }
}

pub(super) fn put<E: Endian>(nest: &mut Nest<'_, E>, number: u16, wire: Wire, value: &impl Value) {
    let kind = number | MANDATORY;
    match (value.raw(), wire) {
        (Raw::Bytes(bytes), _) => nest.string(kind, bytes),
        (Raw::Number(n), Wire::U8) => nest.u8(kind, u8::from(n != 0)),
        (Raw::Number(n), Wire::I32) => nest.i32(kind, i32::try_from(n).unwrap_or(i32::MAX)),
        (Raw::Number(n), Wire::U64) => nest.u64(kind, u64::try_from(n).unwrap_or(0)),
        (Raw::Number(n), Wire::U32 | Wire::Str) => {
            nest.u32(kind, u32::try_from(n).unwrap_or(u32::MAX))
        }
    };
}

pub(super) fn get<E: Endian, V: Value>(
    attr: &Attr<'_, E>,
    wire: Wire,
) -> Result<Option<V>, WireError> {
    Ok(match wire {
        Wire::Str => V::from_bytes(attr.string()),
        Wire::U8 => V::from_number(i64::from(attr.u8()?)),
        Wire::U32 => V::from_number(i64::from(attr.u32()?)),
        Wire::I32 => V::from_number(i64::from(attr.i32()?)),
        Wire::U64 => i64::try_from(attr.u64()?).ok().and_then(V::from_number),
    })
}
