//! `failover serve-admin`: carries out an operation's calls on this node.

mod agent;
mod auxiliary;
pub(crate) mod backups;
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

use crate::base::error::Context;
use crate::base::system::run_script;
use crate::protocol::{Call, Greeting, REVISION, Reply, SILENCE, TypedCall, VERSION, call};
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
    let mut serve_requests = || {
        while let Some(line) = watch.next_request(&mut input, || local.close())? {
            let call = serde_json::from_slice(&line).context("invalid request")?;
            send(handle(&mut local, call)?)?;
        }
        Ok(())
    };
    let served = serve_requests();
    local.close();
    served
}

fn handle(local: &mut Local, call: Call) -> Result<String> {
    match call {
        Call::Facts(call) => answer(call, |it| match it.removing.as_deref() {
            Some(name) if it.only_root => {
                local.facts_with(&it.resource, |node| node.ask_users_of_root(name))
            }
            removing => local.facts(&it.resource, removing),
        }),
        Call::Drbd(call) => answer(call, |it| local.drbd(&it.resource)),
        Call::Operate(call) => answer(call, |it| {
            local.operate(&it.resource, &it.request).map(drop)
        }),
        Call::Command(call) => answer(call, |it| local.command(&it.arguments, it.timeout)),
        Call::ContainerHost(call) => answer(call, |_| container::host()),
        Call::ReadExport(call) => answer(call, |call::ReadExport(new)| {
            let archive = local.archive(&new)?;
            container::export::read(&local.cluster()?, &new, archive.as_deref())
        }),
        Call::InspectContainer(call) => answer(call, |call::InspectContainer(new)| {
            let archive = local.archive(&new)?;
            container::inspect(&local.cluster()?, &new, archive.as_deref())
        }),
        Call::BuildContainer(call) => answer(call, |call::BuildContainer(new)| {
            let (archive, cluster) = (local.archive(&new)?, local.cluster()?);
            SuspensionWatch::new(cluster.node(&new.resource)?)
                .run(move || container::build(&cluster, &new, archive.as_deref()))
        }),
        Call::FinishContainer(call) => answer(call, |it| {
            backups::release(local, &it.resource, &it.name)?;
            local
                .cluster()
                .and_then(|cluster| container::finish(&cluster, &it.resource, &it.name))
        }),
        Call::Diagnostics(call) => answer(call, |_| diagnostics::collect(local)),
        Call::Inventory(call) => answer(call, |_| Ok(services::inventory(local))),
        Call::Resolves(call) => answer(call, |it| Ok((it.name, 22).to_socket_addrs().is_ok())),
        Call::CheckNewStore(call) => answer(call, |it| {
            Ok(checks::new_store(local, it.address, &it.mount))
        }),
        Call::Preflight(call) => answer(call, |_| checks::preflight(local)),
        Call::ReadConfig(call) => answer(call, |_| local.lock().and_then(|()| config::read(local))),
        Call::Unlock(call) => answer(call, |_| {
            local.unlock();
            Ok(())
        }),
        Call::Validate(call) => answer(call, |it| {
            Ok(checks::validate(local, &it.old, &it.new, it.check_disks))
        }),
        Call::Install(call) => answer(call, |it| {
            config::install(local, it.old, &it.new, it.operation)
        }),
        Call::Reconnect(call) => answer(call, |it| services::reconnect(local, &it.resource)),
        Call::Restore(call) => answer(call, |it| config::restore(local, it.old)),
        Call::Retire(call) => answer(call, |_| config::retire(local)),
        Call::Reload(call) => answer(call, |_| services::reload(local)),
        Call::ReloadAgent(call) => answer(call, |it| {
            local
                .operate(&it.resource, &Request::Reload)
                .and_then(|_| services::restart_stale_agent(local))
        }),
        Call::Commit(call) => answer(call, |it| {
            named::record(local, it.versions)
                .and_then(|()| config::commit(local, &it.behind, it.files, it.generation))
                .map(|()| services::left_to_do(local))
        }),
        Call::ReadAuxiliaryFiles(call) => answer(call, |_| auxiliary::read(local)),
        Call::WriteAuxiliaryFiles(call) => answer(call, |call::WriteAuxiliaryFiles(files)| {
            auxiliary::write(&files)
        }),
        Call::InspectDisk(call) => answer(call, |it| disks::inspect(local, &it.path, it.slot)),
        Call::Format(call) => answer(call, |it| {
            disks::format(local, &it.resource, it.detach, &it.disks)
        }),
        Call::Zero(call) => answer(call, |it| disks::zero(local, &it.device, it.from)),
        Call::NodeSize(call) => answer(call, |it| disks::node_size(local, &it.resource)),
        Call::SshIdentity(call) => answer(call, |_| ssh::identity()),
        Call::Trust(call) => answer(call, |call::Trust(peers)| ssh::trust(local, &peers)),
        Call::Enroll(call) => answer(call, |_| agent::enroll(local)),
        Call::EnableUnits(call) => {
            answer(call, |call::EnableUnits(units)| services::enable(&units))
        }
        Call::DisableUnits(call) => {
            answer(call, |call::DisableUnits(units)| services::disable(&units))
        }
        Call::RestartUnit(call) => answer(call, |call::RestartUnit(unit)| services::restart(&unit)),
        Call::ReadNamedFiles(call) => answer(call, |call::ReadNamedFiles(paths)| {
            named::read(local, paths)
        }),
        Call::WriteNamedFiles(call) => answer(call, |call::WriteNamedFiles(files)| {
            named::write(local, &files)
        }),
        Call::TestFenceDevices(call) => answer(call, |_| trials::fence_devices(local)),
        Call::TestNotification(call) => answer(call, |_| trials::notification(local)),
        Call::TestTarget(call) => answer(call, |it| backups::test_target(&it.ssh, &it.dir)),
        Call::ProbeTarget(call) => answer(call, |it| backups::probe_target(local, it.ssh, &it.dir)),
        Call::RequireRunning(call) => answer(call, |call::RequireRunning(unit)| {
            services::require_running(&unit)
        }),
        Call::BackUp(call) => answer(call, |it| backups::back_up(local, &it.resource)),
        Call::ForgetBackups(call) => answer(call, |it| backups::forget(local, &it.resource)),
        Call::ForcedCommand(call) => answer(call, |_| backups::forced_command(local)),
        Call::FindBackups(call) => {
            answer(call, |it| backups::find(local, &it.resource, it.selection))
        }
        Call::FormerStores(call) => answer(call, |it| {
            backups::former_stores(local, &it.resource, &it.name)
        }),
        Call::PrepareRestore(call) => answer(call, |it| {
            backups::prepare(local, &it.resource, it.selection)
        }),
        Call::DiscardRestore(call) => {
            answer(call, |it| backups::discard(local, &it.resource, &it.name))
        }
        Call::HoldContainer(call) => answer(call, |it| backups::hold(local, it.resource, it.name)),
        Call::RestoreContainer(call) => answer(call, |it| {
            backups::restore(local, &it.resource, it.selection)
        }),
        Call::RestorePath(call) => answer(call, |it| {
            backups::restore_path(local, &it.resource, it.selection, it.path)
        }),
        Call::InspectClone(call) => {
            answer(call, |it| container::inspect_clone(&local.cluster()?, &it))
        }
        Call::CloneContainer(call) => answer(call, |it| backups::clone(local, it)),
        Call::KeepConfiguration(call) => answer(call, |it| {
            backups::keep_configuration(local, &it.resource, &it.text)
        }),
        Call::InspectRoot(call) => answer(call, |it| {
            Root::of(local, &it.resource, &it.name)
                .map(|root| (root.conversion(), root.should_run()))
        }),
        Call::ConvertRoot(call) => answer(call, |it| {
            Root::of(local, &it.resource, &it.name).and_then(|root| root.convert(it.should_run))
        }),
        Call::DeleteFormerRoot(call) => answer(call, |it| {
            Root::of(local, &it.resource, &it.name).and_then(|root| root.delete_former())
        }),
        Call::ListContainers(call) => {
            answer(call, |it| container::listing::list(local, &it.resource))
        }
        Call::CheckLimits(call) => answer(call, |it| {
            container::limits::check(local, &it.resource, &it.name, &it.limits)
        }),
        Call::SetLimits(call) => answer(call, |it| {
            container::limits::set(local, &it.resource, &it.name, &it.limits)
        }),
        Call::CountUsage(call) => answer(call, |it| container::limits::count(local, &it.resource)),
        Call::StopForMove(call) => answer(call, |it| migration::stop(local, it)),
        Call::Tick(call) => answer(call, |call::Tick(ticks)| examination::tick(local, ticks)),
        Call::StoreContents(call) => answer(call, |it| store::contents(local, &it.resource)),
        Call::OutgoingMoves(call) => answer(call, |it| store::outgoing_moves(local, &it.resource)),
        Call::StoreHolders(call) => answer(call, |it| store::holders(local, &it.resource)),
        Call::ReleaseStore(call) => answer(call, |it| agent::release(&it.resource)),
        Call::DeleteRecords(call) => answer(call, |it| store::delete_records(local, &it.resource)),
        Call::InspectMove(call) => answer(call, |call::InspectMove(what, step)| {
            migration::inspect(local, what, step)
        }),
        Call::Move(call) => answer(call, |call::Move(what, step)| {
            migration::perform(local, what, step)
        }),
        Call::OpenTransfer(call) => answer(call, |call::OpenTransfer(what, step)| {
            migration::open(local, what, step)
        }),
        Call::ReadTransfer(call) => answer(call, |_| local.transfer.read()),
        Call::WriteTransfer(call) => answer(call, |call::WriteTransfer(data)| {
            local.transfer.write(&data)
        }),
        Call::CloseTransfer(call) => answer(call, |_| local.transfer.close()),
        Call::LookAtTarget(call) => answer(call, |it| {
            Ok(Vec::from_iter(backups::look_at_target(local, &it.resource)))
        }),
        Call::AddressFor(call) => answer(call, |call::AddressFor(peer)| etcd::address_for(peer)),
        Call::Script(call) => answer(call, |call::Script(script)| run_script(&script)),
        Call::Etcd(call) => answer(call, |call::Etcd(login, request)| {
            etcd::ask(login, &request)
        }),
        Call::SetUpWatchdog(call) => answer(call, |_| agent::set_up_watchdog(local)),
        Call::RemoveWatchdog(call) => answer(call, |_| agent::remove_watchdog()),
        Call::AgentStatuses(call) => answer(call, |_| agent::statuses()),
        Call::Disarm(call) => answer(call, |it| agent::disarm(local, it.mode, it.etcd_is_gone)),
        Call::Arm(call) => answer(call, |_| agent::arm(local)),
        Call::Forget(call) => answer(call, |it| {
            agent::forget(local, &it.resource, it.etcd_is_gone)
        }),
        Call::Examine(call) => answer(call, |it| examination::examine(local, it.doctor)),
    }
}

/// Does the `work` of a call, and encodes its reply.
fn answer<C: TypedCall>(call: C, work: impl FnOnce(C) -> Result<C::Reply>) -> Result<String> {
    let reply = work(call).map_or_else(
        |e| Reply::Failed {
            message: e.chain(),
            remedy: e.hint().map(str::to_owned),
        },
        Reply::Done,
    );
    serde_json::to_string(&reply).context("cannot encode a reply")
}
