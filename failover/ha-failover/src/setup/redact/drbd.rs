//! drbd.conf. The text need not be valid, and keeps its syntax errors.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use drbd_conf::Section;

use super::command;
use super::masker::{MASKED, Masker, split_while};
use super::shape::{is_name, is_number, resembles};

/// The keywords that are not options, by what follows them.
const STATEMENTS: [(&str, Expect); 4] = [
    (
        "after compression connection cpu-mask cram-hmac-alg csums-alg data-integrity-alg device \
         disk flexible-meta-disk host include meta-disk resource resync-after template-file \
         transport verify-alg",
        Expect::Name,
    ),
    (
        "become-primary-on hosts ignore-on on stacked-on-top-of",
        Expect::Names,
    ),
    (
        "address alternate-link-address floating inside outside outside-address",
        Expect::Address,
    ),
    (
        "cmd-timeout-long cmd-timeout-medium cmd-timeout-short common connection-mesh \
         dialog-refresh disable-ip-verification discard-my-data global handlers minor minor-count \
         net node-id options path plugin port proxy require-drbd-module-version-eq \
         require-drbd-module-version-ge require-drbd-module-version-gt \
         require-drbd-module-version-le require-drbd-module-version-lt \
         require-drbd-module-version-ne skip stacked-timeouts startup syncer tentative tiebreaker \
         udev-always-use-vnr usage-count via volume level lz4 lzma zlib zstd",
        Expect::Values,
    ),
];
const VALUES: &str = "ask internal ipv4 ipv6 none sci sdp ssocks";

/// What may come next in a statement.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expect {
    Keyword,
    /// One name or path.
    Name,
    Names,
    Address,
    /// Numbers, and the words that options take.
    Values,
    Handler,
    /// Nothing that is harmless.
    Private,
}

struct Vocabulary {
    keywords: BTreeMap<String, Expect>,
    /// In lower case.
    values: BTreeSet<String>,
}

static VOCABULARY: LazyLock<Vocabulary> = LazyLock::new(|| {
    let mut keywords = BTreeMap::new();
    let mut values: BTreeSet<_> = VALUES.split(' ').map(str::to_owned).collect();
    for (section, name, words) in drbd_conf::every_option() {
        let expect = match section {
            Section::Handlers => Expect::Handler,
            _ if name == "shared-secret" => Expect::Private,
            _ => Expect::Values,
        };
        keywords.insert(name, expect);
        values.extend(words.iter().map(|word| word.to_ascii_lowercase()));
    }
    for (names, expect) in STATEMENTS {
        let names = names.split_ascii_whitespace();
        keywords.extend(names.map(|name| (name.to_owned(), expect)));
    }
    Vocabulary { keywords, values }
});

pub(super) fn mask(out: &mut Masker<'_>, text: &str) {
    let secrets = drbd_conf::secret_values(text);
    let mut expect = Expect::Keyword;
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        // A secret without quotes may have any character.
        let at = text.len() - rest.len();
        let secret = secrets.binary_search_by_key(&at, |secret| secret.start);
        let secret = secret.ok().map(|index| secrets[index].len());
        let (token, after) = rest.split_at(secret.unwrap_or_else(|| token_length(rest, first)));
        rest = after;
        match first {
            _ if secret.is_some() => {
                out.hide(token);
                expect = Expect::Private;
            }
            // drbd-conf notices a file whose lines end with a carriage return only.
            '#' => token.split_inclusive('\r').for_each(|c| out.comment(c)),
            ';' | '{' | '}' => {
                out.keep(token);
                expect = Expect::Keyword;
            }
            _ if is_separator(first) => out.keep(token),
            '"' => expect = string(out, token, expect),
            _ if is_in_word(first) => expect = word(out, token, expect),
            // A syntax error, whose remedy depends on this character.
            _ => {
                let (sign, text) = token.split_at(first.len_utf8());
                let is_named = matches!(first, '\0' | '\'' | '=' | '`' | '\u{2018}'..='\u{201e}');
                out.keep(if is_named { sign } else { "?" });
                out.omit(token);
                out.hide(text);
                expect = Expect::Private;
            }
        }
    }
}

fn token_length(text: &str, first: char) -> usize {
    let length = |wanted: fn(char) -> bool| split_while(text, wanted).0.len();
    match first {
        '#' => length(|c| c != '\n'),
        '"' => string_length(text).unwrap_or_else(|| length(|c| c != '\n')),
        _ if is_separator(first) || ";{}".contains(first) => first.len_utf8(),
        _ if is_in_word(first) => length(is_in_word),
        _ => length(|c| !c.is_whitespace() && !";{}".contains(c)),
    }
}

/// The length of a string with its quotes, if it ends in its line.
fn string_length(text: &str) -> Option<usize> {
    let mut escaped = false;
    for (at, c) in text.char_indices().skip(1).take_while(|(_, c)| *c != '\n') {
        if c == '"' && !escaped {
            return Some(at + 1);
        }
        escaped = c == '\\' && !escaped;
    }
    None
}

fn is_in_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || "/._-%".contains(c)
}

fn is_separator(c: char) -> bool {
    c.is_whitespace() || ":[]\u{feff}\u{fffd}".contains(c)
}

fn word(out: &mut Masker<'_>, word: &str, expect: Expect) -> Expect {
    let Vocabulary { keywords, .. } = &*VOCABULARY;
    // A keyword also counts within a statement: the `;` before it may be missing.
    match (expect, keywords.get(word).copied()) {
        (Expect::Handler, _) => {
            command::mask(out, word);
            Expect::Private
        }
        (Expect::Keyword | Expect::Values | Expect::Address, Some(next))
        | (Expect::Names, Some(next @ (Expect::Handler | Expect::Private))) => {
            out.keep(word);
            next
        }
        (Expect::Keyword, None) => {
            out.keep_if(keywords.keys().any(|known| resembles(word, known)), word);
            Expect::Private
        }
        _ => value(out, word, expect),
    }
}

fn string(out: &mut Masker<'_>, token: &str, expect: Expect) -> Expect {
    let is_closed = string_length(token).is_some();
    let (text, quote) = token[1..].split_at(token.len() - 1 - usize::from(is_closed));
    out.keep("\"");
    let next = match expect {
        Expect::Handler => {
            handler(out, text);
            Expect::Private
        }
        _ if is_closed => value(out, text, expect),
        _ => value(out, text, Expect::Private),
    };
    out.keep(quote);
    next
}

fn value(out: &mut Masker<'_>, text: &str, expect: Expect) -> Expect {
    let is_value = || is_number(text) || VOCABULARY.values.contains(&text.to_ascii_lowercase());
    let (harmless, next) = match expect {
        Expect::Name => (!text.contains("://") && !text.contains('='), Expect::Values),
        Expect::Names => (is_name(text), expect),
        Expect::Address => (is_value() || is_address_part(text), expect),
        Expect::Values => (is_value(), expect),
        Expect::Keyword | Expect::Handler | Expect::Private => (false, expect),
    };
    out.keep_if(harmless, text);
    if harmless { next } else { Expect::Private }
}

/// A part of an address between colons, perhaps with its scope, or a whole address in quotes.
fn is_address_part(text: &str) -> bool {
    let (address, scope) = text.split_once('%').unwrap_or((text, "0"));
    let is_group = |group: &str| group.len() <= 5 && group.chars().all(|c| c.is_ascii_hexdigit());
    address.split(['.', ':']).all(is_group) && is_name(scope)
}

/// `doctor` tells a call of `drbd-helper` from other handlers by the program, and by whether
/// another command follows.
fn handler(out: &mut Masker<'_>, command: &str) {
    let rest = command::keep_program(out, command);
    let is_event = VOCABULARY.keywords.get(rest.trim()) == Some(&Expect::Handler);
    if is_event {
        out.keep(rest);
    } else if rest.len() < command.len() && rest.contains(command::is_operator) {
        out.omit(rest);
        out.keep(&format!(" {MASKED}; {MASKED}"));
    } else {
        out.hide(rest);
    }
}
