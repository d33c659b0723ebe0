//! Serde for the types that serialize as a string or a number.

use super::address::Address;
use super::ids::{ResourceName, Secret, Text, Uuid};
use crate::dialect::Release;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt::Display;

/// Deserializes a string, and parses it.
pub(super) fn parsed<'de, D: Deserializer<'de>, T, E: Display>(
    deserializer: D,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<T, D::Error> {
    parse(&String::deserialize(deserializer)?).map_err(D::Error::custom)
}

/// Serializes as `Display` prints, and deserializes with the function, if any.
macro_rules! strings {
    ($($name:ident $(: $parse:expr)?;)*) => {$(
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        $(impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                parsed(deserializer, $parse)
            }
        })?
    )*};
}

strings! {
    Address: |text| unusual_address(text).map_or_else(|| text.parse(), Ok);
    Release: |text| Release::parse(text).ok_or("expected a release such as 9.2.18");
    ResourceName: ResourceName::new;
    // Its placeholder must never become a secret.
    Secret;
    Text: |text| Ok::<_, std::convert::Infallible>(text.into());
    Uuid: |text| u64::from_str_radix(text, 16).map(Uuid);
}

/// The forms that `Display` prints and drbdsetup does not accept.
fn unusual_address(text: &str) -> Option<Address> {
    let (family, rest) = text.split_once(':')?;
    if family == "raw" {
        let byte = |at| u8::from_str_radix(rest.get(at..at + 2)?, 16).ok();
        let bytes = (0..rest.len()).step_by(2).map(byte);
        return bytes.collect::<Option<_>>().map(Address::Raw);
    }
    Some(Address::Other4 {
        family: family.strip_prefix("af")?.parse().ok()?,
        addr: rest.parse().ok()?,
    })
}
