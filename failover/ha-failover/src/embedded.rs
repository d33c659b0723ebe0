//! A cluster whose nodes run the embedding program in place of `failover` and `drbd-helper`.

use std::path::Path;
use std::process::ExitCode;
use std::{env, io};

use crate::control::cluster::{Cluster, host_name};
use crate::control::peer::COMMAND;
use crate::drbd_helper::{self, Helper};
use crate::operate::serve_peer;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::placement::Placement;

/// The length of the longest value of DRBD's module parameter `usermode_helper`.
const HELPER_PATH_MAX: usize = 79;

impl Cluster {
    /// Creates this host's view of a cluster that needs no placement file and none of the installed
    /// programs. DRBD calls this program for its handlers, and ssh runs it on the peers, so call
    /// [`Cluster::serve_if_called`] next.
    ///
    /// Each node needs the program under the same path, and it must build the same placement there.
    /// The kernel starts it in `/`, without the user's environment. The path is that of this
    /// process with all symbolic links resolved. If an upgrade changes it, set
    /// [`Local::usermode_helper`](ha_core::placement::Local::usermode_helper) to a link that stays.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Usage`] if the program's path is longer than 79 bytes, or has other characters
    /// than letters, digits and `/._+-`; [`ErrorKind::Observe`] if it or the host name cannot be
    /// read.
    ///
    /// # Examples
    ///
    /// `examples/embedded_failover.rs` in the repository is a complete program.
    ///
    /// ```no_run
    /// use ha_failover::placement::{ContainerBuilder, ResourceBuilder};
    /// use ha_failover::{Cluster, Placement};
    /// use std::process::ExitCode;
    ///
    /// fn run() -> ha_failover::Result<ExitCode> {
    ///     let r0 = ResourceBuilder::new("r0", "/srv/store1", "/srv/store1/containers")
    ///         .node("node1", [10, 0, 254, 1])
    ///         .node("node2", [10, 0, 254, 2])
    ///         .container(ContainerBuilder::new("app"));
    ///     let cluster = Cluster::embedded(Placement::builder().resource(r0).build()?)?;
    ///     if let Some(status) = cluster.serve_if_called() {
    ///         return Ok(status);
    ///     }
    ///     println!("this is {}", cluster.name());
    ///     Ok(ExitCode::SUCCESS)
    /// }
    /// # let _ = run()?;
    /// # Ok::<(), ha_failover::Error>(())
    /// ```
    #[doc(alias = "usermode_helper", alias = "failover serve-peer")]
    pub fn embedded(placement: Placement) -> Result<Self> {
        let named = placement.local.usermode_helper.clone();
        let program = named
            .map_or_else(env::current_exe, Ok)
            .map_err(|e| Error::io(ErrorKind::Observe, "the path of this program is unknown", e))?;
        let mut cluster = Self::new(placement, &host_name()?).with_helper(&program);
        cluster.peer_program = Some(usable_path(&program)?.to_owned());
        Ok(cluster)
    }

    /// Does the work for which DRBD or a peer has started this process, and returns its exit status.
    /// Returns `None` at once in any other process.
    ///
    /// Call it before the program reads its arguments or writes to standard output. A call by DRBD
    /// is recognized by its parent, a kernel thread; one by a peer has the only argument
    /// `serve-peer`. DRBD waits for the answer, so the code before this call must use neither DRBD
    /// nor the store. If that code exits, DRBD takes its status for the answer: 4 and 7 say that
    /// the peer is fenced, so it must not exit with those.
    ///
    /// Like `drbd-helper`, it also runs the handlers in `/etc/ha-failover/handlers.toml`.
    #[doc(alias = "drbd-helper", alias = "serve-peer")]
    #[must_use = "the process must exit with this status, which is DRBD's answer"]
    pub fn serve_if_called(&self) -> Option<ExitCode> {
        let status = if drbd_helper::is_invoked() {
            Helper::Embedded(self).run()
        } else if env::args_os().skip(1).eq([COMMAND[1]]) {
            serve_peer(self, io::stdin(), io::stdout())
        } else {
            return None;
        };
        Some(status.into())
    }
}

/// The path as text that fits the module parameter, and that a peer's shell reads as one word.
fn usable_path(program: &Path) -> Result<&str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._+-".contains(c);
    let path = program.to_str();
    let path = path.filter(|path| path.len() <= HELPER_PATH_MAX && path.chars().all(is_plain));
    path.ok_or_else(|| {
        let text = format!(
            "{} cannot be DRBD's usermode helper: its path must have at most {HELPER_PATH_MAX} \
             letters, digits and characters of `/._+-`",
            program.display()
        );
        Error::new(ErrorKind::Usage, text).remedy("install the program in /usr/local/sbin")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_the_kernel_or_a_shell_would_misread_is_refused() {
        let is_usable = |path: &str| usable_path(path.as_ref()).is_ok();
        assert!(is_usable(&format!("/{}", "x".repeat(78))));
        assert!(!is_usable(&format!("/{}", "x".repeat(79))));
        assert!(!is_usable("/opt/my tool") && !is_usable("/opt/$tool"));
    }
}
