//! Keeps the first device rule of a container from locking out all other devices.
//!
//! With cgroup v2, a container without rules has no filter. liblxc makes one for the first rule, as a list of what is allowed.

use std::ffi::c_long;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::Path;

use crate::container::Container;
use crate::os;
use crate::sys::call;
use crate::wire::Failure;

const SYS_BPF: Option<c_long> = if cfg!(target_arch = "x86_64") {
    Some(321)
} else if cfg!(target_arch = "x86") {
    Some(357)
} else if cfg!(target_arch = "arm") {
    Some(386)
} else if cfg!(any(target_arch = "powerpc", target_arch = "powerpc64")) {
    Some(361)
} else if cfg!(target_arch = "s390x") {
    Some(351)
} else if cfg!(any(
    target_arch = "aarch64",
    target_arch = "riscv64",
    target_arch = "loongarch64"
)) {
    Some(280)
} else {
    None
};
const BPF_PROG_QUERY: i32 = 16;
const BPF_CGROUP_DEVICE: u32 = 6;

/// Gives a container without a filter one that allows everything.
pub(crate) fn prepare_first_rule(container: &Container) -> Result<(), Failure> {
    if filters(container) != Some(0) {
        return Ok(());
    }
    let (key, all) = (c"devices.allow".as_ptr(), c"a".as_ptr());
    // SAFETY: reads two C strings.
    crate::yes(unsafe { call!(container.0, set_cgroup_item(key, all) else false) }).map(drop)
}

/// The number of device filters of its cgroup; `None` with cgroup v1, or if the kernel has none.
fn filters(container: &Container) -> Option<u32> {
    let of_init =
        std::fs::read_to_string(format!("/proc/{}/cgroup", container.0.init_pid())).ok()?;
    let of_init = Path::new("/sys/fs/cgroup").join(of_init.trim_end().strip_prefix("0::/")?);
    let is_payload = |dir: &&Path| {
        dir.file_name()
            .is_some_and(|name| name.as_encoded_bytes().starts_with(b"lxc.payload"))
    };
    // Init may have moved to a cgroup below the container's.
    let cgroup = File::open(of_init.ancestors().find(is_payload).unwrap_or(&of_init)).ok()?;
    // The part `query` of `union bpf_attr`. Newer kernels write beyond the count, which is the seventh word.
    let mut query = [0_u32; 16];
    query[..2].copy_from_slice(&[cgroup.as_raw_fd().cast_unsigned(), BPF_CGROUP_DEVICE]);
    // SAFETY: reads and writes the array, whose size is given; the pointers in it are null.
    let asked = unsafe {
        os::syscall(
            SYS_BPF?,
            BPF_PROG_QUERY,
            query.as_mut_ptr(),
            size_of_val(&query),
        )
    };
    (asked == 0).then_some(query[6])
}
