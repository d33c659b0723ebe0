//! Prometheus metrics of DRBD, the containers and their Btrfs. It also works before DRBD is loaded or the store is mounted.
//!
//! Without arguments it scrapes itself on a lab node. On a real node, as root: `exporter 127.0.0.1:9942 /srv/store1/containers`.

#[path = "lab/exporter.rs"]
mod lab;

use std::{collections::BTreeMap, time::Duration};

use hyper::{Response, server::conn::http1, service::service_fn};
use lxc_rs::{AsyncContainer, ErrorKind, LxcPath};
use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge};
use prometheus_client::{encoding::text::encode, registry::Registry};
use tokio::task::spawn_blocking;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;
type Families<M> = BTreeMap<&'static str, Family<[(&'static str, String); 1], M>>;

const LIMIT: Duration = Duration::from_secs(5);
const FORMAT: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

#[derive(Default)]
struct Metrics(Families<Gauge>, Families<Counter>);

impl Metrics {
    /// A metric that ends in `_total` is a counter. An unknown value is left out.
    fn set(&mut self, metric: &'static str, object: &str, value: impl Into<Option<u64>>) {
        let Some(value) = value.into() else { return };
        let label = &[("name", object.to_owned())];
        if let Some(metric) = metric.strip_suffix("_total") {
            let counters = self.1.entry(metric).or_default();
            counters.get_or_create(label).inc_by(value);
        } else {
            let gauges = self.0.entry(metric).or_default();
            gauges.get_or_create(label).set(value.cast_signed());
        }
    }

    async fn drbd(&mut self) -> Result {
        let drbd = drbd_nl::AsyncDrbd::open().await?;
        for it in drbd.snapshot(LIMIT).await?.resources {
            let is_primary = it.role == drbd_nl::Role::Primary;
            self.set("drbd_primary", &it.name, u64::from(is_primary));
            self.set("drbd_in_sync", &it.name, u64::from(it.is_in_sync()));
            let sectors: u64 = it.devices.iter().map(|d| d.statistics.written.0).sum();
            self.set("drbd_written_bytes_total", &it.name, sectors * 512);
        }
        Ok(())
    }

    async fn lxc(&mut self, path: &'static str) -> Result {
        let list = move || LxcPath::new(path).and_then(|it| Ok((lxc_rs::names(&it)?, it)));
        let (names, lxcpath) = spawn_blocking(list).await??;
        for name in names {
            let container = AsyncContainer::new(&lxcpath, name);
            let stats = match container.stats(LIMIT).await {
                Err(error) if error.kind() == ErrorKind::NotRunning => continue,
                stats => stats?,
            };
            let name = container.name().as_str();
            self.set("lxc_memory_bytes", name, stats.memory.map(|m| m.used_bytes));
            self.set("lxc_processes", name, stats.processes);
            self.set("lxc_oom_kills_total", name, stats.oom_kills);
        }
        Ok(())
    }

    async fn btrfs(&mut self, path: &'static str) -> Result {
        let health = spawn_blocking(move || btrfs_ops::HealthProbe::new(path)?.look()).await??;
        self.set("btrfs_alarms", path, health.alarms.len() as u64);
        self.set("btrfs_unallocated_bytes", path, health.space.unallocated.0);
        Ok(())
    }
}

async fn scrape(lxcpath: &'static str) -> Result<Response<String>> {
    let (mut all, mut registry) = (Metrics::default(), Registry::default());
    let (drbd, lxc) = (all.drbd().await, all.lxc(lxcpath).await);
    let btrfs = all.btrfs(lxcpath).await;
    for (part, result) in [("drbd", drbd), ("lxc", lxc), ("btrfs", btrfs)] {
        let is_up = result.inspect_err(|error| eprintln!("{error}")).is_ok();
        all.set("collector_up", part, u64::from(is_up));
    }
    (all.0.into_iter()).for_each(|(name, it)| registry.register(name, name, it));
    (all.1.into_iter()).for_each(|(name, it)| registry.register(name, name, it));
    let mut text = String::new();
    encode(&mut text, &registry)?;
    let response = Response::builder().header("content-type", FORMAT);
    Ok(response.body(text)?)
}

#[tokio::main(flavor = "current_thread")]
async fn serve(address: &str, lxcpath: &'static str) -> Result {
    let listener = tokio::net::TcpListener::bind(address).await?;
    loop {
        let client = hyper_util::rt::TokioIo::new(listener.accept().await?.0);
        let service = service_fn(move |_| scrape(lxcpath));
        tokio::spawn(http1::Builder::new().serve_connection(client, service));
    }
}

fn main() -> Result {
    match Vec::from_iter(std::env::args().skip(1)).leak() {
        [] => lab::scrape_exporter(),
        [address, lxcpath] => serve(address, lxcpath),
        _ => Err("usage: exporter [ADDRESS LXCPATH]".into()),
    }
}
