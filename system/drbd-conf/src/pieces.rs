//! A file's text in pieces of whole outermost statements, so that an edit costs only the size of its block.

use std::collections::HashMap;
use std::sync::OnceLock;

use crate::error::Problem;
use crate::syntax::{Body, Reader};

/// The words in front of a block.
type Head = Vec<String>;

#[derive(Clone, Default)]
pub(crate) struct Pieces {
    /// Each begins at the start of a line.
    pieces: Vec<String>,
    /// The piece of the first outermost block with each head.
    blocks: HashMap<Head, usize>,
    whole: OnceLock<String>,
}

impl Pieces {
    pub(crate) fn of(text: &str) -> Result<Pieces, Problem> {
        let (mut all, mut reader) = (Pieces::default(), Reader::of(text, 0));
        let (mut begun, mut ended) = (0, 0);
        while let Some(statement) = reader.next()? {
            if let Some(line_end) = text[ended..statement.span().start as usize].rfind('\n') {
                all.pieces.push(text[begun..=ended + line_end].to_owned());
                begun = ended + line_end + 1;
            }
            if matches!(statement.body, Body::Block(_)) {
                let head = statement.words.iter().map(|word| word.text.to_string());
                all.blocks.entry(head.collect()).or_insert(all.pieces.len());
            }
            ended = statement.end as usize;
        }
        all.pieces.push(text[begun..].to_owned());
        Ok(all)
    }

    pub(crate) fn whole(&self) -> &str {
        self.whole.get_or_init(|| self.pieces.concat())
    }

    fn position(&self, block: &[&str]) -> Option<usize> {
        let head: Head = block
            .first()?
            .split_whitespace()
            .map(str::to_owned)
            .collect();
        self.blocks.get(&head).copied()
    }

    /// The piece with this block, or else the whole text.
    pub(crate) fn around(&self, block: &[&str]) -> &str {
        self.position(block)
            .map_or_else(|| self.whole(), |at| &self.pieces[at])
    }

    /// Replaces the text [around](Self::around) a block. If more than the inside of blocks changes, nothing is
    /// replaced, and the error is the whole new text.
    pub(crate) fn replace(&mut self, block: &[&str], new: String) -> Result<(), String> {
        let Some(at) = self.position(block) else {
            return Err(new);
        };
        let heads = |text| Pieces::of(text).map(|pieces| pieces.blocks).ok();
        if heads(&new) != heads(&self.pieces[at]) {
            return Err(self.pieces[..at].concat() + &new + &self.pieces[at + 1..].concat());
        }
        self.pieces[at] = new;
        self.whole.take();
        Ok(())
    }
}
