//! Turns the arguments of `enable` and `disable` into operations, and reads their secrets.

use std::io::IsTerminal;
use std::path::Path;

use bounded_read::Limit;
use ha_admin::{
    Admin, EnableAutomatic, EnableBackups, EnableFencing, EnableMonitoring, Engine, ExistingEtcd,
    FenceAgent, Plan, Receiver, ReceiverFormat, Tiebreaker, Witness,
};
use ha_core::secret::Secret;
use ha_failover::placement::Watchdog;
use ha_failover::{Error, ErrorKind, Result};

use crate::admin::context;
use crate::cli::Cli;
use crate::cli::enable::{Automatic, Disable, Enable, Fencing, WatchdogMode, WitnessLogin};
use crate::context::absolute;

/// Shows or runs a plan, and returns the exit status.
type Finish<'a> = &'a dyn Fn(Result<Plan<'_>>) -> Result<u8>;

pub(crate) fn on(cli: &Cli, what: &Enable, dry_run: bool, finish: Finish<'_>) -> Result<u8> {
    let secrets = Secrets { dry_run };
    match what {
        Enable::Fencing(options) => {
            finish(fencing(options, secrets)?.plan(&context(cli, &options.login)?.connect()?))
        }
        Enable::Automatic(options) => {
            let tiebreaker =
                Vec::from_iter(options.tiebreaker.iter().map(|(name, _)| name.as_str()));
            finish(
                automatic(options, secrets)?
                    .plan(&with_witness(cli, &options.login)?.connect_with(&tiebreaker)?),
            )
        }
        Enable::Monitoring {
            notify,
            token_file,
            login,
        } => {
            if token_file.is_some() && notify.len() > 1 {
                return Err(usage("a token belongs to one receiver")
                    .remedy("run the command once for each"));
            }
            let mut monitoring = EnableMonitoring::default();
            for text in notify {
                monitoring
                    .receivers
                    .push(receiver(text, token_file.as_deref(), secrets)?);
            }
            finish(monitoring.plan(&context(cli, login)?.connect()?))
        }
        Enable::Backups {
            to,
            own_login,
            login,
        } => {
            let mut backups = EnableBackups::new(to.clone());
            backups.install_key = !own_login;
            finish(backups.plan(&context(cli, login)?.connect()?))
        }
    }
}

pub(crate) fn off(cli: &Cli, what: &Disable, finish: Finish<'_>) -> Result<u8> {
    let (operation, admin) = match what {
        Disable::Fencing(login) => (ha_admin::Disable::Fencing, context(cli, login)?),
        Disable::Automatic {
            etcd_is_gone,
            login,
        } => (
            ha_admin::Disable::Automatic {
                etcd_is_gone: *etcd_is_gone,
            },
            with_witness(cli, login)?,
        ),
        Disable::Monitoring(login) => (ha_admin::Disable::Monitoring, context(cli, login)?),
        Disable::Backups(login) => (ha_admin::Disable::Backups, context(cli, login)?),
    };
    finish(operation.plan(&admin.connect()?))
}

fn with_witness(cli: &Cli, login: &WitnessLogin) -> Result<Admin> {
    Ok(context(cli, &login.nodes)?.with_witness_destination(login.witness_ssh.clone()))
}

fn usage(text: impl Into<String>) -> Error {
    Error::new(ErrorKind::Usage, text)
}

fn unreadable(path: &Path) -> impl Fn(std::io::Error) -> Error {
    move |e| usage(format!("cannot read {}", node_ops::shown(path))).caused_by(e)
}

#[derive(Clone, Copy)]
struct Secrets {
    dry_run: bool,
}

impl Secrets {
    fn read(path: &Path) -> Result<Secret> {
        Secret::read(path).map_err(unreadable(path))
    }

    /// Asks on the terminal. `option` says how to name a file instead.
    fn ask(self, what: &str, option: &str) -> Result<Secret> {
        if self.dry_run {
            return Ok(Secret::new("not asked for"));
        }
        let missing = || {
            usage(format!("the {what} is missing"))
                .remedy(format!("type it on a terminal, or use {option}"))
        };
        if !std::io::stdin().is_terminal() {
            return Err(missing());
        }
        let typed =
            rpassword::prompt_password(format!("{what}: ")).map_err(|e| missing().caused_by(e))?;
        Some(typed.trim())
            .filter(|text| !text.is_empty())
            .map(Secret::new)
            .ok_or_else(missing)
    }
}

fn fencing(options: &Fencing, secrets: Secrets) -> Result<EnableFencing> {
    if let Some(program) = &options.command {
        return Ok(EnableFencing::Command(absolute(program)));
    }
    let mut agent = FenceAgent::new(options.agent.as_deref().unwrap_or_default());
    let addresses = options
        .devices
        .iter()
        .map(|(node, address)| (format!("{node}:ip"), address));
    let username = options
        .username
        .iter()
        .map(|name| ("username".to_owned(), name));
    for (key, value) in addresses.chain(username).chain(
        options
            .parameter
            .iter()
            .map(|(key, value)| (key.clone(), value)),
    ) {
        let (parameters, name) = match key.split_once(':') {
            Some((node, name)) => (agent.nodes.entry(node.to_owned()).or_default(), name),
            None => (&mut agent.parameters, &*key),
        };
        if parameters.insert(name.to_owned(), value.clone()).is_some() {
            return Err(usage(format!("`{key}` is given twice")));
        }
    }
    for file in &options.password_file {
        match file.split_once('=').filter(|(node, _)| !node.contains('/')) {
            Some((node, path)) => drop(
                agent
                    .passwords
                    .insert(node.to_owned(), Secrets::read(path.as_ref())?),
            ),
            None => agent.password = Some(Secrets::read(file.as_ref())?),
        }
    }
    if let Some(name) = options
        .username
        .as_ref()
        .filter(|_| options.password_file.is_empty())
    {
        agent.password = Some(secrets.ask(
            &format!("password of {name} on the fence devices"),
            "--password-file",
        )?);
    }
    Ok(EnableFencing::Agent(agent))
}

fn automatic(options: &Automatic, secrets: Secrets) -> Result<EnableAutomatic> {
    let mut automatic = EnableAutomatic::default();
    (automatic.timing, automatic.lease) = (options.timing, options.lease);
    automatic.client_lease = options.client_lease;
    automatic.watchdog = options.watchdog.map(|mode| match mode {
        WatchdogMode::Automatic => Watchdog::Automatic,
        WatchdogMode::Required => Watchdog::Required,
        WatchdogMode::Off => Watchdog::Off,
    });
    if let Some((name, address)) = &options.witness {
        let mut witness = Witness::new(name, *address);
        witness.port = options.port;
        automatic.engine = Some(Engine::Witness(witness));
    } else if let Some((name, address)) = &options.tiebreaker {
        automatic.engine = Some(Engine::Quorum(Tiebreaker::new(name, *address)));
    } else if !options.endpoints.is_empty() {
        automatic.engine = Some(Engine::Existing(existing_etcd(options, secrets)?));
    }
    Ok(automatic)
}

fn existing_etcd(options: &Automatic, secrets: Secrets) -> Result<ExistingEtcd> {
    let pem =
        |path: &Path| bounded_read::read_text(path, Limit::CREDENTIAL).map_err(unreadable(path));
    let mut etcd = ExistingEtcd::default();
    (etcd.endpoints, etcd.prefix, etcd.single_witness) = (
        options.endpoints.clone(),
        options.prefix.clone(),
        options.single_witness,
    );
    etcd.ca = options.ca.as_deref().map(pem).transpose()?;
    if let Some((certificate, key)) = options.certificate.as_ref().zip(options.key.as_ref()) {
        etcd.client = Some((pem(certificate)?, Secret::new(pem(key)?)));
    }
    if let Some(user) = &options.user {
        let ask = || secrets.ask(&format!("password of {user} in etcd"), "--password-file");
        etcd.user = Some((
            user.clone(),
            options
                .password_file
                .as_deref()
                .map_or_else(ask, Secrets::read)?,
        ));
    }
    Ok(etcd)
}

/// No message repeats `text`, which may hold a secret by mistake.
fn receiver(text: &str, token_file: Option<&Path>, secrets: Secrets) -> Result<Receiver> {
    let (kind, value) = text
        .split_once('=')
        .map_or((text, None), |(kind, value)| (kind, Some(value)));
    let format = match (kind, value) {
        ("run", Some(program)) if token_file.is_none() => {
            return Ok(Receiver::Program(absolute(program.as_ref())));
        }
        ("webhook", _) => ReceiverFormat::Json,
        ("alertmanager", _) => ReceiverFormat::Alertmanager,
        ("ntfy", _) => ReceiverFormat::Ntfy,
        ("slack", _) => ReceiverFormat::Slack,
        _ => {
            return Err(usage(
                "--notify takes ntfy=URL, alertmanager=URL, slack, webhook=URL, or run=PROGRAM without a token",
            ));
        }
    };
    let from_file = format!("--notify {kind}=@FILE");
    let url = match value.map(|value| value.strip_prefix('@').ok_or(value)) {
        None => secrets.ask(&format!("URL for {kind}"), &from_file)?,
        Some(Ok(file)) => Secrets::read(file.as_ref())?,
        Some(Err(url)) if format == ReceiverFormat::Slack || url.contains(['@', '?']) => {
            return Err(usage(
                "this URL may hold a secret, and every user can see a command's arguments",
            )
            .remedy(format!("use {from_file}, or --notify {kind} to be asked")));
        }
        Some(Err(url)) => Secret::new(url),
    };
    Ok(Receiver::Webhook {
        format,
        url,
        token: token_file.map(Secrets::read).transpose()?,
    })
}
