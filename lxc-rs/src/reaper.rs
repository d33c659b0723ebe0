//! Collects the helpers that outlive their call, with one thread that ends with the last of them.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::wait::{Id, WaitPidFlag, waitid};

struct Reaper {
    /// A forked child has the state but not the thread.
    process: u32,
    epoll: Arc<Epoll>,
    children: BTreeMap<u64, OwnedFd>,
}

fn current() -> MutexGuard<'static, Option<Reaper>> {
    static CURRENT: Mutex<Option<Reaper>> = Mutex::new(None);
    CURRENT.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reaps the child when it exits.
pub(crate) fn adopt(pidfd: OwnedFd) -> io::Result<()> {
    let (mut current, process) = (current(), std::process::id());
    let reaper = match &mut *current {
        Some(reaper) if reaper.process == process => reaper,
        none => {
            let epoll = Arc::new(Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?);
            let own = Arc::clone(&epoll);
            std::thread::Builder::new()
                .name("lxc-rs reaper".to_owned())
                .spawn(move || reap_all(&own))?;
            none.insert(Reaper {
                process,
                epoll,
                children: BTreeMap::new(),
            })
        }
    };
    let token = pidfd.as_raw_fd().unsigned_abs().into();
    reaper
        .epoll
        .add(&pidfd, EpollEvent::new(EpollFlags::EPOLLIN, token))?;
    reaper.children.insert(token, pidfd);
    Ok(())
}

fn reap_all(epoll: &Epoll) {
    let mut events = [EpollEvent::empty()];
    while current()
        .take_if(|reaper| reaper.children.is_empty())
        .is_none()
    {
        if epoll.wait(&mut events, EpollTimeout::NONE) != Ok(1) {
            continue;
        }
        let exited = current()
            .as_mut()
            .and_then(|reaper| reaper.children.remove(&events[0].data()));
        if let Some(pidfd) = exited {
            // Closing does not end the watch while a duplicate exists.
            let _ = epoll.delete(&pidfd);
            // Fails if the program collects its children itself.
            let _ = waitid(Id::PIDFd(pidfd.as_fd()), WaitPidFlag::WEXITED);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::zombie_processes, reason = "tests")]
    use std::process::{Command, Stdio};
    use std::time::{Duration, Instant};

    use nix::unistd::Pid;

    use super::*;

    #[test]
    fn children_are_reaped_in_any_order_and_after_the_thread_has_ended() {
        for _ in 0..2 {
            let children = [(); 3].map(|()| {
                let child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
                let pid = Pid::from_raw(child.id().try_into().unwrap());
                adopt(crate::os::pidfd_open(pid).unwrap()).unwrap();
                child
            });
            for mut child in children.into_iter().rev() {
                child.kill().unwrap();
                let begun = Instant::now();
                while std::fs::exists(format!("/proc/{}", child.id())).unwrap() {
                    assert!(begun.elapsed().as_secs() < 120, "a zombie remains");
                    std::thread::sleep(Duration::from_millis(5));
                }
            }
        }
    }
}
