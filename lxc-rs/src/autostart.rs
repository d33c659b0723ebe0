//! Which containers should be started together, and in which order.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use crate::container::Container;
use crate::error::{Error, Result};
use crate::list::list;
use crate::path::{ContainerName, LxcPath};

/// The autostart settings of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Autostart {
    /// Its name.
    pub name: ContainerName,
    /// Whether it should be started (`lxc.start.auto`).
    pub auto: bool,
    /// Its groups (`lxc.group`).
    pub groups: Vec<OsString>,
    /// Lower ones start first (`lxc.start.order`).
    pub order: i32,
    /// How long to wait after it before the next one (`lxc.start.delay`).
    pub delay: Duration,
}

impl Container {
    /// The autostart settings in its configuration.
    ///
    /// # Errors
    ///
    /// As [`Container::config_item`].
    pub fn autostart(&self) -> Result<Autostart> {
        fn number<T: std::str::FromStr + Default>(text: Option<OsString>) -> T {
            let text = text.as_ref().and_then(|text| text.to_str());
            text.and_then(|text| text.parse().ok()).unwrap_or_default()
        }
        let delay = number(self.config_item("lxc.start.delay")?);
        Ok(Autostart {
            name: self.name().clone(),
            auto: number::<u32>(self.config_item("lxc.start.auto")?) == 1,
            groups: self.config_list("lxc.group")?,
            order: number(self.config_item("lxc.start.order")?),
            delay: Duration::from_secs(delay),
        })
    }
}

/// The result of [`autostart`].
#[derive(Debug)]
#[non_exhaustive]
pub struct ToStart {
    /// The containers to start, in order.
    pub containers: Vec<Autostart>,
    /// The containers whose settings cannot be read, and why.
    pub broken: Vec<(ContainerName, Error)>,
}

/// The containers of an lxcpath that should be started, in order, and those
/// whose configuration cannot be read (liblxc's program silently skips these).
///
/// The order is that of `lxc-autostart`: by `lxc.start.order`, lower ones
/// first, then by name. To stop them, go backwards. With groups, all containers
/// of the first group come before those of the second, and a container in both
/// is listed once. The group `""` stands for containers without a group.
///
/// ```no_run
/// use std::time::Duration;
/// use lxc_rs::{Container, LxcPath, StartOptions, autostart};
///
/// let store = LxcPath::new("/srv/store1/containers")?;
/// let to_start = autostart(&store, &["onboot", ""])?;
/// for container in to_start.containers {
///     let opened = Container::open(&store, container.name)?;
///     opened.start(&StartOptions::new(), Duration::from_secs(30))?.done()?;
///     std::thread::sleep(container.delay);
/// }
/// for (name, error) in to_start.broken {
///     eprintln!("{name} is left out: {error}");
/// }
/// # Ok::<(), lxc_rs::Error>(())
/// ```
///
/// # Errors
///
/// As [`list`].
#[doc(alias = "lxc-autostart")]
pub fn autostart(lxcpath: &LxcPath, groups: &[&str]) -> Result<ToStart> {
    let (mut found, mut broken) = (Vec::new(), Vec::new());
    for listed in list(lxcpath)? {
        match listed.container.and_then(|container| container.autostart()) {
            Ok(container) => found.push(container),
            Err(error) => broken.push((listed.name, error)),
        }
    }
    Ok(ToStart {
        containers: select(found, groups),
        broken,
    })
}

/// Those of these groups that should be started, in order; of all containers if
/// no group is given.
fn select(mut found: Vec<Autostart>, groups: &[&str]) -> Vec<Autostart> {
    found.retain(|container| container.auto);
    found.sort_by(|a, b| (a.order, &a.name).cmp(&(b.order, &b.name)));
    if groups.is_empty() {
        return found;
    }
    let mut taken = BTreeSet::new();
    let mut selected = Vec::new();
    for group in groups {
        for container in &found {
            let is_in = match group.is_empty() {
                true => container.groups.is_empty(),
                false => {
                    let mut groups = container.groups.iter();
                    groups.any(|own| own.as_bytes() == group.as_bytes())
                }
            };
            if is_in && taken.insert(&container.name) {
                selected.push(container.clone());
            }
        }
    }
    selected
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn autostart_lists_containers_by_group_and_start_order() {
        let dir = tempfile::tempdir().unwrap();
        let store = LxcPath::new(dir.path()).unwrap();
        for (name, text) in [
            (
                "web",
                "lxc.start.auto = 1\nlxc.start.order = 10\nlxc.group = onboot\nlxc.group = front\n",
            ),
            (
                "db",
                "lxc.start.auto = 1\nlxc.start.order = -5\nlxc.start.delay = 7\nlxc.group = onboot\n",
            ),
            (
                "app",
                "lxc.start.auto = 1\nlxc.start.order = 10\nlxc.group = front\n",
            ),
            ("lone", "lxc.start.auto = 1\n"),
            ("hand", "lxc.start.auto = 0\nlxc.group = onboot\n"),
            ("torn", "lxc.tty = 4\n"),
        ] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
            std::fs::write(dir.path().join(name).join("config"), text).unwrap();
        }
        let names = |groups: &[&str]| -> Vec<String> {
            let found = autostart(&store, groups).unwrap();
            assert_eq!(found.broken.len(), 1);
            assert_eq!(found.broken[0].0.as_str(), "torn");
            found
                .containers
                .iter()
                .map(|found| found.name.to_string())
                .collect()
        };
        assert_eq!(names(&[]), ["db", "lone", "app", "web"]);
        assert_eq!(names(&["onboot"]), ["db", "web"]);
        assert_eq!(names(&["front", "onboot"]), ["app", "web", "db"]);
        assert_eq!(names(&["onboot", ""]), ["db", "web", "lone"]);
        assert_eq!(names(&["none"]), [""; 0]);
        let db = Container::open(&store, "db").unwrap().autostart().unwrap();
        assert_eq!((db.order, db.delay), (-5, Duration::from_secs(7)));
    }
}
