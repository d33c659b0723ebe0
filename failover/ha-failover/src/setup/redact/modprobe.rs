//! `/etc/modprobe.d`.

use super::command;
use super::masker::{Masker, next_word};
use super::shape::{among, is_absolute_path, is_flag, is_name, is_number};

/// The numeric parameters of DRBD, bonding and watchdogs.
const NUMBERS: &str = "allow_oos disable_sendpage heartbeat max_bonds miimon minor_count nowayout \
    proc_details protocol_version_min soft_margin soft_noboot soft_panic strict_names timeout";

pub(super) fn line(out: &mut Masker<'_>, line: &str) {
    let keyword = next_word(line).1;
    if !among("alias blacklist install options remove softdep", keyword) {
        return out.hide(line);
    }
    let mut rest = out.keep_words(line, |at, word| at < 2 && is_name(word));
    match keyword {
        "install" | "remove" => command::mask(out, rest),
        "alias" => out.words(rest, |at, word| at == 0 && is_name(word)),
        "softdep" => out.words(rest, |at, word| {
            among("pre: post:", word) || at > 0 && is_name(word)
        }),
        "options" => loop {
            let (gap, word, after) = next_word(rest);
            if word.is_empty() || word.starts_with('#') {
                break out.hide_rest(rest);
            }
            out.keep(gap);
            out.keep_if(is_harmless_parameter(word), word);
            rest = after;
        },
        _ => out.hide_rest(rest),
    }
}

fn is_harmless_parameter(word: &str) -> bool {
    match word.split_once('=') {
        Some(("usermode_helper", helper)) => helper == "disabled" || is_absolute_path(helper),
        Some((name, value)) => among(NUMBERS, name) && (is_number(value) || is_flag(value)),
        None => false,
    }
}
