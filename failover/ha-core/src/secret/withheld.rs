//! Masks in logs what was masked in configuration files.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::IpAddr;

use super::MASK;

/// Masking a shorter value would garble a log.
const MIN_LENGTH: usize = 4;

/// Words of commands and settings that logs need, and that are no secrets.
const COMMON: &str = "address backup bash bridge btrfs cifs config connect container containers \
    curl debug default device disk down drbd echo error failed failover false file host http https \
    info kernel level link linux local mail masked memory mode mount name network node none null \
    password path peer primary proc read reboot resource restart root route sbin secondary secret \
    service split-brain start state status stop store sync system systemd test time timeout token \
    true type user username write";

/// In free text, the word after one that contains any of these is a value.
const BEFORE_SECRET: [&str; 7] = ["basic", "bearer", "key", "pass", "psk", "secret", "token"];

/// The values that were masked in configuration files, so that logs do not reveal them.
///
/// Most of what such a file loses is no secret. So a word stays in a log if it is shorter than four
/// bytes, common, an IP address, or visible elsewhere in the masked files.
#[derive(Clone, Default)]
pub struct Withheld {
    values: HashSet<String>,
    /// The lengths of the values, by their first bytes.
    lengths: HashMap<[u8; MIN_LENGTH], BTreeSet<usize>>,
    /// In lower case.
    harmless: HashSet<String>,
}

impl Withheld {
    /// Exempts the words of a text that is published anyway.
    pub fn add_harmless(&mut self, text: &str) {
        let pieces = parts(text).flat_map(|part| part.split('.'));
        self.harmless.extend(pieces.map(str::to_lowercase));
    }

    /// Masks the withheld values in a log, and what looks like a password.
    #[must_use]
    pub fn mask_log(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for value in drbd_conf::secret_values(&text).into_iter().rev() {
            text.replace_range(value, MASK);
        }
        let words = text.split_inclusive(ends_word);
        self.mask_values(&words.map(without_credentials).collect::<String>())
    }

    /// Masks the withheld values in the string values of JSON, which stays valid.
    #[must_use]
    pub fn mask_json(&self, mut json: &str) -> String {
        let mut masked = String::new();
        while let Some(start) = json.find('"') {
            let (before, rest) = json.split_at(start);
            masked.push_str(&self.mask_values_outside_json(before));
            let mut strings = serde_json::Deserializer::from_str(rest).into_iter::<String>();
            let Some(Ok(text)) = strings.next() else {
                return masked + &self.mask_log(rest);
            };
            let (literal, after) = rest.split_at(strings.byte_offset());
            let new = self.mask_values(&text);
            if new == text || after.starts_with(':') {
                masked.push_str(literal);
            } else {
                masked.push_str(&serde_json::Value::from(new).to_string());
            }
            json = after;
        }
        masked + &self.mask_values_outside_json(json)
    }

    /// Covers a masked value or command, and each of its words.
    pub fn add_value(&mut self, value: &str) {
        self.add(value.trim().trim_matches(['"', '\'']));
        value
            .split_whitespace()
            .for_each(|word| self.add_word(word));
    }

    /// Covers those words of a comment that do not look like prose, or stand where a value would.
    pub fn add_prose(&mut self, text: &str) {
        let mut is_value = false;
        for word in text.split_whitespace() {
            if is_value || word.contains(['=', '@']) {
                self.add_word(word);
            } else {
                let unusual = parts(word).filter(|part| !is_ordinary(part));
                unusual.for_each(|part| self.add(part));
            }
            let lower = word.to_lowercase();
            is_value = is_value && matches!(word, "=" | "is" | "was")
                || word.starts_with('-')
                || BEFORE_SECRET.iter().any(|sign| lower.contains(sign));
        }
    }

    fn add_word(&mut self, word: &str) {
        let word = word.trim_matches(['"', '\'', ';', ',']);
        let value = match word.split_once('=') {
            // Not the padding of Base64.
            Some((_, value)) if !value.trim_matches('=').is_empty() => value,
            _ if word.starts_with("--") => return,
            _ if word.starts_with('-') => word.get(2..).unwrap_or_default(),
            _ => word.strip_prefix("0x").unwrap_or(word),
        };
        self.add(word);
        self.add(value.trim_matches(['"', '\'']));
        for part in parts(value) {
            self.add(part);
            part.split('.').for_each(|piece| self.add(piece));
        }
    }

    fn add(&mut self, value: &str) {
        if let Some(start) = value.as_bytes().first_chunk() {
            self.lengths.entry(*start).or_default().insert(value.len());
            self.values.insert(value.to_owned());
        }
    }

    fn is_harmless(&self, value: &str) -> bool {
        let is_known = |part: &str| {
            let part = part.to_lowercase();
            self.harmless.contains(&part) || COMMON.split_whitespace().any(|word| word == part)
        };
        let address = value
            .split_once('/')
            .filter(|(_, prefix)| prefix.parse::<u8>().is_ok());
        let address = address.map_or(value, |(address, _)| address);
        address.parse::<IpAddr>().is_ok()
            || parts(value).flat_map(|part| part.split('.')).all(is_known)
    }

    /// For the text between strings: punctuation and numbers, or a program's error message.
    fn mask_values_outside_json(&self, text: &str) -> String {
        if text.contains(char::is_alphabetic) && !text.trim_start().starts_with([':', '[', ',']) {
            return self.mask_values(text);
        }
        text.to_owned()
    }

    fn mask_values(&self, text: &str) -> String {
        let mut masked = String::with_capacity(text.len());
        // The end of the values found so far, which can overlap.
        let mut end = 0;
        for (at, c) in text.char_indices() {
            if let Some(length) = self.longest_at(text, at) {
                masked.push_str(if at >= end { MASK } else { "" });
                end = end.max(at + length);
            } else if at >= end {
                masked.push(c);
            }
        }
        masked
    }

    fn longest_at(&self, text: &str, at: usize) -> Option<usize> {
        let (before, rest) = text.split_at(at);
        let lengths = self.lengths.get(rest.as_bytes().first_chunk()?)?;
        lengths.iter().rev().copied().find(|length| {
            rest.split_at_checked(*length)
                .is_some_and(|(value, after)| {
                    // A short word or number is often a part of another one.
                    let is_inside = before.ends_with(char::is_alphanumeric)
                        || after.starts_with(char::is_alphanumeric);
                    let is_chance = is_inside && value.len() < 8 && is_ordinary(value);
                    self.values.contains(value) && !is_chance && !self.is_harmless(value)
                })
        })
    }
}

impl std::fmt::Debug for Withheld {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Withheld").finish_non_exhaustive()
    }
}

/// The parts of a text between blanks and the signs that structure commands, options and URLs.
fn parts(text: &str) -> impl Iterator<Item = &str> {
    let separates = |c: char| c.is_whitespace() || "\"'`\\/:;,=@%?&|#()[]{}<>".contains(c);
    let parts = text.split(separates).map(|part| part.trim_matches('.'));
    parts.filter(|part| !part.is_empty())
}

/// Whether a word could be one of a sentence, or a small number.
fn is_ordinary(word: &str) -> bool {
    word.split(['-', '_', '.']).all(|part| {
        let is_word = part.chars().all(char::is_alphabetic)
            && (part.chars().skip(1).all(char::is_lowercase)
                || part.chars().all(char::is_uppercase));
        is_word && part.len() <= 16 || part.len() <= 5 && part.chars().all(|c| c.is_ascii_digit())
    })
}

fn ends_word(c: char) -> bool {
    c == ',' || c.is_whitespace()
}

/// Masks a password in an option or a URL. `piece` is a word and the character after it.
fn without_credentials(piece: &str) -> String {
    const KEYS: [&str; 7] = [
        "pass=",
        "passwd=",
        "password=",
        "password2=",
        "secret=",
        "token=",
        "key=",
    ];
    let word = piece
        .trim_end_matches(ends_word)
        .trim_end_matches(['"', ';']);
    let lower = word.to_ascii_lowercase();
    let after = |key: &&str| Some(lower.find(key)? + key.len());
    let value = KEYS.iter().filter_map(after).min();
    // CIFS also takes `user=NAME%PASSWORD`.
    match value.or_else(|| after(&"%").filter(|_| lower.contains("user"))) {
        Some(at) => format!("{}{MASK}{}", &word[..at], &piece[word.len()..]),
        None if word.contains("://") => super::url(piece),
        None => piece.to_owned(),
    }
}
