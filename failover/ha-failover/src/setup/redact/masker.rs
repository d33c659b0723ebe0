//! Builds the masked copy of a text, piece by piece.

use ha_core::secret::Withheld;

/// What replaces a value. Unlike [`ha_core::secret::MASK`], it is a valid word in every format.
pub(super) const MASKED: &str = "masked";

/// The masked text so far.
pub(super) struct Masker<'a> {
    text: String,
    withheld: Option<&'a mut Withheld>,
}

impl<'a> Masker<'a> {
    pub(super) fn new(withheld: Option<&'a mut Withheld>) -> Self {
        let text = String::new();
        Masker { text, withheld }
    }

    pub(super) fn finish(self) -> String {
        if let Some(withheld) = self.withheld {
            withheld.add_harmless(&self.text);
        }
        self.text
    }

    pub(super) fn keep(&mut self, text: &str) {
        self.text.push_str(text);
    }

    /// Masks a value. Surrounding blanks, line breaks and their backslashes stay.
    pub(super) fn hide(&mut self, value: &str) {
        self.omit(value);
        self.replace(value);
    }

    /// Masks free text, whose ordinary words are no reason to mask a log.
    pub(super) fn hide_prose(&mut self, text: &str) {
        if let Some(withheld) = &mut self.withheld {
            withheld.add_prose(text);
        }
        self.replace(text);
    }

    /// Leaves a value out, without a replacement.
    pub(super) fn omit(&mut self, value: &str) {
        if let Some(withheld) = &mut self.withheld {
            withheld.add_value(value);
        }
    }

    pub(super) fn keep_if(&mut self, harmless: bool, text: &str) {
        if harmless {
            self.keep(text);
        } else {
            self.hide(text);
        }
    }

    /// Masks a comment after its sign.
    pub(super) fn comment(&mut self, comment: &str) {
        let (sign, text) = split_while(comment, |c| matches!(c, '#' | ';' | ' ' | '\t'));
        self.keep(sign);
        self.hide_prose(text);
    }

    /// Masks the rest of a line, which may be a comment.
    pub(super) fn hide_rest(&mut self, rest: &str) {
        if rest.trim_start().starts_with('#') {
            self.comment(rest);
        } else {
            self.hide(rest);
        }
    }

    /// Keeps words while they are harmless, and returns the rest. `harmless` gets their index.
    pub(super) fn keep_words<'t>(
        &mut self,
        mut text: &'t str,
        mut harmless: impl FnMut(usize, &'t str) -> bool,
    ) -> &'t str {
        for index in 0.. {
            let (gap, word, rest) = next_word(text);
            if word.is_empty() || word.starts_with('#') || !harmless(index, word) {
                break;
            }
            self.keep(gap);
            self.keep(word);
            text = rest;
        }
        text
    }

    /// Masks everything from the first word that is not harmless.
    pub(super) fn words<'t>(
        &mut self,
        text: &'t str,
        harmless: impl FnMut(usize, &'t str) -> bool,
    ) {
        let rest = self.keep_words(text, harmless);
        self.hide_rest(rest);
    }

    /// Masks the comment lines, and calls `setting` with each other line, trimmed.
    pub(super) fn lines(&mut self, text: &str, mut setting: impl FnMut(&mut Self, &str)) {
        for line in text.split_inclusive('\n') {
            self.line(line, &mut setting);
        }
    }

    /// Like [`Masker::lines`], where a backslash continues a line.
    pub(super) fn continued_lines(&mut self, text: &str, mut setting: impl FnMut(&mut Self, &str)) {
        let mut whole = String::new();
        for line in text.split_inclusive('\n') {
            let is_comment = whole.is_empty() && line.trim_start().starts_with(['#', ';']);
            whole.push_str(line);
            if is_comment || !line.trim_end().ends_with('\\') {
                self.line(&whole, &mut setting);
                whole.clear();
            }
        }
        self.line(&whole, &mut setting);
    }

    fn line(&mut self, line: &str, setting: &mut impl FnMut(&mut Self, &str)) {
        let (before, content, after) = trimmed(line);
        self.keep(before);
        if content.starts_with(['#', ';']) {
            self.comment(content);
        } else if !content.is_empty() {
            setting(self, content);
        }
        self.keep(after);
    }

    fn replace(&mut self, text: &str) {
        for line in text.split_inclusive('\n') {
            let (before, content, after) = trimmed(line);
            let continues = after.ends_with('\n') && content.ends_with('\\');
            self.keep(before);
            self.keep(match content {
                "" => "",
                "\\" if continues => "\\",
                _ => MASKED,
            });
            if continues && content != "\\" {
                self.keep(" \\");
            }
            self.keep(after);
        }
    }
}

/// Splits after the leading characters that are `wanted`.
pub(super) fn split_while(text: &str, wanted: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !wanted(c)).unwrap_or(text.len()))
}

/// The leading blanks, the content and the trailing blanks.
pub(super) fn trimmed(text: &str) -> (&str, &str, &str) {
    let (before, rest) = split_while(text, char::is_whitespace);
    let (content, after) = rest.split_at(rest.trim_end().len());
    (before, content, after)
}

/// The quote around a value, which may be empty, and what is inside.
pub(super) fn unquoted(value: &str) -> (&str, &str) {
    let inside = |quote| Some((quote, value.strip_prefix(quote)?.strip_suffix(quote)?));
    inside("\"").or_else(|| inside("'")).unwrap_or(("", value))
}

/// The gap before the first word, that word, and the rest. A continuation belongs to a gap.
pub(super) fn next_word(text: &str) -> (&str, &str, &str) {
    let is_gap = |(at, c): (usize, char)| {
        let after = || text[at + 1..].trim_start_matches([' ', '\t', '\r']);
        c.is_whitespace() || c == '\\' && after().starts_with('\n')
    };
    let mut chars = text.char_indices();
    let start = chars.find(|c| !is_gap(*c)).map_or(text.len(), |c| c.0);
    let end = chars.find(|c| is_gap(*c)).map_or(text.len(), |c| c.0);
    (&text[..start], &text[start..end], &text[end..])
}
