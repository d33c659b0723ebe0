//! The last used placement, as a replacement for a file that can no longer be used.
//!
//! Only the mount point, the containers and their deadlines are needed to stop a running service.
//! Each operation saves a copy of the file in the resource's state directory. Commands that only
//! read the state or stop a service use that copy if the file is broken, is missing, or no longer
//! has the resource. The last line of a copy names the file, so that it never replaces an unrelated
//! one.

use std::fs;
use std::path::{Path, PathBuf};

use bounded_read::Limit;

use super::{DEFAULT_PATH, Local, Placement};
use crate::base::error::{Error, ErrorKind, Result};
use crate::stored;

const FILE: &str = stored::LAST_PLACEMENT.name;
/// Precedes the path of the original in a copy.
const ORIGIN: &str = "\n# Copied by failover from ";

impl Placement {
    /// Like [`Placement::load`], for commands that only read the state or stop a service: if the
    /// file cannot be used, or does not have the resource `only`, this returns the last used
    /// version, and [`Placement::unusable`] says why.
    ///
    /// # Errors
    ///
    /// As for [`Placement::load`], if no placement was used before.
    pub fn load_or_last(path: impl AsRef<Path>, only: Option<&str>) -> Result<Self> {
        Self::load_or_kept(path.as_ref(), only, &Local::default().state_dir)
    }

    /// Like [`Placement::load_or_last`], but also accepts a copy that was made from another file.
    pub fn load_or_last_of(path: &Path, resource: &str) -> Result<Self> {
        Self::load_or_last(path, Some(resource)).or_else(|error| {
            let unusable = Some(error.chain());
            let last = kept_in(&Local::default().state_dir, Some(resource), |_| true);
            last.map(|last| Placement { unusable, ..last }).ok_or(error)
        })
    }

    /// Appends the path of the file to the text, unless the file is itself a kept copy.
    pub(super) fn note_origin(&mut self, path: &Path) {
        let dirs = [self.local.state_dir.clone(), Local::default().state_dir];
        let is_copy = |name| dirs.iter().any(|dir| dir.join(name).join(FILE) == path);
        if !self.resources.iter().any(|r| is_copy(&r.name)) {
            self.text.extend([ORIGIN, &origin(path)]);
        }
    }

    fn load_or_kept(path: &Path, only: Option<&str>, default_dir: &Path) -> Result<Self> {
        let loaded = match Self::load(path) {
            Ok(loaded) => match only.map(|name| loaded.resource(name)) {
                Some(Err(missing)) => Err(missing),
                _ => return Ok(loaded),
            },
            failed => failed,
        };
        let Err(error) = loaded else { return loaded };
        let bytes = bounded_read::read(path, Limit::CONFIG).unwrap_or_default();
        // The file may be invalid because of its encoding, and still name its state directory.
        let (text, ..) = encoding_rs::UTF_8.decode(&bytes);
        let (named, origin) = (state_dir(&text), origin(path));
        let is_default = path == Path::new(DEFAULT_PATH);
        let mut places = Vec::from_iter(named.as_deref());
        // The default directory has a copy as well, because a missing file cannot name another one.
        places.extend((named.is_none() || is_default).then_some(default_dir));
        places.dedup();
        let related = |copy: &Placement| {
            // Release 0.2.0 recorded no origin.
            let from = copy.text.rsplit_once(ORIGIN).map(|(_, from)| from);
            let quotes = |word: &Path| text.split(['"', '\'']).any(|w| Path::new(w) == word);
            let same_store = copy
                .resources
                .iter()
                .all(|r| quotes(r.name.as_ref()) && quotes(&r.mount));
            from.map_or(is_default, |from| from == origin)
                || same_store && copy.local.state_dir == named.as_deref().unwrap_or(default_dir)
        };
        match places
            .iter()
            .find_map(|place| kept_in(place, only, related))
        {
            Some(mut last) => {
                last.unusable = Some(error.chain());
                Ok(last)
            }
            None => {
                let places: Vec<_> = places.iter().map(|p| p.display().to_string()).collect();
                let remedy = error.hint().map(|remedy| format!("{remedy}. "));
                let remedy = format!(
                    "{}No last good copy is in {}; if `local.state_dir` was another \
                     directory, use STATE_DIR/RESOURCE/{FILE} as the placement file",
                    remedy.unwrap_or_default(),
                    places.join(" or "),
                );
                Err(error.remedy(remedy))
            }
        }
    }
}

/// The end of the line that names the original.
fn origin(path: &Path) -> String {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    format!("{}\n", node_ops::shown(&absolute))
}

/// The placements in the copies of a state directory, for one resource or for all.
fn kept_in(
    state_dir: &Path,
    only: Option<&str>,
    related: impl Fn(&Placement) -> bool,
) -> Option<Placement> {
    let names = match only {
        Some(name) => vec![name.to_owned()],
        None => subdirectories(state_dir),
    };
    let mut last: Option<Placement> = None;
    for name in names {
        let copy = state_dir.join(&name).join(FILE);
        let text = bounded_read::read_to_string(copy, Limit::CONFIG).unwrap_or_default();
        let Ok(mut kept) = Placement::parse(&text, FILE) else {
            continue;
        };
        kept.resources.retain(|r| r.name == name);
        if kept.resources.is_empty() || !related(&kept) {
            continue;
        }
        match &mut last {
            None => last = Some(kept),
            Some(last) => last.resources.append(&mut kept.resources),
        }
    }
    last
}

/// Saves the text of a placement in a resource's state directory for [`Placement::load_or_last`].
pub fn keep(text: &str, dir: &Path) -> Result<()> {
    let copy = dir.join(FILE);
    if bounded_read::read_to_string(&copy, Limit::CONFIG).is_ok_and(|old| old == text) {
        return Ok(());
    }
    node_ops::files::replace(&copy, text.as_bytes()).map_err(|e| Error::host(ErrorKind::State, e))
}

/// The state directory that a file names, even if the rest cannot be used.
fn state_dir(text: &str) -> Option<PathBuf> {
    let named = |table: &toml::Table| Some(PathBuf::from(table.get("state_dir")?.as_str()?));
    let whole = toml::from_str::<toml::Table>(text).ok();
    let in_local = whole.and_then(|table| named(table.get("local")?.as_table()?));
    // If the file has an error elsewhere, this line is still right.
    let mut lines = text.split(['\n', '\r']).map(|line| line.trim_start());
    let alone = || {
        lines.find_map(|line| {
            let line = line.strip_prefix("local.").unwrap_or(line);
            named(&toml::from_str(line).ok()?)
        })
    };
    in_local.or_else(alone)
}

fn subdirectories(dir: &Path) -> Vec<String> {
    let Ok(entries) = fs::read_dir(dir) else {
        return Vec::new();
    };
    let mut names: Vec<_> = entries
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect();
    names.sort();
    names
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn last_good_copy_of_an_unrelated_placement_is_never_used() {
        let dir = tempfile::tempdir().unwrap();
        let [ours, other, default_dir] = ["ours", "other", "default"].map(|n| dir.path().join(n));
        let text = format!(
            "version = 1\nlocal.state_dir = {default_dir:?}\n[[resource]]\nname = 'r0'\nmount = '/srv/a'\nlxcpath = '/srv/a/c'\n\
             owner = 'a'\nnodes.a.address = '10.0.0.1'\nnodes.b.address = '10.0.0.2'\n"
        );
        fs::write(&ours, &text).unwrap();
        let with_origin = Placement::load(&ours).unwrap().text;
        fs::remove_file(&ours).unwrap();
        fs::create_dir_all(default_dir.join("r0")).unwrap();
        let found = |path| Placement::load_or_kept(path, None, &default_dir).is_ok();
        // Release 0.2.0 kept the bare text.
        for copy in [&text, &with_origin] {
            keep(copy, &default_dir.join("r0")).unwrap();
            assert!(!found(&other), "a file that does not exist");
            for (content, related) in [
                (text.replace("/default", "/elsewhere"), false),
                (text.replace("/srv/a", "/srv/ab"), false),
                (String::new(), false),
                (text.clone(), true),
            ] {
                fs::write(&other, format!("{content}broken")).unwrap();
                assert_eq!(found(&other), related, "{content}");
            }
            fs::remove_file(&other).unwrap();
        }
        assert!(found(&ours), "the original was deleted");
    }

    #[test]
    fn state_directory_is_found_in_a_file_with_bare_cr_line_ends() {
        let found = state_dir("version = 1\rlocal.state_dir = '/state'\r");
        assert_eq!(found, Some("/state".into()));
    }

    #[test]
    fn broken_placement_falls_back_to_the_last_good_copy() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("placement.toml");
        let state = dir.path().join("state");
        let resource = |name: &str| {
            format!(
                "[[resource]]\nname = \"{name}\"\nmount = \"/srv/{name}\"\nlxcpath = \"/srv/{name}/c\"\n\
                 owner = \"node1\"\nnodes.node1.address = \"10.0.0.1\"\nnodes.node2.address = \"10.0.0.2\"\n"
            )
        };
        let head = format!(
            "version = 1\n[local]\nstate_dir = \"{}\"\n",
            state.display()
        );
        let text = head.clone() + &resource("r0") + &resource("r1");
        fs::write(&path, &text).unwrap();
        let good = Placement::load(&path).unwrap();
        assert_eq!(Placement::load_or_last(&path, None).unwrap(), good);
        let broken = head.clone() + &resource("r0").replace("/srv/r0/c", "/elsewhere");
        fs::write(&path, &broken).unwrap();
        let error = Placement::load(&path).unwrap_err().chain();
        // Nothing was used before.
        assert_eq!(
            Placement::load_or_last(&path, None).unwrap_err().chain(),
            error
        );
        for name in ["r0", "r1"] {
            fs::create_dir_all(state.join(name)).unwrap();
            keep(&good.text, &state.join(name)).unwrap();
        }
        let last = Placement::load_or_last(&path, None).unwrap();
        assert_eq!(last.resources, good.resources);
        assert_eq!(last.unusable, Some(error));
        // Not valid TOML any more.
        fs::write(&path, text.replace("name = \"r1\"", "name = r1\"")).unwrap();
        let last = Placement::load_or_last(&path, None).unwrap();
        assert_eq!(last.resources, good.resources);
        let one = Placement::load_or_last(&path, Some("r1")).unwrap();
        assert_eq!(one.resources, [good.resources[1].clone()]);
        // A valid file that no longer has the resource.
        fs::write(&path, head + &resource("r1")).unwrap();
        let gone = Placement::load_or_last(&path, Some("r0")).unwrap();
        assert_eq!(gone.resources, [good.resources[0].clone()]);
        assert!(gone.unusable.unwrap().contains("r0"));
        assert_eq!(
            Placement::load_or_last(&path, Some("r1")).unwrap().unusable,
            None
        );
        fs::remove_file(state.join("r0").join(FILE)).unwrap();
        assert!(Placement::load_or_last(&path, Some("r0")).is_err());
    }
}
