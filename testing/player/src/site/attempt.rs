//! Runs a command that something may disturb.

use std::io::{BufRead, BufReader};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use testkit::DEADLINE;
use uml_lab::Child;

use super::Site;
use crate::script::{Meanwhile, Moment};

/// The result of a command.
#[derive(Clone, Debug)]
pub(crate) struct Ran {
    pub(crate) node: &'static str,
    pub(crate) script: String,
    /// `None` if it was killed, or its node was lost.
    pub(crate) status: Option<i32>,
    /// Standard output and error.
    pub(crate) output: String,
    /// Whether it had to be killed after [`DEADLINE`].
    pub(crate) hung: bool,
    /// Whether it was sent a signal, or a fault was injected while it ran.
    pub(crate) signalled: bool,
    pub(crate) met_a_fault: bool,
    pub(crate) took: Duration,
}

struct Running {
    ran: Ran,
    begun: Instant,
    child: Option<Child>,
    lines: Receiver<String>,
}

impl Site {
    /// Runs a script, and returns its result, then that of a second command.
    pub(crate) fn attempt(
        &mut self,
        node: &'static str,
        script: &str,
        meanwhile: Option<&(Moment, Meanwhile)>,
    ) -> Vec<Ran> {
        let mut first = self.start(node, script);
        let mut second = None;
        match meanwhile
            .filter(|(moment, _)| first.runs_until(*moment))
            .map(|it| &it.1)
        {
            Some(Meanwhile::Signal(signal)) => {
                first.ran.signalled = first.child.iter().any(|child| child.kill(*signal).is_ok());
            }
            Some(Meanwhile::Fault(fault)) => {
                first.ran.met_a_fault = true;
                self.inject(fault);
            }
            Some(Meanwhile::Command(place, script)) if self.answers(self.resolve(place)) => {
                second = Some(self.start(self.resolve(place), script));
            }
            _ => {}
        }
        [first]
            .into_iter()
            .chain(second)
            .map(|it| it.finish(self))
            .collect()
    }

    fn start(&self, node: &'static str, script: &str) -> Running {
        let script = self.expand(script);
        // A signal must find the program itself, as in a terminal.
        let is_simple = ["failover ", "backup "]
            .iter()
            .any(|it| script.starts_with(it));
        let exec = if is_simple && !script.contains([';', '&', '|', '\n']) {
            "exec"
        } else {
            ""
        };
        let command = self
            .cluster
            .shell_command("-c", &format!("exec 2>&1\n{exec} {script}"));
        let child = self.cluster.node(node).spawn(command).ok();
        let (sender, lines) = mpsc::channel();
        if let Some(output) = child.as_ref().map(|child| BufReader::new(child.stdout())) {
            std::thread::spawn(move || {
                let mut lines = output.split(b'\n').map_while(Result::ok);
                lines.try_for_each(|line| sender.send(String::from_utf8_lossy(&line).into_owned()))
            });
        }
        let ran = Ran {
            node,
            script,
            status: None,
            output: String::new(),
            hung: false,
            signalled: false,
            met_a_fault: false,
            took: Duration::ZERO,
        };
        Running {
            ran,
            begun: Instant::now(),
            child,
            lines,
        }
    }
}

impl Running {
    /// Reads the output until then. Returns `false` if it ends before.
    fn runs_until(&mut self, moment: Moment) -> bool {
        let (lines, time) = match moment {
            Moment::Lines(lines) => (lines, DEADLINE),
            Moment::After(time) => (usize::MAX, time.min(DEADLINE)),
        };
        for _ in 0..lines {
            match self
                .lines
                .recv_timeout(time.saturating_sub(self.begun.elapsed()))
            {
                Ok(line) => self.ran.output.extend([&line, "\n"]),
                Err(RecvTimeoutError::Disconnected) => return false,
                Err(RecvTimeoutError::Timeout) => break,
            }
        }
        true
    }

    fn finish(mut self, site: &Site) -> Ran {
        // Like any program, `backup` waits while its store is suspended. Nobody would end that here.
        let waits_for_a_peer = self.ran.script.starts_with("backup ")
            && self.runs_until(Moment::After(DEADLINE / 12))
            && site.is_suspended(self.ran.node);
        self.ran.met_a_fault |= waits_for_a_peer;
        self.ran.hung = !waits_for_a_peer && self.runs_until(Moment::After(DEADLINE));
        match &self.child {
            Some(child) if self.ran.hung || waits_for_a_peer => _ = child.kill(libc::SIGKILL),
            Some(child) => {
                self.ran.status = child.wait(DEADLINE).ok().and_then(|it| it.status.code())
            }
            None => {}
        }
        self.ran.took = self.begun.elapsed();
        self.ran
    }
}
