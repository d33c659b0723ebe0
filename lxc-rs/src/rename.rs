//! Renames containers.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bounded_read::Limit;
use confined_fs::Dir;

use crate::clone::named_files::WITH_PATHS;
use crate::config_file::ConfigFile;
use crate::container::Container;
use crate::destroy::refuse_dependents;
use crate::error::{ErrorKind, Result};
use crate::files::{exists, replace_with};
use crate::job::{Job, Needs};
use crate::partial::claim::make_room;
use crate::path::ContainerName;
use crate::paths_in_text::{rebase, respell};
use crate::rootfs::Rootfs;
use crate::state::Outcome;
use crate::{copied, dependents, fixed_paths, layout};

/// Has the old path of a container's directory while its files still name that.
const RENAMED_FROM: &str = ".renamed-from";

impl Container {
    /// Renames the stopped container, including its snapshots.
    ///
    /// Renames the directory and changes the paths in the configurations, and in the includes and fstab files in that
    /// directory; a host name that equals the container's name changes too. The subvolumes keep their UUIDs, which
    /// incremental send streams depend on. (liblxc's own rename clones and destroys them, so it loses the UUIDs, and
    /// it refuses containers with snapshots.)
    ///
    /// After an interruption the container has either name. Opening it under the new one completes the change.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::AlreadyDefined`], [`ErrorKind::AlreadyRunning`], [`ErrorKind::HasSnapshots`] if clones need its
    /// files; [`ErrorKind::Unsupported`] if an include or fstab outside of its directory has a path into it,
    /// or if it needs a link whose target has the old name;
    /// [`ErrorKind::Io`], [`ErrorKind::NoPermission`].
    pub fn rename(self, name: ContainerName, deadline: Duration) -> Result<Outcome<Self>> {
        self.job("rename", Needs::Stopped, deadline, move |job, container| {
            container.refuse_fixed_paths(job)?;
            make_room(job, container.lxcpath(), &name)?;
            job.begin_change()?;
            let (old, new) = (container.dir(), container.lxcpath().container_dir(&name));
            move_directory(&old, &new).map_err(|error| {
                job.set_changed(!exists(&old));
                match error.kind() {
                    io::ErrorKind::AlreadyExists => job.error(
                        ErrorKind::AlreadyDefined,
                        format!("{} is there already", new.display()),
                    ),
                    _ => job.failed("the directory cannot be renamed")(error),
                }
            })?;
            Self::open_for(job.call, container.lxcpath(), name)
        })
    }

    /// Refuses if something that a rename does not change refers to the container's directory.
    fn refuse_fixed_paths(&self, job: &Job) -> Result<()> {
        let dir = self.dir();
        refuse_dependents(job, &dir, &dir)?;
        for snapshot in self.snapshots()? {
            refuse_dependents(job, &snapshot.dir, &snapshot.dir)?;
        }
        let (config, homes) = (layout::config(&dir)?, std::slice::from_ref(&dir));
        fixed_paths::refuse_in_shared_files(job, &config, homes, homes)?;
        fixed_paths::refuse_in_links(job, &config, &dir)
    }
}

fn move_directory(old: &Path, new: &Path) -> io::Result<()> {
    // Links to the old name cannot be followed afterwards.
    rewrite_all(old, &|text| respell(text, old), &|_| ())?;
    Dir::open(old)?.replace(RENAMED_FROM, old.as_os_str().as_bytes(), 0o644, None)?;
    // Its bases must be protected under both names.
    dependents::update(old, |clones| clones.push(new.to_owned()))?;
    let (lxcpath, name) = crate::storage::split(old)?;
    lxcpath.rename(name, new.file_name().unwrap_or_default())?;
    Ok(lxcpath.sync()?)
}

/// Changes the paths in a directory that has been renamed. It does nothing in any other.
pub(crate) fn complete(new: &Path) -> io::Result<()> {
    let marker = new.join(RENAMED_FROM);
    let old = match bounded_read::read(&marker, Limit::STATE) {
        Ok(path) => PathBuf::from(OsStr::from_bytes(&path)),
        // Opening the configuration reports the other errors.
        Err(_) => return Ok(()),
    };
    if old.file_name() == new.file_name() {
        return Ok(());
    }
    // The first releases of liblxc stored snapshots elsewhere, also by name.
    let snapshots = [&*old, new].map(layout::snapshots_dir);
    if !snapshots[0].starts_with(&old) && exists(&snapshots[0]) {
        std::fs::rename(&snapshots[0], &snapshots[1])?;
    }
    let moved = |text: &[u8]| rebase(&rebase(text, &snapshots[0], &snapshots[1]), &old, new);
    let host_name = |dir: &Path| {
        let name = ContainerName::new(dir.file_name().unwrap_or_default().to_string_lossy());
        name.map(|name| name.host_name().to_owned())
    };
    let host_names = [host_name(&old)?, host_name(new)?];
    rewrite_all(new, &moved, &|config| {
        if config.get("lxc.uts.name") == Some(host_names[0].as_ref()) {
            config.set("lxc.uts.name", &host_names[1]);
        }
    })?;
    dependents::update(new, |clones| {
        clones.retain(|clone| !clone.starts_with(&old))
    })?;
    let dir = Dir::open(new)?;
    dir.remove(RENAMED_FROM)?;
    Ok(dir.sync()?)
}

/// Changes the paths in the configurations of a container and its snapshots, and then applies `edit` to each.
fn rewrite_all(
    home: &Path,
    moved: &dyn Fn(&[u8]) -> Vec<u8>,
    edit: &dyn Fn(&mut ConfigFile),
) -> io::Result<()> {
    let dirs = layout::snapshots(home)?
        .into_iter()
        .map(|snapshot| snapshot.dir);
    for dir in dirs.chain([home.to_owned()]) {
        let file = dir.join("config");
        let text = bounded_read::read(&file, Limit::CONFIG)?;
        let mut config = ConfigFile::parse(&moved(&text));
        rewrite_named(&config, home, moved, 0)?;
        if let Some(rootfs) = Rootfs::of_items(&config.expanded(Path::new("/"))) {
            let value = moved(rootfs.to_value().as_bytes());
            copied::settle_rootfs(&mut config, &Rootfs::parse(OsStr::from_bytes(&value)));
        }
        edit(&mut config);
        if config.to_bytes() != text {
            replace_with(&file, &config.to_bytes())?;
        }
    }
    Ok(())
}

/// Rewrites the includes and fstab files in `dir` that a configuration names.
fn rewrite_named(
    config: &ConfigFile,
    dir: &Path,
    moved: &dyn Fn(&[u8]) -> Vec<u8>,
    depth: usize,
) -> io::Result<()> {
    let named = config.items().filter(|item| WITH_PATHS.contains(&item.key));
    let files = named.flat_map(|item| {
        let path = Path::new(item.value);
        crate::include::files(path).unwrap_or_else(|_| vec![path.to_owned()])
    });
    for file in files {
        // A file in the root file system is the container's to change.
        let is_own = file.starts_with(dir) && !file.starts_with(dir.join("rootfs"));
        if is_own && file.is_file() && depth <= crate::include::MAX_DEPTH {
            let text = bounded_read::read(&file, Limit::CONFIG)?;
            let new = moved(&text);
            if new != text {
                replace_with(&file, &new)?;
            }
            rewrite_named(&ConfigFile::parse(&new), dir, moved, depth + 1)?;
        }
    }
    Ok(())
}
