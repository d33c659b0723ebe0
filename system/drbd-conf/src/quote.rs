//! Quotes: which words need them so that `drbdadm` reads them.

use crate::schema::{self, Kind};

/// The words that the scanners of `drbdadm`, of 8.4 and of 9, treat as keywords wherever they
/// appear. As a name or a text they need quotes.
const KEYWORDS: &[&str] = &[
    "_cstate",
    "_peer_node_id",
    "_remote_host",
    "_this_host",
    "_unknown",
    "address",
    "after",
    "after-resync-target",
    "after-sb-0pri",
    "after-sb-1pri",
    "after-sb-2pri",
    "al-extents",
    "al-updates",
    "allow-two-primaries",
    "alternate-link-address",
    "always-asbp",
    "ask",
    "become-primary-on",
    "before-resync-source",
    "before-resync-target",
    "bwlimit",
    "c-delay-target",
    "c-fill-target",
    "c-max-rate",
    "c-min-rate",
    "c-plan-ahead",
    "cmd-timeout-long",
    "cmd-timeout-medium",
    "cmd-timeout-short",
    "common",
    "compression",
    "congestion-extents",
    "congestion-fill",
    "connect-int",
    "connection",
    "connection-mesh",
    "cpu-mask",
    "cram-hmac-alg",
    "csums-after-crash-only",
    "csums-alg",
    "data-integrity-alg",
    "degr-wfc-timeout",
    "delay-probe-interval",
    "delay-probe-volume",
    "device",
    "dialog-refresh",
    "disable-ip-verification",
    "disable-write-same",
    "discard-my-data",
    "discard-zeroes-if-aligned",
    "disk",
    "disk-barrier",
    "disk-drain",
    "disk-flushes",
    "disk-timeout",
    "fence-peer",
    "fencing",
    "flexible-meta-disk",
    "floating",
    "global",
    "handlers",
    "hold-off-threshold",
    "host",
    "hosts",
    "ignore-on",
    "include",
    "initial-split-brain",
    "inside",
    "ipv4",
    "ipv6",
    "ko-count",
    "local-io-error",
    "max-bio-bvecs",
    "max-buffers",
    "max-epoch-size",
    "md-flushes",
    "memlimit",
    "meta-disk",
    "minor",
    "minor-count",
    "net",
    "no",
    "no-disk-barrier",
    "no-disk-drain",
    "no-disk-flushes",
    "no-md-flushes",
    "no-tcp-cork",
    "node-id",
    "on",
    "on-congestion",
    "on-io-error",
    "on-no-data-accessible",
    "options",
    "out-of-sync",
    "outdate-peer",
    "outdated-wfc-timeout",
    "outside",
    "outside-address",
    "path",
    "ping-int",
    "ping-timeout",
    "plugin",
    "port",
    "pri-lost",
    "pri-lost-after-sb",
    "pri-on-incon-degr",
    "protocol",
    "proxy",
    "rate",
    "rcvbuf-size",
    "read-balancing",
    "read-loops",
    "require-drbd-module-version-eq",
    "require-drbd-module-version-ge",
    "require-drbd-module-version-gt",
    "require-drbd-module-version-le",
    "require-drbd-module-version-lt",
    "require-drbd-module-version-ne",
    "resource",
    "resync-after",
    "resync-rate",
    "rr-conflict",
    "rs-discard-granularity",
    "sci",
    "sdp",
    "shared-secret",
    "size",
    "skip",
    "sndbuf-size",
    "socket-check-timeout",
    "split-brain",
    "ssocks",
    "stacked-on-top-of",
    "stacked-timeouts",
    "startup",
    "syncer",
    "tcp-cork",
    "template-file",
    "throttle-threshold",
    "tiebreaker",
    "timeout",
    "udev-always-use-vnr",
    "unfence-peer",
    "unplug-watermark",
    "usage-count",
    "use-bmbv",
    "use-rle",
    "verify-alg",
    "via",
    "volume",
    "wait-after-sb",
    "wfc-timeout",
    "yes",
];

/// The longest word without quotes.
const WORD_MAX: usize = 128;

/// Whether it has only characters of a bare word.
fn is_word(text: &str) -> bool {
    let part = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'/' | b'.' | b'_' | b'-');
    (1..=WORD_MAX).contains(&text.len()) && text.bytes().all(part)
}

/// `10`, `10M`: scanned as a number.
fn is_number(text: &str) -> bool {
    let digits = text.strip_suffix(['M', 'K', 'G', 's']).unwrap_or(text);
    (1..=8).contains(&digits.len()) && digits.bytes().all(|b| b.is_ascii_digit())
}

/// `10.0.0.1` or `9.2.18`: scanned as an address, or as the version of a module.
fn is_dotted(text: &str) -> bool {
    let parts: Vec<&str> = text.split('.').collect();
    let digits = |p: &&str| !p.is_empty() && p.bytes().all(|b| b.is_ascii_digit());
    match parts.len() {
        3 => parts.iter().all(digits),
        4 => parts.iter().all(|p| digits(p) && p.len() <= 3),
        _ => false,
    }
}

/// Whether every scanner reads it as a plain word, not as a number, an address or a keyword.
pub(crate) fn is_plain(text: &str) -> bool {
    is_word(text) && !is_number(text) && !is_dotted(text) && KEYWORDS.binary_search(&text).is_err()
}

fn in_quotes(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        if matches!(c, '"' | '\\') {
            out.push('\\');
        }
        out.push(c);
    }
    out.push('"');
    out
}

/// A name or a path, with quotes if it needs them.
pub(crate) fn quoted(text: &str) -> String {
    match is_plain(text) {
        true => text.to_owned(),
        false => in_quotes(text),
    }
}

/// The value of an option or another statement, with quotes if it needs them. `yes`, `no` and
/// numbers never have quotes.
pub(crate) fn value_of(keyword: &str, text: &str) -> String {
    let is_text = |kind: Kind| matches!(kind, Kind::Text(_) | Kind::Device);
    let mut specs = schema::SPECS.iter().filter(|s| s.name == keyword);
    let bare = is_number(text)
        || is_plain(text)
        || matches!(text, "yes" | "no" | "ask") && !specs.any(|s| is_text(s.kind));
    match bare {
        true => text.to_owned(),
        false => in_quotes(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keyword_table_is_sorted() {
        assert!(KEYWORDS.is_sorted());
    }

    #[test]
    fn names_that_look_like_keywords_numbers_or_addresses_are_quoted() {
        for plain in [
            "alpha",
            "r0",
            "1a",
            "a.b.c.d",
            "1.2",
            "1.2.3.4.5",
            "10k",
            "/dev/sda1",
        ] {
            assert_eq!(quoted(plain), plain);
        }
        for not in [
            "disk", "yes", "10.9.8.1", "9.2.18", "10", "10M", "", "a b", "a:b", "a\"b",
        ] {
            assert!(quoted(not).starts_with('"'), "{not}");
        }
        assert_eq!(quoted("a\"b\\"), r#""a\"b\\""#);
    }

    #[test]
    fn option_values_are_quoted_unless_drbdadm_needs_them_bare() {
        assert_eq!(value_of("tcp-cork", "no"), "no");
        assert_eq!(value_of("usage-count", "ask"), "ask");
        assert_eq!(value_of("split-brain", "no"), "\"no\"");
        assert_eq!(value_of("shared-secret", "net"), "\"net\"");
        assert_eq!(value_of("shared-secret", "10.0.0.1"), "\"10.0.0.1\"");
        assert_eq!(value_of("timeout", "60"), "60");
        assert_eq!(value_of("resync-rate", "10M"), "10M");
        assert_eq!(value_of("resync-after", "disk"), "\"disk\"");
    }
}
