//! `failover serve-admin`: carries out an operation's calls on this node.

mod agent;
mod auxiliary;
mod backups;
mod checks;
mod client_watch;
mod config;
mod container;
mod diagnostics;
mod disks;
mod etcd;
mod examination;
mod local;
mod migration;
mod named;
mod services;
mod ssh;
mod store;
mod suspension;
mod transfer;
mod trials;

use std::io::{BufRead, Write};
use std::net::ToSocketAddrs;
use std::path::Path;

use ha_failover::{Error, ErrorKind, Request, Result};
use serde::Serialize;

use crate::base::error::Context;
use crate::base::system::run_script;
use crate::protocol::{Call, Greeting, REVISION, Reply, SILENCE, VERSION};
use client_watch::ClientWatch;
use container::convert::Root;
use local::Local;
use suspension::SuspensionWatch;

/// Serves one session until its input ends.
///
/// The client gets root's full rights, so never make this the command of a restricted key.
///
/// # Errors
///
/// If the caller is not root, or the connection fails.
pub fn serve(
    placement: &Path,
    node: &str,
    reason: Option<&str>,
    mut input: impl BufRead,
    mut output: impl Write,
) -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        return Err(Error::new(ErrorKind::Permission, "this command needs root"));
    }
    let mut local = Local::new(placement, node, reason)?;
    let mut send = |line: String| {
        writeln!(output, "{line}")
            .and_then(|()| output.flush())
            .context("cannot reply")
    };
    let greeting = Greeting {
        admin_protocol: Some(VERSION),
        node: node.to_owned(),
        revision: REVISION,
    };
    // The line break ends any output of a login script.
    send(format!(
        "\n{}",
        serde_json::to_string(&greeting).context("cannot greet")?
    ))?;
    let mut watch = ClientWatch::new(SILENCE);
    while let Some(line) = watch.next_request(&mut input, || local.unlock())? {
        let call = serde_json::from_slice(&line).context("invalid request")?;
        send(handle(&mut local, call)?)?;
    }
    Ok(())
}

fn handle(local: &mut Local, call: Call) -> Result<String> {
    match call {
        Call::Facts { resource, removing } => encode(local.facts(&resource, removing.as_deref())),
        Call::Drbd { resource } => encode(local.drbd(&resource)),
        Call::Operate { resource, request } => encode(local.operate(&resource, &request).map(drop)),
        Call::Command { arguments, timeout } => encode(local.command(&arguments, timeout)),
        Call::ContainerHost => encode(container::host()),
        Call::ReadExport(new) => encode(
            local
                .cluster()
                .and_then(|cluster| container::export::read(&cluster, &new)),
        ),
        Call::InspectContainer(new) => encode(
            local
                .cluster()
                .and_then(|cluster| container::inspect(&cluster, &new)),
        ),
        Call::BuildContainer(new) => encode(local.cluster().and_then(|cluster| {
            SuspensionWatch::new(cluster.node(&new.resource)?)
                .run(move || container::build(&cluster, &new))
        })),
        Call::FinishContainer { resource, name } => encode(
            local
                .cluster()
                .and_then(|cluster| container::finish(&cluster, &resource, &name)),
        ),
        Call::Diagnostics => encode(diagnostics::collect(local)),
        Call::Inventory => encode(Ok(services::inventory(local))),
        Call::Resolves { name } => encode(Ok((name, 22).to_socket_addrs().is_ok())),
        Call::CheckNewStore { address, mount } => {
            encode(Ok(checks::new_store(local, address, &mount)))
        }
        Call::Preflight => encode(checks::preflight(local)),
        Call::ReadConfig => encode(local.lock().and_then(|()| config::read(local))),
        Call::Unlock => {
            local.unlock();
            encode(Ok(()))
        }
        Call::Validate {
            old,
            new,
            check_disks,
        } => encode(Ok(checks::validate(local, &old, &new, check_disks))),
        Call::Install {
            old,
            new,
            operation,
        } => encode(config::install(local, old, &new, operation)),
        Call::Reconnect { resource } => encode(services::reconnect(local, &resource)),
        Call::Restore { old } => encode(config::restore(local, old)),
        Call::Retire => encode(config::retire(local)),
        Call::Reload => encode(services::reload(local)),
        Call::ReloadAgent { resource } => encode(
            local
                .operate(&resource, &Request::Reload)
                .and_then(|_| services::restart_stale_agent(local)),
        ),
        Call::Commit {
            behind,
            files,
            generation,
            versions,
        } => encode(
            named::record(local, versions)
                .and_then(|()| config::commit(local, &behind, files, generation))
                .map(|()| services::left_to_do(local)),
        ),
        Call::ReadAuxiliaryFiles => encode(auxiliary::read(local)),
        Call::WriteAuxiliaryFiles(files) => encode(auxiliary::write(&files)),
        Call::InspectDisk { path, slot } => encode(disks::inspect(local, &path, slot)),
        Call::Format {
            resource,
            detach,
            disks,
        } => encode(disks::format(local, &resource, detach, &disks)),
        Call::Zero { device, from } => encode(disks::zero(local, &device, from)),
        Call::NodeSize { resource } => encode(disks::node_size(local, &resource)),
        Call::SshIdentity => encode(ssh::identity()),
        Call::Trust(peers) => encode(ssh::trust(local, &peers)),
        Call::Enroll => encode(agent::enroll(local)),
        Call::EnableUnits(units) => encode(services::enable(&units)),
        Call::DisableUnits(units) => encode(services::disable(&units)),
        Call::RestartUnit(unit) => encode(services::restart(&unit)),
        Call::ReadNamedFiles(paths) => encode(named::read(local, paths)),
        Call::WriteNamedFiles(files) => encode(named::write(local, &files)),
        Call::TestFenceDevices => encode(trials::fence_devices(local)),
        Call::TestNotification => encode(trials::notification(local)),
        Call::TestTarget { ssh, dir } => encode(backups::test_target(&ssh, &dir)),
        Call::ProbeTarget { ssh, dir } => encode(backups::probe_target(local, ssh, &dir)),
        Call::RequireRunning(unit) => encode(services::require_running(&unit)),
        Call::BackUp { resource } => encode(backups::back_up(local, &resource)),
        Call::ForgetBackups { resource } => encode(backups::forget(local, &resource)),
        Call::ForcedCommand => encode(backups::forced_command(local)),
        Call::FindBackups {
            resource,
            selection,
        } => encode(backups::find(local, &resource, selection)),
        Call::RestoreContainer {
            resource,
            selection,
        } => encode(backups::restore(local, &resource, selection)),
        Call::KeepConfiguration { resource, text } => {
            encode(backups::keep_configuration(local, &resource, &text))
        }
        Call::InspectRoot { resource, name } => {
            encode(Root::of(local, &resource, &name).map(|it| (it.conversion(), it.should_run())))
        }
        Call::ConvertRoot {
            resource,
            name,
            should_run,
        } => encode(Root::of(local, &resource, &name).and_then(|it| it.convert(should_run))),
        Call::DeleteFormerRoot { resource, name } => {
            encode(Root::of(local, &resource, &name).and_then(|it| it.delete_former()))
        }
        Call::ListContainers { resource } => encode(container::listing::list(local, &resource)),
        Call::CheckLimits {
            resource,
            name,
            limits,
        } => encode(container::limits::check(local, &resource, &name, &limits)),
        Call::SetLimits {
            resource,
            name,
            limits,
        } => encode(container::limits::set(local, &resource, &name, &limits)),
        Call::Tick(ticks) => encode(examination::tick(local, ticks)),
        Call::StoreContents { resource } => encode(store::contents(local, &resource)),
        Call::OutgoingMoves { resource } => encode(store::outgoing_moves(local, &resource)),
        Call::StoreHolders { resource } => encode(store::holders(local, &resource)),
        Call::ReleaseStore { resource } => encode(agent::release(&resource)),
        Call::DeleteRecords { resource } => encode(store::delete_records(local, &resource)),
        Call::InspectMove(what, step) => encode(migration::inspect(local, what, step)),
        Call::Move(what, step) => encode(migration::perform(local, what, step)),
        Call::OpenTransfer(what, step) => encode(migration::open(local, what, step)),
        Call::ReadTransfer => encode(local.transfer.read()),
        Call::WriteTransfer(data) => encode(local.transfer.write(&data)),
        Call::CloseTransfer => encode(local.transfer.close()),
        Call::LookAtTarget { resource } => encode(Ok(Vec::from_iter(backups::look_at_target(
            local, &resource,
        )))),
        Call::AddressFor(peer) => encode(etcd::address_for(peer)),
        Call::Script(script) => encode(run_script(&script)),
        Call::Etcd(login, request) => encode(etcd::ask(login, &request)),
        Call::SetUpWatchdog => encode(agent::set_up_watchdog(local)),
        Call::RemoveWatchdog => encode(agent::remove_watchdog()),
        Call::AgentStatuses => encode(agent::statuses()),
        Call::Disarm { mode, etcd_is_gone } => encode(agent::disarm(local, mode, etcd_is_gone)),
        Call::Arm => encode(agent::arm(local)),
        Call::Forget {
            resource,
            etcd_is_gone,
        } => encode(agent::forget(local, &resource, etcd_is_gone)),
        Call::Examine { doctor } => encode(examination::examine(local, doctor)),
    }
}

fn encode(result: Result<impl Serialize>) -> Result<String> {
    let reply = result.map_or_else(
        |e| Reply::Failed {
            message: e.chain(),
            remedy: e.hint().map(str::to_owned),
        },
        Reply::Done,
    );
    serde_json::to_string(&reply).context("cannot encode a reply")
}
