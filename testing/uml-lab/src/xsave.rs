//! A library that lets older user-mode kernels run on processors with AMX. The lab preloads it into
//! each kernel's process.
//!
//! Such a kernel restores a program's registers with `PTRACE_SETREGSET`, from a buffer that ends
//! before AMX's registers. The host accepts only its whole XSAVE area, so the kernel kills its
//! first process and panics. This `ptrace` pads the buffer with zeros. That loses nothing, because
//! the host gives AMX only to processes that ask for it, which a node's programs cannot do.

#![allow(unsafe_code, reason = "replaces a function of the C library")]

use std::arch::x86_64::__cpuid_count;
use std::ffi::{c_int, c_long, c_uint, c_void};
use std::ptr;
use std::sync::atomic::{AtomicUsize, Ordering};

const SYS_PTRACE: c_long = 101;
const PTRACE_PEEKTEXT: c_uint = 1;
const PTRACE_PEEKUSER: c_uint = 3;
const PTRACE_SETREGSET: c_uint = 0x4205;
const NT_X86_XSTATE: u32 = 0x202;

/// The largest XSAVE area that can be padded. With AMX it has 11008 bytes.
const CAPACITY: usize = 1 << 15;
/// The padded registers. The kernel's stacks are too small for them.
static mut PADDED: [u8; CAPACITY] = [0; CAPACITY];

#[repr(C)]
struct IoVec {
    base: *mut u8,
    length: usize,
}

unsafe extern "C" {
    fn syscall(number: c_long, ...) -> c_long;
}

/// The size of the host's XSAVE area. It is read once, since CPUID is slow in a virtual machine.
fn xsave_size() -> usize {
    static SIZE: AtomicUsize = AtomicUsize::new(0);
    if SIZE.load(Ordering::Relaxed) == 0 {
        #[allow(unused_unsafe, reason = "older compilers require the block")]
        // SAFETY: every x86-64 processor has the CPUID instruction.
        let size = unsafe { __cpuid_count(0xd, 0) }.ebx;
        SIZE.store(size as usize, Ordering::Relaxed);
    }
    SIZE.load(Ordering::Relaxed)
}

/// Replaces `ptrace` of the C library.
///
/// # Safety
///
/// As ptrace(2). Only one thread may set registers, which holds for a kernel with one CPU.
#[cfg_attr(not(clippy), unsafe(no_mangle))]
#[allow(dead_code, reason = "the kernel calls it")]
unsafe extern "C" fn ptrace(
    request: c_uint,
    pid: c_int,
    address: usize,
    mut data: *mut c_void,
) -> c_long {
    let mut word: c_long = 0;
    let mut padded = IoVec {
        base: (&raw mut PADDED).cast(),
        length: 0,
    };
    // The system call stores the word that it reads, and the C library returns it.
    let peeks = (PTRACE_PEEKTEXT..=PTRACE_PEEKUSER).contains(&request);
    if peeks {
        data = (&raw mut word).cast();
    } else if request == PTRACE_SETREGSET && address as u32 == NT_X86_XSTATE {
        // SAFETY: the data of this request is an iovec.
        let given = unsafe { &*data.cast::<IoVec>() };
        padded.length = xsave_size();
        if given.length < padded.length && padded.length <= CAPACITY {
            // SAFETY: the caller's buffer has this length, which is less than that of `PADDED`,
            // and no other thread uses `PADDED`.
            unsafe { ptr::copy_nonoverlapping(given.base, padded.base, given.length) };
            data = (&raw mut padded).cast();
        }
    }
    let (request, pid) = (c_long::from(request), c_long::from(pid));
    // SAFETY: the arguments are the caller's, or point to `word` or `padded`, which outlive the call.
    let result = unsafe { syscall(SYS_PTRACE, request, pid, address, data) };
    if peeks && result >= 0 { word } else { result }
}
