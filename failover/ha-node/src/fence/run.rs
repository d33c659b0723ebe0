//! One run of a fence program.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use node_ops::program::{self, Ended};

use super::ipmitool;
use crate::single_flight::SingleFlight;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::human;
use ha_core::model::evidence::Power;
use ha_core::placement::FenceAction;
use ha_core::placement::{Fence, FenceDevice, is_public_parameter};
use ha_core::secret::{Redactor, Secret};

/// A fence program with everything that it needs for one action on one node.
pub(crate) struct Invocation {
    call: Call,
    redactor: Redactor,
    description: String,
}

/// Concurrent equal calls share one run: a node can have many resources, and its fence device
/// allows few sessions.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Call {
    argv: Vec<Secret>,
    input: Secret,
    /// For an agent that runs `ipmitool`: the script that has the password, and the input without that.
    ipmitool: Option<(Secret, Secret)>,
    deadline: Duration,
}

#[derive(Clone)]
struct Answer {
    code: Option<i32>,
    /// Redacted standard error, as the end of a message.
    said: String,
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code {
            Some(code) => write!(f, "exit status {code}{}", self.said),
            None => write!(f, "killed by a signal{}", self.said),
        }
    }
}

impl Invocation {
    pub(crate) fn new(fence: &Fence, action: FenceAction, node: &str) -> Result<Self> {
        if let Some(finding) = fence.not_by_power().pop() {
            return Err(Error::new(ErrorKind::Fence, finding.said()).remedy(finding.remedy));
        }
        let no_device = || {
            Error::new(
                ErrorKind::Fence,
                format!("the placement has no fence device for {node}"),
            )
            .remedy("add one with `failover enable fencing --agent ...`")
        };
        let mut ipmitool = None;
        let (argv, input, redactor) = match fence {
            Fence::Agent { nodes, .. } => {
                let device = nodes.get(node).ok_or_else(no_device)?;
                let (mut parameters, redactor) = agent_parameters(device, action, node)?;
                let input = agent_input(&parameters);
                ipmitool = ipmitool::take_password(&device.agent, &mut parameters)
                    .map(|script| (script, agent_input(&parameters)));
                (
                    vec![Secret::new(device.agent.to_string_lossy())],
                    input,
                    redactor,
                )
            }
            Fence::Command {
                status, off, on, ..
            } => {
                let template = action.choose(status, off, on);
                if matches!(action, FenceAction::On) && on.is_empty() {
                    let why = format!("the fence program has no command that switches {node} on");
                    return Err(Error::new(ErrorKind::Fence, why)
                        .remedy("switch it on by hand, and add `on` to [resource.fence]"));
                }
                let argv = template
                    .iter()
                    .map(|a| Secret::new(a.replace("{node}", node)));
                (
                    argv.collect(),
                    Secret::new(""),
                    Redactor::for_command(template),
                )
            }
            _ => return Err(no_device()),
        };
        Ok(Invocation {
            call: Call {
                argv,
                input,
                ipmitool,
                deadline: fence.deadline(),
            },
            redactor,
            description: fence.describe(action, node).unwrap_or_default(),
        })
    }

    /// Shortens the deadline, to whole seconds so that concurrent calls stay equal.
    pub(super) fn within(mut self, limit: Duration) -> Self {
        self.call.deadline = self.call.deadline.min(Duration::from_secs(limit.as_secs()));
        self
    }

    pub(crate) fn status(&self) -> Result<Power> {
        let answer = self.run()?;
        Ok(match answer.code {
            Some(0) => Power::On,
            Some(2) => Power::Off,
            _ => Power::Unknown(answer.to_string()),
        })
    }

    pub(crate) fn off(&self, node: &str) -> Result<()> {
        match self.run()? {
            Answer { code: Some(0), .. } => Ok(()),
            answer => Err(self
                .error(&format!("did not switch {node} off: {answer}"))
                .remedy("the node may still be running; do not take over")),
        }
    }

    pub(super) fn on(&self, node: &str) -> Result<()> {
        match self.run()? {
            Answer { code: Some(0), .. } => Ok(()),
            answer => Err(self
                .error(&format!("did not switch {node} on: {answer}"))
                .remedy("switch it on by hand")),
        }
    }

    #[cfg(test)]
    pub(super) fn input(&self) -> String {
        self.call.input.expose().to_owned()
    }

    fn error(&self, what: &str) -> Error {
        Error::new(
            ErrorKind::Fence,
            format!("fence agent `{}` {what}", self.description),
        )
    }

    fn run(&self) -> Result<Answer> {
        type Runs = BTreeMap<Call, Arc<SingleFlight<Result<Answer, String>>>>;
        static RUNS: Mutex<Runs> = Mutex::new(BTreeMap::new());
        let mut runs = RUNS.lock().unwrap_or_else(PoisonError::into_inner);
        runs.retain(|_, run| Arc::strong_count(run) > 1);
        let new = || Arc::new(SingleFlight::new(self.call.deadline.saturating_mul(2)));
        let shared = Arc::clone(runs.entry(self.call.clone()).or_insert_with(new));
        drop(runs);
        let Ok(ran) = shared.get(|| Ok::<_, Infallible>(self.run_alone()));
        Arc::unwrap_or_clone(ran).map_err(|what| {
            self.error(&what)
                .remedy("check [resource.fence] in the placement file and run the agent manually")
        })
    }

    fn run_alone(&self) -> Result<Answer, String> {
        let Call {
            argv,
            input,
            ipmitool,
            deadline,
        } = &self.call;
        // Fencing must also work on a host that forbids executable files in memory.
        let script = (ipmitool.as_ref())
            .and_then(|(text, input)| Some((ipmitool::Script::new(text).ok()?, input)));
        let input = match &script {
            Some((script, input)) => format!("{}ipmitool_path={}\n", input.expose(), script.path()),
            None => input.expose().to_owned(),
        };
        let mut argv = argv.iter().map(Secret::expose);
        let mut command = Command::new(argv.next().ok_or("is empty")?);
        // Deprecation warnings would bury the error of a Python agent.
        command.env("PYTHONWARNINGS", "ignore");
        let ran = program::run_with_input(command.args(argv), input.as_bytes(), *deadline)
            .map_err(|e| format!("cannot be run: {e}"))?;
        let said = match ran.said.as_str() {
            "" => String::new(),
            text => format!("; stderr: {}", self.redactor.redact(text)),
        };
        match ran.ended {
            Ended::Status(status) => Ok(Answer {
                code: status.code(),
                said,
            }),
            // A late success does not count: the result is dropped with the agent.
            ended => {
                let mut what = format!(
                    "gave no answer within {}; it was killed with its child processes",
                    human::duration(*deadline)
                );
                if let Ended::TooLate { left, .. } = ended
                    && !left.is_empty()
                {
                    what += &format!(", but these processes hang in the kernel: {left:?}");
                }
                Err(what + &said)
            }
        }
    }
}

fn agent_parameters<'d>(
    device: &'d FenceDevice,
    action: FenceAction,
    node: &str,
) -> Result<(BTreeMap<&'d str, Secret>, Redactor)> {
    let mut redactor = Redactor::default();
    let mut values = BTreeMap::from([
        ("action", Secret::new(action.name())),
        ("nodename", Secret::new(node)),
    ]);
    for (name, value) in &device.parameters {
        if super::agents::is_unset_flag(&device.agent, name, value.expose()) {
            continue;
        }
        if !is_public_parameter(name) {
            redactor.add_candidate(value.expose());
        }
        values.insert(name, value.clone());
    }
    for (name, file) in &device.secret_files {
        let secret = Secret::read(file).map_err(|e| {
            let what = format!(
                "fence device of {node}: cannot read `{name}` from {}",
                file.display()
            );
            Error::new(ErrorKind::Fence, what)
                .caused_by(e)
                .remedy("on every node, put just that value in the file, with mode 0600")
        })?;
        redactor.add(&secret);
        values.insert(name, secret);
    }
    Ok((values, redactor))
}

/// The standard input of a fence agent: one `name=value` per line.
fn agent_input(parameters: &BTreeMap<&str, Secret>) -> Secret {
    let mut input = String::new();
    for (name, value) in parameters {
        let value = value.expose();
        // The agents' library removes one pair of double quotes.
        let quote = if value.starts_with('"') && value.ends_with('"') {
            "\""
        } else {
            ""
        };
        input.extend([name, "=", quote, value, quote, "\n"]);
    }
    Secret::new(input)
}
