//! Durations as written in the placement file: `500ms`, `30s`, `2m`.

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serializer};

/// Parses `500ms`, `30s`, `2m`, `1h` or `2d`.
pub(crate) fn parse(text: &str) -> Result<Duration, String> {
    let wrong = || format!("`{text}` is not a duration; write e.g. \"500ms\", \"30s\" or \"2m\"");
    let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let (number, unit) = text.split_at(digits);
    let number: u64 = number.parse().map_err(|_| wrong())?;
    let millis = match unit {
        "ms" => Some(number),
        "s" => number.checked_mul(1000),
        "m" => number.checked_mul(60_000),
        "h" => number.checked_mul(3_600_000),
        "d" => number.checked_mul(86_400_000),
        _ => None,
    };
    millis.map(Duration::from_millis).ok_or_else(wrong)
}

/// Prints a duration in the format that the placement has.
pub fn show(value: Duration) -> String {
    let ms = value.as_millis();
    if ms.is_multiple_of(1000) {
        format!("{}s", ms / 1000)
    } else {
        format!("{ms}ms")
    }
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<Duration, D::Error> {
    let text = String::deserialize(d)
        .map_err(|_| serde::de::Error::custom("expected a duration in quotes, such as \"30s\""))?;
    parse(&text).map_err(serde::de::Error::custom)
}

pub(crate) fn serialize<S: Serializer>(value: &Duration, s: S) -> Result<S::Ok, S::Error> {
    s.serialize_str(&show(*value))
}

/// A timeout of at least a second. Zero is rejected, because to DRBD's users it means never.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub(crate) struct Timeout(#[serde(with = "self")] pub(crate) Duration);

impl<'de> Deserialize<'de> for Timeout {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let time = deserialize(d)?;
        if time < Duration::from_secs(1) {
            return Err(serde::de::Error::custom(
                "the minimum is \"1s\"; to disable this timeout, write \"365d\"",
            ));
        }
        Ok(Self(time))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_below_one_second_is_refused() {
        let accepted = [r#""0s""#, r#""999ms""#, "15", r#""1s""#]
            .map(|json| serde_json::from_str::<Timeout>(json).is_ok());
        assert_eq!(accepted, [false, false, false, true]);
    }

    #[test]
    fn durations_round_trip_and_malformed_ones_are_refused() {
        for text in ["0s", "500ms", "30s", "90s", "1500ms"] {
            assert_eq!(parse(text).map(show).as_deref(), Ok(text));
        }
        assert_eq!(parse("2m"), Ok(Duration::from_secs(120)));
        assert_eq!(parse("2d"), parse("48h"));
        for wrong in [
            "",
            "s",
            "30",
            "3.5s",
            "-1s",
            "99999999999999999999s",
            "18446744073709551615h",
            "3 s",
        ] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
