//! Parses the sizes and addresses of a description.

use std::net::IpAddr;

use crate::error::{Error, ErrorKind, Result};

/// Reads a size like `256M`.
pub(crate) fn parse_size(text: &str) -> Result<u64> {
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let bytes = parse_size::Config::new()
        .with_binary()
        .parse_size(text)
        .ok();
    bytes
        .filter(|bytes| *bytes > 0 && unit.len() <= 1 && "KkMmGgTt".contains(unit))
        .filter(|bytes| bytes % 512 == 0 && *bytes <= i64::MAX.unsigned_abs())
        .ok_or_else(|| {
            Error::new(ErrorKind::Invalid, format!("size {text:?}"))
                .detail("want a number and K, M, G or T, a multiple of 512 bytes")
        })
}

/// Parses `ADDRESS/PREFIX`; an empty text means no address.
pub(crate) fn parse_address(text: &str) -> Result<Option<(IpAddr, u8)>> {
    if text.is_empty() {
        return Ok(None);
    }
    let parsed = text.split_once('/').and_then(|(address, prefix)| {
        let address: IpAddr = address.parse().ok()?;
        let prefix: u8 = prefix.parse().ok()?;
        (prefix <= if address.is_ipv4() { 32 } else { 128 }).then_some((address, prefix))
    });
    parsed.map(Some).ok_or_else(|| {
        Error::new(
            ErrorKind::Invalid,
            format!("address {text:?}: want IP/PREFIX"),
        )
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn sizes_with_binary_suffixes_are_parsed_and_malformed_ones_refused() {
        assert_eq!(parse_size("256M").unwrap(), 256 << 20);
        assert_eq!(parse_size("1024").unwrap(), 1024);
        assert_eq!(parse_size("2g").unwrap(), 2 << 30);
        for bad in [
            "",
            "M",
            "0M",
            "-1M",
            "1X",
            "1MB",
            "100",
            "99999999999T",
            "1 M",
        ] {
            assert_eq!(
                parse_size(bad).unwrap_err().kind(),
                ErrorKind::Invalid,
                "{bad:?}"
            );
        }
    }

    #[test]
    fn cidr_addresses_are_parsed_and_malformed_ones_refused() {
        assert_eq!(parse_address("").unwrap(), None);
        let (address, prefix) = parse_address("10.0.254.1/30").unwrap().unwrap();
        assert_eq!((address.to_string().as_str(), prefix), ("10.0.254.1", 30));
        assert!(parse_address("fd00::1/64").unwrap().is_some());
        for bad in [
            "10.0.0.1",
            "10.0.0.1/33",
            "fd00::1/129",
            "x/24",
            "10.0.0.1/",
        ] {
            assert_eq!(
                parse_address(bad).unwrap_err().kind(),
                ErrorKind::Invalid,
                "{bad:?}"
            );
        }
    }
}
