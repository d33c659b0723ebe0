//! Changes to a running container.

use std::ffi::{CStr, c_char};
use std::ptr;

use crate::container::Container;
use crate::sys::{self, call};
use crate::wire::{Failure, Reply, Verb};
use crate::{c_string, devices, mounts, optional, pointer, yes, zero};

pub(crate) fn run(container: &Container, verb: &Verb) -> Result<Reply, Failure> {
    let object = &container.0;
    match verb {
        Verb::CgroupSet { key, .. } if !key.starts_with(b"devices.") => {}
        Verb::CgroupSet { .. } | Verb::AddDevice { .. } | Verb::RemoveDevice { .. } => {
            devices::prepare_first_rule(container)?;
        }
        _ => {}
    }
    match verb {
        Verb::CgroupSet { key, value } => {
            let (key, value) = (c_string(key)?, c_string(value)?);
            // SAFETY: reads two C strings.
            yes(unsafe { call!(object, set_cgroup_item(key.as_ptr(), value.as_ptr()) else false) })
        }
        Verb::Interfaces => {
            // SAFETY: takes the object alone.
            let names = unsafe { call!(object, get_interfaces() else ptr::null_mut()) };
            // SAFETY: made for this call.
            Ok(unsafe { list(names) })
        }
        Verb::Addresses {
            interface,
            family,
            scope,
        } => {
            let (interface, family) = (optional(interface)?, optional(family)?);
            let (interface, family) = (pointer(&interface), pointer(&family));
            // SAFETY: reads two C strings, each of which may be null.
            let addresses =
                unsafe { call!(object, get_ips(interface, family, *scope) else ptr::null_mut()) };
            // SAFETY: made for this call.
            Ok(unsafe { list(addresses) })
        }
        Verb::AttachInterface { device, inside } => {
            let (device, inside) = (c_string(device)?, optional(inside)?);
            let inside = pointer(&inside);
            // SAFETY: reads two C strings, the second of which may be null.
            yes(unsafe { call!(object, attach_interface(device.as_ptr(), inside) else false) })
        }
        Verb::DetachInterface { device, outside } => {
            let (device, outside) = (c_string(device)?, optional(outside)?);
            let outside = pointer(&outside);
            // SAFETY: reads two C strings, the second of which may be null.
            yes(unsafe { call!(object, detach_interface(device.as_ptr(), outside) else false) })
        }
        // If a different path inside the container is given, liblxc uses the device number that
        // this path has on the host. So this is not offered.
        Verb::AddDevice { device } => {
            let device = c_string(device)?;
            // SAFETY: reads a C string; null means the same path inside.
            yes(unsafe { call!(object, add_device_node(device.as_ptr(), ptr::null()) else false) })
        }
        Verb::RemoveDevice { device } => {
            let device = c_string(device)?;
            // SAFETY: reads a C string; null means the same path inside.
            yes(unsafe {
                call!(object, remove_device_node(device.as_ptr(), ptr::null()) else false)
            })
        }
        Verb::Mount { mount, attributes } => mounts::into_container(container, mount, *attributes),
        Verb::Umount { target, flags } => {
            let target = c_string(target)?;
            let mut version = sys::lxc_mount {
                version: sys::LXC_MOUNT_API_V1 as i32,
            };
            // SAFETY: reads a C string and one `lxc_mount`.
            zero(unsafe { call!(object, umount(target.as_ptr(), *flags, &mut version) else -1) })
        }
        _ => Err(crate::internal("not a verb for a running container")),
    }
}

/// Copies an array of strings that ends in null, and frees it. Null means an empty list.
///
/// # Safety
///
/// It is null, or liblxc allocated it for the caller, who does not use it afterwards.
unsafe fn list(strings: *mut *mut c_char) -> Reply {
    let mut list = Vec::new();
    if strings.is_null() {
        return Reply::List { list };
    }
    for index in 0.. {
        // SAFETY: by the caller an array that ends in a null pointer, which is
        // where this stops.
        let string = unsafe { *strings.add(index) };
        if string.is_null() {
            break;
        }
        // SAFETY: not null, a C string of that array.
        list.push(unsafe { CStr::from_ptr(string) }.to_bytes().to_vec());
        // SAFETY: each string was allocated separately, and was copied.
        unsafe { sys::free(string) };
    }
    // SAFETY: allocated separately from the strings, and read to its end.
    unsafe { sys::free(strings) };
    Reply::List { list }
}
