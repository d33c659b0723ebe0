//! Replaces the keys that a retired machine still has, while the cluster runs.

use std::collections::BTreeSet;
use std::path::Path;

use ha_failover::Result;

use crate::action::Action;
use crate::ensemble::certificates::issue;
use crate::ensemble::{Ensemble, Machine, certify_script, trust_script};
use crate::model::backup_settings::{target, words};
use crate::model::named::{
    BACKUP_KEY, Contents, ETCD_CA, ETCD_CA_KEY, ETCD_CLIENT, ETCD_CLIENT_KEY, NamedFile,
    backup_settings,
};
use crate::plan::Plan;
use crate::planners::change::Change;
use crate::planners::enable::backups::Login;
use crate::planners::enable::etcd::EtcdSurvey;
use crate::planners::enable::{AGENT_UNIT, backups};
use crate::planners::survey::Survey;
use crate::protocol::call;
use crate::session::hosts::Hosts;

/// Ends the command with status 6, because a key stays valid.
fn leave(plan: &mut Plan<'_>, node: &str, key: &str, why: &str) {
    let left =
        format!("the replacement of {key}, which the old machine has ({why}); repeat the command");
    plan.step(node, "postpone", format!("leave {key}"), |reporter| {
        reporter.omit(left);
        Ok(())
    });
}

/// Gives etcd a new certificate authority. `last` must follow the command's other changes.
///
/// At each step, every member and agent trusts the issuers of all certificates in use. The nodes' `ca.pem` names those
/// first and last, so that a rerun can begin anew from it.
pub(crate) fn replace_etcd_authority(
    plan: &mut Plan<'_>,
    etcd: &EtcdSurvey,
    mut last: Change<'_>,
) -> Result<()> {
    let old = &etcd.ensemble;
    let nodes = Vec::from_iter(old.members[..2].iter().map(|it| it.name.as_str()));
    if let Some(Err(finding)) = etcd.machines.iter().find(|it| it.is_err()) {
        leave(plan, nodes[0], "the key of etcd's CA", &finding.said());
        return Ok(());
    }
    let addresses = Vec::from_iter(old.members.iter().map(|it| it.address));
    let new = Ensemble {
        certificates: issue(None, &addresses)?,
        ..old.clone()
    };
    let (ca, client) = (&new.certificates.ca, &new.certificates.client);
    let both = format!("{}{}", old.certificates.ca.certificate, ca.certificate);
    let write = |plan: &mut Plan<'_>, text: &str, files: &[(&str, &String)]| {
        let private =
            |(path, text): &(&str, &String)| (path.into(), Some(NamedFile::private(text.as_str())));
        for node in &nodes {
            let files = call::WriteNamedFiles(Contents::from_iter(files.iter().map(private)));
            plan.call(node, "write-files", text, files);
        }
    };
    let restart_agents = |plan: &mut Plan<'_>| {
        for node in &nodes {
            let restart = call::RestartUnit(AGENT_UNIT.to_owned());
            plan.call(node, "restart-agent", "restart the agent", restart);
        }
    };
    // One member at a time, and only while the others answer.
    let trust = |plan: &mut Plan<'_>, text: &str, authorities: &str, login: &Ensemble| {
        let await_all = |plan: &mut Plan<'_>| {
            let text = "wait until each member of etcd answers";
            plan.act(
                nodes[0],
                "await-etcd",
                text,
                Action::AwaitEtcd(login.clone()),
            );
        };
        await_all(plan);
        for member in &old.members {
            let script = Action::Script(member.machine.clone(), trust_script(authorities));
            plan.act(&member.name, "restart-etcd", text, script);
            await_all(plan);
        }
    };
    write(plan, "trust a new CA for etcd", &[(ETCD_CA, &both)]);
    trust(plan, "have its etcd member trust the new CA", &both, old);
    let login = [
        (ETCD_CLIENT, &client.certificate),
        (ETCD_CLIENT_KEY, &client.key),
    ];
    write(plan, "write the agent's new certificate", &login);
    restart_agents(plan);
    write(
        plan,
        "write the key of the new CA",
        &[(ETCD_CA_KEY, &ca.key)],
    );
    for (member, own) in old.members.iter().zip(&new.certificates.members) {
        let script = Action::Script(member.machine.clone(), certify_script(own));
        let text = "give its etcd member a certificate of the new CA";
        plan.act(&member.name, "certify-etcd", text, script);
    }
    trust(
        plan,
        "have its etcd member refuse the old CA",
        &ca.certificate,
        &new,
    );
    for (path, text) in [(ETCD_CA, &ca.certificate), (ETCD_CA_KEY, &ca.key)]
        .into_iter()
        .chain(login)
    {
        last.write(path, Some(NamedFile::private(text.as_str())));
    }
    last.add_without_rollback(plan);
    restart_agents(plan);
    Ok(())
}

/// The nodes' key on the backup host, and one to take its place.
pub(crate) struct BackupKeys {
    host: String,
    /// The directories that hold those of the stores.
    dirs: BTreeSet<String>,
    /// The present login and the new one, or why the host cannot be reached.
    logins: Result<[Login; 2]>,
}

impl BackupKeys {
    /// `None` unless `enable backups` has installed a key.
    pub(crate) fn prepare(hosts: &Hosts, survey: &Survey) -> Option<Self> {
        let local = survey.local();
        let present = local.named.get(BACKUP_KEY)?;
        let place_of = |store: &str| {
            let options = words(&target(&local.named.get(backup_settings(store))?.text())?)?;
            let value = |name: &str| options.iter().skip_while(|it| *it != name).nth(1);
            let ssh = value("--via").filter(|it| it.contains(backups::HOST_ALIAS))?;
            let dir = Path::new(value("--to")?).parent()?.to_str()?;
            Some((
                ssh.rsplit(' ').next()?.to_owned(),
                dir.trim_end_matches('/').to_owned(),
            ))
        };
        let stores = local.config.files.resources();
        let places = Vec::from_iter(stores.iter().filter_map(|it| place_of(&it.name)));
        let host = places.first()?.0.clone();
        let logins = || {
            let gate = hosts.local().call(call::ForcedCommand)?;
            Ok([
                Login::prepare(hosts, &host, Some(present), gate.clone())?,
                Login::prepare(hosts, &host, None, gate)?,
            ])
        };
        Some(Self {
            logins: logins(),
            dirs: places.into_iter().map(|(_, dir)| dir).collect(),
            host,
        })
    }

    /// The old key is revoked before the nodes get the new one, because a rerun would no longer know it.
    pub(crate) fn replace(&self, plan: &mut Plan<'_>, mut last: Change<'_>) {
        let [old, new] = match &self.logins {
            Ok(logins) => logins,
            Err(error) => return leave(plan, &self.host, "the backup key", &error.chain()),
        };
        let authorize = String::from_iter(self.dirs.iter().map(|dir| new.authorize_script(dir)));
        let script = Action::Script(
            Machine::Other(self.host.clone()),
            authorize + &old.revoke_script(),
        );
        plan.uninterrupted(|plan| {
            plan.act(
                &self.host,
                "replace-key",
                "replace the nodes' backup key",
                script,
            );
            last.write(BACKUP_KEY, Some(NamedFile::private(&*new.private_key)));
            last.add_without_rollback(plan);
        });
    }
}
