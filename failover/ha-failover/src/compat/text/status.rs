//! Status text that release 0.2.0 parses, or sends without typed fields.

/// 0.2.0 recognizes suspended I/O by this prefix, also in a summary from a peer.
const SUSPENDED: &str = "WRITES TO ";

/// The start of the summary for a resource whose I/O is suspended on `node`.
pub(crate) fn suspended_summary(resource: &str, node: &str) -> String {
    format!("{SUSPENDED}{resource} ARE SUSPENDED on {node}")
}

/// Whether the summary of an overview that 0.2.0 wrote reports suspended I/O.
pub(crate) fn reports_suspended_io(summary: &str) -> bool {
    summary.starts_with(SUSPENDED)
}

/// Identifies a problem that is known only as text, as all from 0.2.0 are.
/// Digits in names and volume numbers are kept.
pub(crate) fn without_counters(text: &str) -> String {
    let mut previous = "";
    let words = text.split_whitespace().filter(|word| {
        let is_volume = std::mem::replace(&mut previous, word) == "volume";
        is_volume || word.contains(char::is_alphabetic)
    });
    words.collect::<Vec<_>>().join(" ")
}
