//! The calls into liblxc.

use std::ffi::{CStr, CString};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::ptr;

use crate::monitors::{self, Monitor};
use crate::sys::{self, Library, Object, call};
use crate::wire::{self, Edit, Failure, Reply};

/// The object, and the address that its monitor has if it is started through this object.
pub(crate) struct Container(pub(crate) Object, pub(crate) Monitor);

impl Container {
    pub(crate) fn open(library: Library, name: &CStr, lxcpath: &CStr) -> Result<Self, Failure> {
        let own = Monitor::new(crate::path(lxcpath.to_bytes()), &name.to_string_lossy());
        Object::open(library, name, lxcpath)
            .map(|object| Self(object, own))
            .ok_or(Failure::NotLoaded)
    }

    pub(crate) fn apply(&self, edits: &[Edit]) -> Result<(), Failure> {
        for (index, edit) in (0..).zip(edits) {
            let accepted = match edit {
                Edit::Set { key, value } => self
                    .0
                    .set_config_item(&crate::c_string(key)?, &crate::c_string(value)?),
                Edit::Clear { key } => self.0.clear_config_item(&crate::c_string(key)?),
                Edit::Load { file } => self.0.load_config(&crate::c_string(file)?),
            };
            if !accepted {
                return Err(Failure::Edit { index });
            }
        }
        Ok(())
    }

    /// The state under any spelling of the lxcpath; empty if it is unknown. Later calls go to the
    /// monitor that was found.
    pub(crate) fn state(&self) -> &'static [u8] {
        monitors::follow(&self.0, &self.1).unwrap_or_default()
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.state() == b"STOPPED"
    }

    pub(crate) fn start(&self, argv: &[CString], lxc_init: bool) -> bool {
        // SAFETY: takes a bool.
        unsafe { call!(self.0, want_daemonize(true) else false) };
        self.launch(argv, lxc_init)
    }

    /// Becomes the monitor; returns when the container has ended.
    pub(crate) fn run(&self, argv: &[CString], lxc_init: bool) -> Result<Reply, Failure> {
        // SAFETY: takes a bool.
        unsafe { call!(self.0, want_daemonize(false) else false) };
        let ran = self.launch(argv, lxc_init);
        // Only here the number is the wait status of init, and an init that was killed is reported
        // as one that was stopped. Before init has run, the number is 1, which is not a valid
        // status of an ended process.
        match (ran, self.0.error_num()) {
            (false, 0 | 1) => Err(Failure::Call { code: 0 }),
            (_, stopped) if stopped & 0xff == 0x7f => Ok(Reply::Exited {
                status: stopped >> 8,
            }),
            (_, status) => Ok(Reply::Exited { status }),
        }
    }

    fn launch(&self, argv: &[CString], lxc_init: bool) -> bool {
        let pointers = crate::pointers(argv);
        // An empty array would be executed; null means the configured init.
        let argv = if argv.is_empty() {
            ptr::null()
        } else {
            pointers.as_ptr()
        };
        // SAFETY: reads null or an array of C strings that ends in null; both are
        // locals and arguments of this function.
        unsafe { call!(self.0, start(i32::from(lxc_init), argv.cast()) else false) }
    }

    pub(crate) fn stop(&self) -> bool {
        // SAFETY: takes the object alone.
        unsafe { call!(self.0, stop() else false) }
    }

    /// Sends the halt signal; does not wait.
    pub(crate) fn halt(&self) -> bool {
        // SAFETY: takes a number.
        unsafe { call!(self.0, shutdown(0) else false) }
    }

    pub(crate) fn freeze(&self) -> bool {
        // SAFETY: takes the object alone.
        unsafe { call!(self.0, freeze() else false) }
    }

    pub(crate) fn unfreeze(&self) -> bool {
        // SAFETY: takes the object alone.
        unsafe { call!(self.0, unfreeze() else false) }
    }

    /// The spelling of the lxcpath under which [`Self::state`] has found the monitor.
    pub(crate) fn lxcpath(&self) -> Vec<u8> {
        // SAFETY: takes the object alone.
        let path = unsafe { call!(self.0, get_config_path() else ptr::null()) };
        if path.is_null() {
            return Vec::new();
        }
        // SAFETY: not null, and a C string of the object, which is copied before the next call.
        unsafe { CStr::from_ptr(path) }.to_bytes().to_vec()
    }

    /// Sends the reboot signal; does not wait.
    pub(crate) fn reboot(&self) -> bool {
        // SAFETY: takes a number.
        unsafe { call!(self.0, reboot2(0) else false) }
    }

    pub(crate) fn destroy(&self) -> bool {
        // SAFETY: takes the object alone.
        unsafe { call!(self.0, destroy() else false) }
    }

    pub(crate) fn clone_to(&self, clone: &wire::Clone) -> Result<bool, Failure> {
        // The library has put options for rsync there.
        let home = crate::path(&clone.lxcpath).join(crate::path(&clone.name));
        // SAFETY: this program has one thread.
        unsafe { std::env::set_var("HOME", home) };
        let name = crate::c_string(&clone.name)?;
        let lxcpath = crate::c_string(&clone.lxcpath)?;
        let (backing, data) = (
            crate::optional(&clone.backing)?,
            crate::optional(&clone.data)?,
        );
        let arguments = crate::strings(&clone.hook_arguments)?;
        let mut arguments = crate::pointers(&arguments);
        let arguments = match clone.hook_arguments.is_empty() {
            true => ptr::null_mut(),
            false => arguments.as_mut_ptr(),
        };
        let (backing, data) = (crate::pointer(&backing), crate::pointer(&data));
        // SAFETY: reads C strings, some of which may be null, and null or an array
        // of them that ends in null; all are locals.
        let made = unsafe {
            call!(self.0, clone(
                name.as_ptr(), lxcpath.as_ptr(), clone.flags, backing, data, clone.size, arguments
            ) else ptr::null_mut())
        };
        // The new object is not needed; this program ends right after.
        Ok(!made.is_null())
    }

    /// Creates the container with or without a template.
    pub(crate) fn create_by(&self, template: &wire::Template) -> Result<bool, Failure> {
        let (name, backing) = (
            crate::optional(&template.template)?,
            crate::c_string(&template.backing)?,
        );
        let (dir, filesystem) = (
            crate::optional(&template.dir)?,
            crate::optional(&template.filesystem)?,
        );
        let (group, volume) = (
            crate::optional(&template.lvm_group)?,
            crate::optional(&template.lvm_volume)?,
        );
        let (pool, root) = (
            crate::optional(&template.lvm_pool)?,
            crate::optional(&template.zfs_root)?,
        );
        let argv = crate::strings(&template.argv)?;
        let argv = crate::pointers(&argv);
        // SAFETY: plain pointers and numbers, for which zero means "not given".
        let mut specs: sys::bdev_specs = unsafe { std::mem::zeroed() };
        specs.fstype = crate::pointer(&filesystem);
        specs.fssize = template.size;
        specs.dir = crate::pointer(&dir);
        specs.lvm.vg = crate::pointer(&group);
        specs.lvm.lv = crate::pointer(&volume);
        specs.lvm.thinpool = crate::pointer(&pool);
        specs.zfs.zfsroot = crate::pointer(&root);
        let (name, backing) = (crate::pointer(&name), backing.as_ptr());
        // SAFETY: reads C strings, the template's may be null; a `bdev_specs` whose
        // pointers are such strings; an array of them that ends in null. All are locals.
        Ok(unsafe {
            call!(self.0, create(name, backing, &mut specs, 0, argv.as_ptr().cast()) else false)
        })
    }

    pub(crate) fn checkpoint(&self, dir: &CStr, stop: bool, verbose: bool) -> bool {
        // SAFETY: reads a C string, and does not write to it.
        unsafe { call!(self.0, checkpoint(dir.as_ptr().cast_mut(), stop, verbose) else false) }
    }

    pub(crate) fn resume(&self, dir: &CStr, verbose: bool) -> bool {
        // SAFETY: reads a C string, and does not write to it.
        unsafe { call!(self.0, restore(dir.as_ptr().cast_mut(), verbose) else false) }
    }

    /// Makes the container's directory and a Btrfs subvolume in it, and runs this same program to
    /// have it filled.
    pub(crate) fn create(&self, itself: &CStr) -> bool {
        // SAFETY: plain pointers and numbers, for which zero means "not given".
        let mut specs: sys::bdev_specs = unsafe { std::mem::zeroed() };
        let quiet = sys::LXC_CREATE_QUIET as i32;
        let (itself, store) = (itself.as_ptr(), c"btrfs".as_ptr());
        // SAFETY: reads two C strings and a `bdev_specs` without pointers; null
        // means no arguments.
        unsafe { call!(self.0, create(itself, store, &mut specs, quiet, ptr::null()) else false) }
    }

    /// The container's own log file, if it is configured.
    pub(crate) fn own_log(&self) -> Option<Tail> {
        let file = self
            .0
            .config_item(c"lxc.log.file")
            .filter(|file| !file.is_empty())?;
        let end = std::fs::metadata(crate::path(&file)).map_or(0, |file| file.len());
        Some(Tail { file, end })
    }
}

/// The lines that are added to a log file from now on.
pub(crate) struct Tail {
    file: Vec<u8>,
    end: u64,
}

impl Tail {
    pub(crate) fn copy_to_log(&self) {
        const MOST: u64 = 256 << 10;
        let copy = || -> std::io::Result<()> {
            let mut from = File::open(crate::path(&self.file))?;
            from.seek(SeekFrom::Start(self.end))?;
            let mut lines = Vec::new();
            from.take(MOST).read_to_end(&mut lines)?;
            let log = format!("/proc/self/fd/{}", wire::LOG);
            File::options().append(true).open(log)?.write_all(&lines)
        };
        // Without these lines the error has less detail, which is not an error itself.
        let _ = copy();
    }
}
