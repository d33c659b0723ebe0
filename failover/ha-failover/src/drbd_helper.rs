//! Handles one event of the kernel's DRBD, for `drbd-helper` or a program that replaces it.
//!
//! DRBD waits for its handler, so nothing here calls back into DRBD. Work that has to do so runs in a
//! detached copy of the program.

mod conf_handlers;
mod hooks;
mod process;

use std::ffi::OsStr;
use std::net::IpAddr;
use std::num::NonZeroU64;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use bounded_read::Limit;
use node_ops::files;

pub use self::conf_handlers::ANSWER;
pub use self::hooks::INSIDE_HANDLER;
pub(crate) use self::process::is_invoked;
pub use self::process::{CHECK_MOUNTS, CONFIRM, GATE, SCRUB, THAW, spawn};
use crate::confirmation::{self, Look};
use crate::control::agent::{FenceDecision, FencePeerHandler};
use crate::control::cluster::Cluster;
use crate::operate::integrity::{self, CheckKind, CheckOptions};
use ha_core::exit;
use ha_core::finding::Code;
use ha_core::placement::DEFAULT_PATH;
use ha_core::runtime::resolve;
use ha_node::node::guards::{self, Veto};
use ha_node::node::{CURRENT_DIR, SPLIT_BRAIN_DIR, wall_clock};
use ha_node::state::running::PidFile;
use ha_node::state::{damage, verify};

/// The programs that the helper runs for each event, in addition to its answer.
pub const HANDLERS: &str = "/etc/ha-failover/handlers.toml";

/// The default of `failover scrub`, in bytes per second.
const SCRUB_RATE: u64 = 50 << 20;
/// If the store is mounted later than this, the nightly timer runs the scrub.
const MOUNT_WAIT: Duration = Duration::from_secs(300);

/// The program that the kernel calls.
#[derive(Clone, Copy, Debug)]
pub enum Helper<'a> {
    /// `drbd-helper`, which reads the placement file whenever it needs it.
    Installed(Pacemaker),
    /// A program with a placement of its own.
    Embedded(&'a Cluster),
}

/// The questions to Pacemaker, which `ha-pacemaker` answers.
#[derive(Clone, Copy, Debug)]
pub struct Pacemaker {
    /// Its decision about a peer, or `None` if it does not manage the resource.
    pub fence_peer: fn(&str, Option<IpAddr>) -> Option<FenceDecision>,
    /// Whether it manages the resource, or that cannot be ruled out.
    pub may_manage: fn(&str) -> bool,
}

/// One call by the kernel.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    /// The name of the handler, such as `fence-peer`.
    pub event: &'a OsStr,
    /// The argument: a resource or `minor-N`.
    pub object: &'a OsStr,
    /// The resource if DRBD names it, otherwise `object`.
    pub resource: &'a OsStr,
    /// The replication address of the peer concerned.
    pub peer: Option<IpAddr>,
}

impl Helper<'_> {
    fn cluster(self) -> crate::Result<Cluster> {
        match self {
            Self::Installed(_) => Cluster::load(DEFAULT_PATH),
            Self::Embedded(cluster) => Ok(cluster.clone()),
        }
    }

    /// Like [`Helper::cluster`], but falls back to the last good placement file.
    fn last_good_cluster(self, resource: Option<&str>) -> crate::Result<Cluster> {
        match self {
            Self::Installed(_) => Cluster::load_to_stop(DEFAULT_PATH, resource),
            Self::Embedded(cluster) => Ok(cluster.clone()),
        }
    }

    fn pacemaker(self) -> Option<Pacemaker> {
        match self {
            Self::Installed(pacemaker) => Some(pacemaker),
            Self::Embedded(_) => None,
        }
    }

    /// Runs the scrub that can lift a verdict of damage, as soon as the store is mounted. If it finds none, it reconnects the nodes.
    ///
    /// # Errors
    ///
    /// Those of [`integrity::plan`] and of the scrub.
    pub fn scrub_suspected(self, resource: &str) -> crate::Result<()> {
        let cluster = self.cluster()?;
        let mut options = CheckOptions::new(CheckKind::Scrub);
        options.rate = NonZeroU64::new(SCRUB_RATE);
        let begun = Instant::now();
        while begun.elapsed() < MOUNT_WAIT {
            match integrity::plan(&cluster, resource, options)? {
                Ok(plan) => return plan.run(&mut |_| {}).map(drop),
                Err(refusal) if refusal.because_of(Code::CheckRunning) => break,
                Err(_) => std::thread::sleep(Duration::from_secs(3)),
            }
        }
        Ok(())
    }
}

impl Call<'_> {
    /// Records the event, runs the configured handlers, and returns the exit status for DRBD.
    ///
    /// `confirm` must start this program with [`CONFIRM`] and the object, without waiting for it.
    pub fn handle(
        &self,
        helper: Helper<'_>,
        log: &dyn Fn(&str),
        confirm: impl Fn(&str) -> io::Result<()>,
    ) -> u8 {
        let [event, object, resource] =
            [self.event, self.object, self.resource].map(OsStr::to_string_lossy);
        let handlers = (event == "after-resync-target" && is_file_name(self.resource))
            .then(|| PidFile::of_resync_handlers(&resource));
        if let Some(Err(e)) = handlers.as_ref().map(PidFile::claim) {
            log(&format!("{event} {object}: {}", e.chain()));
        }
        let damaged = resolve(damage::DIR);
        let request_look = || -> io::Result<Option<Look>> {
            let look = Look::request(&event, &resource)?;
            look.map(|look| confirm(&resource).map(|()| look))
                .transpose()
        };
        let look = request_look().unwrap_or_else(|e| {
            log(&format!("{event} {object}: no generation is recorded: {e}"));
            None
        });
        // The look may find that the resync must be refused.
        if let Some(look) = look.as_ref().filter(|_| event != "fence-peer") {
            look.wait();
        }
        // DRBD 8.4 names a minor instead of the resource.
        let drbd9_node = || {
            let name = Some(&*resource).filter(|it| !it.starts_with("minor-"))?;
            helper.last_good_cluster(Some(name)).ok()?.node(name).ok()
        };
        if event == "before-resync-source"
            && let Some(node) = drbd9_node()
            && let Err(e) = node.suspect_standby_as_source()
        {
            log(&format!(
                "{event} {object}: cannot record that this replica may be damaged: {e}"
            ));
            return exit::ERROR;
        }
        let veto = is_file_name(self.resource)
            .then(|| guards::on_event(&event, &resource, self.peer, log))
            .flatten();
        if let Some(veto) = veto {
            self.refuse_resync(helper, &veto, log);
            return exit::ERROR;
        }
        // DRBD reports the differences again after each segment of a verify.
        let is_repeated = event == "out-of-sync"
            && verify::is_recent(&resolve(verify::DIR), &resource, self.peer);
        let (status, reason) = if event == "fence-peer" {
            let mut decision =
                FencePeerHandler::default().decide(self.resource, self.peer, |resource, peer| {
                    (helper.pacemaker()?.fence_peer)(resource, peer)
                });
            if damage::take_veto(&damaged, &resource, self.peer)
                && matches!(decision, FenceDecision::NotFenced(_))
            {
                decision = FenceDecision::Outdated(
                    "its resync was refused after the handshake had outdated it".into(),
                );
            }
            if let Some(look) = look.filter(|_| !matches!(decision, FenceDecision::NotFenced(_))) {
                look.wait();
            }
            (decision.exit_status(), format!(" ({})", decision.reason()))
        } else {
            (exit::DONE, String::new())
        };
        self.record_verify(log);
        if is_repeated {
            return status;
        }
        for name in [self.object, self.resource] {
            if let Err(e) = update_markers(
                &event,
                name,
                &resolve(SPLIT_BRAIN_DIR),
                &resolve(CURRENT_DIR),
            ) {
                log(&e.to_string());
            }
        }
        log(&format!("{event} {resource}: {status}{reason}"));
        let status = hooks::load(Path::new(HANDLERS))
            .inspect_err(|why| log(why))
            .map_or(status, |all| {
                hooks::run_for_event(&all, self.event, self.object, status, log)
            });
        let handled = helper.run_conf_handler(&event, &object, self.peer, status, log);
        let status = handled.inspect_err(|why| log(why)).unwrap_or(status);
        if let Some(handlers) = handlers {
            handlers.remove();
        }
        if event == "before-resync-target"
            && let Some(node) = drbd9_node()
            && let Err(e) = node.record_generations_before_resync()
        {
            log(&format!("{event} {object}: {}", e.chain()));
        }
        let track_resync = || -> io::Result<()> {
            if confirmation::on_event(&event, &resource, self.peer)? {
                confirm(&resource)?;
            }
            Ok(())
        };
        if let Err(e) = track_resync() {
            log(&format!(
                "{event} {object}: the resync cannot be tracked: {e}"
            ));
            // Without its marker, this replica would count as current too early.
            if event == "before-resync-target" {
                return exit::ERROR;
            }
        }
        status
    }

    fn refuse_resync(&self, helper: Helper<'_>, veto: &Veto, log: &dyn Fn(&str)) {
        let [event, object] = [self.event, self.resource].map(OsStr::to_string_lossy);
        let refused = |why| {
            log(&format!(
                "{event} {object}: 1 ({why}; see `failover status`)"
            ))
        };
        let Veto::Damaged {
            resource,
            needs_scrub,
        } = veto
        else {
            refused("this replica has writes that the peer lacks");
            let event = OsStr::new("split-brain");
            Call { event, ..*self }.handle(helper, log, no_confirmation);
            return;
        };
        refused("this replica may be damaged");
        if *needs_scrub && let Err(e) = spawn(SCRUB, resource) {
            log(&format!("{resource}: cannot start a scrub: {e}"));
        }
    }

    /// Records or clears the differences that an online verify has found.
    fn record_verify(&self, log: &dyn Fn(&str)) {
        let (dir, name) = (resolve(verify::DIR), self.resource.to_string_lossy());
        match self.event.to_str() {
            _ if !is_file_name(self.resource) => {}
            Some("out-of-sync") => {
                if let Err(e) = verify::found(&dir, &name, self.peer, &wall_clock()) {
                    log(&e.to_string());
                }
            }
            Some("before-resync-target" | "before-resync-source") => {
                verify::settled(&dir, &name, self.peer)
            }
            _ => {}
        }
    }
}

fn no_confirmation(_: &str) -> io::Result<()> {
    Ok(())
}

fn is_file_name(name: &OsStr) -> bool {
    !name.is_empty() && name != ".." && !name.to_string_lossy().contains('/')
}

/// Maintains the files from which `failover` learns of a split brain and of a completed resync.
fn update_markers(
    event: &str,
    name: &OsStr,
    split_brain: &Path,
    current: &Path,
) -> node_ops::Result<()> {
    let write = |dir: &Path, text: &str| {
        files::make_dirs(dir, files::PRIVATE_DIR)?;
        files::replace(&dir.join(name), text.as_bytes())
    };
    // The marker may not exist.
    let remove = |dir: &Path| drop(fs::remove_file(dir.join(name)));
    match event {
        _ if !is_file_name(name) => {}
        "split-brain" => {
            let uptime =
                bounded_read::read_to_string("/proc/uptime", Limit::KERNEL).unwrap_or_default();
            let uptime = uptime.split_whitespace().next().unwrap_or("unknown");
            write(
                split_brain,
                &format!("reported by the kernel {uptime} s after boot"),
            )?;
        }
        // A resync means that the nodes agree on whose data is newer.
        "before-resync-source" => remove(split_brain),
        "before-resync-target" => {
            remove(split_brain);
            remove(current);
        }
        "after-resync-target" => write(current, &wall_clock())?,
        _ => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn drbd_events_set_and_clear_the_split_brain_and_current_markers() {
        let dir = tempfile::tempdir().unwrap();
        let (split, current) = (dir.path().join("split"), dir.path().join("current"));
        let after = |event: &str, name: &str| {
            update_markers(event, name.as_ref(), &split, &current).unwrap();
            [&split, &current].map(|dir| dir.join("minor-0").exists())
        };
        for name in ["../r0", "", ".."] {
            after("split-brain", name);
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        assert_eq!(after("after-resync-target", "minor-0"), [false, true]);
        assert_eq!(after("split-brain", "minor-0"), [true, true]);
        assert_eq!(after("before-resync-source", "minor-0"), [false, true]);
        after("split-brain", "minor-0");
        assert_eq!(after("before-resync-target", "minor-0"), [false, false]);
    }
}
