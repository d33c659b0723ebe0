//! `failover-statusd`: the status page, metrics, health checks and notifications.
//!
//! It is unprivileged, and gets all its data from the socket of `failover watch`.
#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic where nothing can be written"
)]

mod documents;
mod feed;
mod local_user;
mod log;
mod metrics;
mod notify;
mod page;
mod server;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use log::log;
use notify::config::{Config, ConfigError};
use notify::delivery::Queue;

/// Status page, Prometheus metrics, health checks and notifications for this node's stores.
#[derive(Debug, Parser)]
#[command(name = "failover-statusd", version, max_term_width = 110)]
struct Cli {
    /// The socket of `failover watch --socket PATH`.
    #[arg(
        long,
        value_name = "PATH",
        default_value = "/run/ha-failover-watch/watch.sock"
    )]
    socket: PathBuf,
    /// Address and port to listen on. There is no authentication: use a tunnel or a reverse proxy for remote access.
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:9964")]
    listen: SocketAddr,
    /// An additional name to accept in the Host header, such as that of a reverse proxy.
    #[arg(long, value_name = "NAME")]
    host: Vec<String>,
    /// The notification settings. If the file is missing, notifications are only logged.
    #[arg(
        long,
        value_name = "FILE",
        default_value = "/etc/ha-failover/notify.toml"
    )]
    notify: PathBuf,
    /// Send a test notification to each receiver, and exit.
    #[arg(long)]
    test_notification: bool,
}

#[derive(Debug, thiserror::Error)]
enum StartError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("cannot listen on {0}: {1}")]
    Listen(SocketAddr, io::Error),
    #[error("cannot start the runtime: {0}")]
    Runtime(#[from] io::Error),
    #[error(transparent)]
    Host(#[from] node_ops::Error),
    #[error("{} is missing or has no receiver; see ha-failover-notify(5)", .0.display())]
    NoReceiver(PathBuf),
    #[error("the test failed for {0} of {1} receivers")]
    TestFailed(usize, usize),
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    match run(&cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            log(&why.to_string());
            ExitCode::FAILURE
        }
    }
}

fn run(cli: &Cli) -> Result<(), StartError> {
    let config = Config::load(&cli.notify)?;
    if cli.test_notification {
        let failures = notify::send_test(&config, &node_ops::host::hostname()?.to_string_lossy());
        return match (failures, config.notify.len()) {
            (_, 0) => Err(StartError::NoReceiver(cli.notify.clone())),
            (0, _) => Ok(()),
            (failures, all) => Err(StartError::TestFailed(failures, all)),
        };
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let listener = TcpListener::bind(cli.listen)
            .await
            .map_err(|e| StartError::Listen(cli.listen, e))?;
        let address = listener
            .local_addr()
            .map_err(|e| StartError::Listen(cli.listen, e))?;
        log(&format!("listening on http://{address}/"));
        if config.notify.is_empty() {
            log(&format!(
                "{} is missing or has no receiver: notifications are only logged",
                cli.notify.display()
            ));
        }
        for (name, target) in config.receivers() {
            if let Err(e) = target.token() {
                log(&format!("receiver {name}: {e}"));
            }
        }
        let queues: Vec<_> = config.receivers().map(Queue::start).collect();
        let (sender, state) = watch::channel(feed::FeedState {
            deliveries: queues
                .iter()
                .map(|queue| Arc::clone(&queue.counters))
                .collect(),
            ..feed::FeedState::default()
        });
        let mut end = signal(SignalKind::terminate())?;
        let server = Arc::new(server::Server::new(state.clone(), cli.host.clone()));
        tokio::select! {
            () = feed::follow(&cli.socket, &sender) => {}
            () = notify::run(state, &config, &queues) => {}
            () = server::serve(listener, server) => {}
            _ = end.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
        Ok(())
    })
}
