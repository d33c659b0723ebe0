//! Netplan's YAML, in block style. A mapping in flow style is masked as one value.

use super::masker::{Masker, split_while, trimmed, unquoted};
use super::shape::{among, is_address, is_flag, is_keyword, is_name, is_number};

/// The keys below these are names of interfaces.
const DEVICES: &str = "bonds bridges dummy-devices ethernets modems nm-devices tunnels \
    virtual-ethernets vlans vrfs wifis";
const GROUPS: &str = "match nameservers network parameters routes";
const NAMES: &str = "interfaces link name primary renderer set-name";
/// These take addresses, numbers and flags.
const SETTINGS: &str = "accept-ra addresses dhcp4 dhcp6 forward-delay gateway4 gateway6 id \
    macaddress metric mtu optional stp table to version via";
/// These are named, and everything below them is masked.
const PRIVATE: &str = "access-points auth key keys networkmanager password peers pin";

/// What may be in the value of a key, and in the lines below it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Keys,
    Devices,
    Names,
    Keyword,
    Settings,
    Private,
}

pub(super) fn mask(out: &mut Masker<'_>, text: &str) {
    // The keys above the line, with their indentation.
    let mut above: Vec<(usize, Content)> = Vec::new();
    for line in text.split_inclusive('\n') {
        let (indent, content, end) = trimmed(line);
        let is_item = content.starts_with("- ");
        let (dashes, content) = split_while(content, |c| is_item && matches!(c, '-' | ' '));
        out.keep(indent);
        out.keep(dashes);
        if content.is_empty() || content.starts_with('#') {
            out.hide_rest(content);
        } else {
            let depth = indent.len() + dashes.len();
            above.truncate(above.partition_point(|(outer, _)| *outer < depth));
            let parent = above.last().map_or(Content::Keys, |(_, content)| *content);
            above.push((depth, entry(out, content, parent)));
        }
        out.keep(end);
    }
}

/// Masks a line, and returns what the lines below it may have.
fn entry(out: &mut Masker<'_>, line: &str, parent: Content) -> Content {
    let is_pair = |(_, value): &(&str, &str)| value.is_empty() || value.starts_with([' ', '\t']);
    let pair = line.split_once(':').filter(is_pair);
    let (Some((key, value)), Content::Keys | Content::Devices) = (pair, parent) else {
        values(out, line, parent);
        return Content::Private;
    };
    let content = match unquoted(key.trim_end()).1 {
        name if parent == Content::Devices && is_name(name) => Content::Keys,
        name if among(DEVICES, name) => Content::Devices,
        name if among(GROUPS, name) => Content::Keys,
        name if among(NAMES, name) => Content::Names,
        name if among(SETTINGS, name) => Content::Settings,
        "mode" => Content::Keyword,
        name if among(PRIVATE, name) => Content::Private,
        _ => {
            out.hide_prose(key);
            out.keep(":");
            out.hide_rest(value);
            return Content::Private;
        }
    };
    out.keep(key);
    out.keep(":");
    values(out, value, content);
    match value.trim_start().chars().next() {
        None | Some('#' | '&') => content,
        // The lines below continue this value.
        Some(_) => Content::Private,
    }
}

fn values(out: &mut Masker<'_>, text: &str, content: Content) {
    let harmless = |value: &str| match (content, unquoted(value).1) {
        (Content::Private, _) => false,
        (_, "" | "{}" | "---") => true,
        (Content::Names, value) => is_name(value),
        (Content::Keyword, value) => is_keyword(value),
        (Content::Settings, value) => {
            is_address(value) || is_number(value) || is_flag(value) || value == "default"
        }
        (Content::Keys | Content::Devices, _) => false,
    };
    let mut more = true;
    out.words(text, |_, word| {
        let expected = std::mem::replace(&mut more, word.ends_with([',', '[']));
        word == "]" || expected && word.split(['[', ',', ']']).all(harmless)
    });
}
