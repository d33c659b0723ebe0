//! `failover-statusd`: shows on a page how the stores of a cluster are, as metrics too, and tells people of changes.
//!
//! It is not root and asks neither DRBD nor other nodes. All it knows comes from a socket of `failover watch`.
#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic where nothing can be written"
)]

mod feed;
mod metrics;
mod notify;
mod page;
mod server;
#[cfg(test)]
mod tests;

use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// Shows how the stores of this node are: a page, metrics for Prometheus, health checks, notifications.
#[derive(Debug, Parser)]
#[command(name = "failover-statusd", version, max_term_width = 110)]
struct Cli {
    /// Where `failover watch --socket PATH` tells what it sees.
    #[arg(
        long,
        value_name = "PATH",
        default_value = "/run/ha-failover-watch/watch.sock"
    )]
    socket: PathBuf,
    /// Address and port to listen on. The page needs no password: use a tunnel or a reverse proxy for other machines.
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:9964")]
    listen: SocketAddr,
    /// Another name under which browsers may ask for the page, for example that of the reverse proxy.
    #[arg(long, value_name = "NAME")]
    host: Vec<String>,
    /// Who is told of changes. Nobody if the file is not there.
    #[arg(
        long,
        value_name = "FILE",
        default_value = "/etc/ha-failover/notify.toml"
    )]
    notify: PathBuf,
}

/// Prints a line on standard error, which is the journal where systemd runs it.
fn log(text: &str) {
    let text = node_ops::shown_lines(text);
    let _ = writeln!(std::io::stderr(), "failover-statusd: {text}");
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    match run(&cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            log(&why);
            ExitCode::FAILURE
        }
    }
}

fn run(cli: &Cli) -> Result<(), String> {
    let config = notify::Config::load(&cli.notify)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| format!("the runtime cannot start: {e}"))?;
    runtime.block_on(async {
        let listener = TcpListener::bind(cli.listen)
            .await
            .map_err(|e| format!("cannot listen on {}: {e}", cli.listen))?;
        let address = listener
            .local_addr()
            .map_err(|e| format!("no address of its own: {e}"))?;
        log(&format!("listens on http://{address}/"));
        if config.notify.is_empty() {
            log(&format!(
                "{} names no receiver, or is not there: notices are only logged",
                cli.notify.display()
            ));
        }
        let (sender, known) = watch::channel(feed::Known::default());
        let mut end =
            signal(SignalKind::terminate()).map_err(|e| format!("cannot wait for signals: {e}"))?;
        let server = Arc::new(server::Server::new(known.clone(), cli.host.clone()));
        tokio::select! {
            () = feed::follow(&cli.socket, &sender) => {}
            () = notify::tell(known, config) => {}
            () = server::serve(listener, server) => {}
            _ = end.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
        Ok(())
    })
}
