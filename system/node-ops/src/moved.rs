//! Replaces paths in a text, for a copy in another place.

/// Returns the text with a path, and all paths below it, replaced by another one. A longer path that only contains this
/// one, or has the same beginning, is not changed.
///
/// A path begins at the start of the text, or after white space, a quote or one of `=:,;`; it ends in the same way or
/// with a slash. An empty path and `/` are not replaced.
///
/// ```
/// let text = b"lxc.hook.stop = '/srv/app/stop.sh' /srv/app2 /mnt/srv/app/x";
/// let moved = node_ops::with_path_moved(text, b"/srv/app", b"/new");
/// assert_eq!(moved, b"lxc.hook.stop = '/new/stop.sh' /srv/app2 /mnt/srv/app/x");
/// ```
#[must_use]
pub fn with_path_moved(text: &[u8], from: &[u8], to: &[u8]) -> Vec<u8> {
    if from.is_empty() || from == b"/" || from == to {
        return text.to_vec();
    }
    let around = |byte: u8| byte.is_ascii_whitespace() || b"=:,;\"'".contains(&byte);
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text;
    let mut before = None;
    while let Some((&first, tail)) = rest.split_first() {
        let begins = before.is_none_or(around);
        let after = rest.strip_prefix(from).filter(|after| {
            let next = after.first();
            next.is_none_or(|byte| around(*byte) || *byte == b'/')
        });
        match after {
            Some(after) if begins => {
                out.extend(to);
                before = from.last().copied();
                rest = after;
            }
            _ => {
                out.push(first);
                before = Some(first);
                rest = tail;
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_below_the_moved_directory_are_rewritten_but_not_similar_ones() {
        for (text, expected) in [
            ("/a/b", "/new"),
            ("/a/b\n", "/new\n"),
            (
                "x = /a/b/c:/a/b,/a/b;\"/a/b\"",
                "x = /new/c:/new,/new;\"/new\"",
            ),
            ("/a/bc /x/a/b /a/b.d a/b", "/a/bc /x/a/b /a/b.d a/b"),
            ("/a/b/a/b", "/new/a/b"),
            ("", ""),
        ] {
            let moved = with_path_moved(text.as_bytes(), b"/a/b", b"/new");
            assert_eq!(moved, expected.as_bytes(), "{text}");
        }
        assert_eq!(with_path_moved(b"/a /b", b"/", b"/new"), b"/a /b");
        assert_eq!(
            with_path_moved(b"\xff /a \xfe", b"/a", b"/\xfd"),
            b"\xff /\xfd \xfe"
        );
    }
}
