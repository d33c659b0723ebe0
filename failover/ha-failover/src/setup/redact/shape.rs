//! The shapes of harmless values. A shape counts only where a keyword expects it.

/// Whether a list with blanks between its entries has a word.
pub(super) fn among(list: &str, word: &str) -> bool {
    list.split_ascii_whitespace().any(|known| known == word)
}

fn consists_of(word: &str, class: fn(char) -> bool, signs: &str) -> bool {
    !word.is_empty() && word.chars().all(|c| class(c) || signs.contains(c))
}

/// A number, perhaps with a unit, or a range or list of numbers.
pub(super) fn is_number(word: &str) -> bool {
    let digits = word.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let hex = word.strip_prefix("0x").filter(|hex| hex.len() <= 8);
    hex.is_some_and(|hex| consists_of(hex, |c| c.is_ascii_hexdigit(), ""))
        || word.len() - digits.len() <= 3
            && digits.contains(|c: char| c.is_ascii_digit())
            && consists_of(digits, |c| c.is_ascii_digit(), "+-.,%")
}

pub(super) fn is_flag(word: &str) -> bool {
    among("0 1 false no off on true yes", &word.to_ascii_lowercase())
}

/// An IP address, network or MAC address, valid or not.
pub(super) fn is_address(word: &str) -> bool {
    word.contains(['.', ':']) && consists_of(word, |c| c.is_ascii_hexdigit(), ".:/xX")
}

/// A value from a fixed set, such as `veth` or `balance-rr`.
pub(super) fn is_keyword(word: &str) -> bool {
    let class = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    word.len() <= 32 && consists_of(word, class, "-_.:+")
}

/// The name of a variable or of a setting.
pub(super) fn is_identifier(word: &str) -> bool {
    word.len() <= 64 && consists_of(word, |c| c.is_ascii_alphanumeric(), "-_.")
}

/// The name of a host, an interface or a similar object, or a pattern for it.
pub(super) fn is_name(word: &str) -> bool {
    word.len() <= 64 && consists_of(word, char::is_alphanumeric, "-_.:+*")
}

/// A path, or a pattern for it. A URL is none.
pub(super) fn is_path(word: &str) -> bool {
    let has_login = word.contains('@') && (word.contains(':') || word.starts_with("//"));
    consists_of(word, char::is_alphanumeric, "/-_.:+*@~[]\\") && !word.contains("://") && !has_login
}

pub(super) fn is_absolute_path(word: &str) -> bool {
    word.starts_with('/') && is_path(word)
}

/// Whether a word is a known one with a typing error at most.
pub(super) fn resembles(word: &str, known: &str) -> bool {
    let allowed = if known.len() < 6 { 1 } else { 2 };
    let bytes = |text: &str| text.as_bytes().to_ascii_lowercase();
    word.len().abs_diff(known.len()) <= allowed
        && strsim::generic_levenshtein(&bytes(word), &bytes(known)) <= allowed
}
