//! The HTTP server: the page, the stream of changes, metrics, health checks.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ha_core::clock::wall_clock;
use http_body_util::channel::{Channel, Sender};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};

use crate::documents::{Failure, HealthCheck, encode};
use crate::feed::FeedState;
use crate::log::log;
use crate::{local_user, metrics, page};

/// Connections at one time. A further one replaces the oldest, so idle clients block nobody.
const CONNECTIONS: usize = 256;
/// The size of a request line with its headers. Bodies are never read.
const REQUEST_BYTES: usize = 256 << 10;
/// Streams of changes at one time.
const STREAMS: usize = 64;
/// A client that stalls for this long is disconnected.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
/// Something is sent at least so often, so that both sides notice when the other is gone.
const KEEPALIVE: Duration = Duration::from_secs(15);

const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

type Body = BoxBody<Bytes, Infallible>;

pub(crate) struct Server {
    feed: watch::Receiver<FeedState>,
    hosts: Vec<String>,
    /// When it began: an event of an earlier run is another one.
    begun: String,
    streams: Arc<AtomicUsize>,
}

/// Accepts connections. Never returns.
pub(crate) async fn serve(listener: TcpListener, server: Arc<Server>) {
    let mut connections: VecDeque<JoinHandle<()>> = VecDeque::new();
    loop {
        let (stream, client) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(e) => {
                log(&format!("cannot accept a connection: {e}"));
                sleep(Duration::from_secs(1)).await;
                continue;
            }
        };
        connections.retain(|connection| !connection.is_finished());
        if connections.len() >= CONNECTIONS
            && let Some(oldest) = connections.pop_front()
        {
            oldest.abort();
        }
        let server = Arc::clone(&server);
        connections.push_back(tokio::spawn(async move {
            let (own, server) = (stream.local_addr().ok(), &server);
            let answer = service_fn(|request: Request<Incoming>| async move {
                let path = request.uri().path();
                let is_admitted = move || own.is_some_and(|it| local_user::is_admitted(client, it));
                if (path == "/" || path.starts_with("/api/"))
                    && !spawn_blocking(is_admitted).await.unwrap_or(false)
                {
                    let why =
                        "your user on this machine must be in the group ha-failover or sudo\n";
                    return Ok(text(StatusCode::FORBIDDEN, "text/plain", why.into()));
                }
                Ok::<_, Infallible>(server.answer(&request))
            });
            // A client that goes away in the middle is no fault of ours.
            let _ = hyper::server::conn::http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(CLIENT_TIMEOUT)
                .max_buf_size(REQUEST_BYTES)
                .serve_connection(TokioIo::new(stream), answer)
                .await;
        }));
        // Answers waiting requests before a burst of connections can replace them.
        tokio::task::yield_now().await;
    }
}

impl Server {
    pub(crate) fn new(feed: watch::Receiver<FeedState>, hosts: Vec<String>) -> Self {
        Server {
            feed,
            hosts,
            begun: wall_clock(),
            streams: Arc::default(),
        }
    }

    pub(crate) fn answer<B>(&self, request: &Request<B>) -> Response<Body> {
        if !self.is_host(request.headers()) {
            let why = "unknown host name: see failover-statusd --host\n";
            return text(StatusCode::MISDIRECTED_REQUEST, "text/plain", why.into());
        }
        let mut response = match *request.method() {
            Method::GET | Method::HEAD => return self.route(request),
            // HAProxy checks with OPTIONS unless it is configured otherwise, so it gets the status of GET.
            Method::OPTIONS => self.route(request),
            _ => {
                let why = "this server is read-only\n";
                text(StatusCode::METHOD_NOT_ALLOWED, "text/plain", why.into())
            }
        };
        let allow = HeaderValue::from_static("GET, HEAD, OPTIONS");
        response.headers_mut().insert(header::ALLOW, allow);
        response
    }

    fn route<B>(&self, request: &Request<B>) -> Response<Body> {
        let feed = self.feed.borrow().clone();
        let ok = StatusCode::OK;
        match request.uri().path() {
            "/" => text(
                ok,
                "text/html; charset=utf-8",
                page::page(&feed).into_string(),
            ),
            "/style.css" => text(ok, "text/css", include_str!("../assets/style.css").into()),
            "/script.js" => text(
                ok,
                "text/javascript",
                include_str!("../assets/script.js").into(),
            ),
            "/icon.svg" => {
                let icon = page::icon(request.uri().query().unwrap_or_default());
                text(ok, "image/svg+xml", icon.into_string())
            }
            "/metrics" => {
                let accept = request.headers().get(header::ACCEPT);
                let accept = accept.and_then(|a| a.to_str().ok()).unwrap_or_default();
                let open = accept.contains("application/openmetrics-text");
                let kind = if open {
                    "application/openmetrics-text; version=1.0.0; charset=utf-8"
                } else {
                    "text/plain; version=0.0.4; charset=utf-8"
                };
                text(ok, kind, metrics::metrics(&feed, open))
            }
            "/livez" => text(ok, "text/plain", "ok\n".into()),
            "/readyz" => ready(&feed, request.uri().query() == Some("verbose")),
            "/api/v1/status" => match feed.stale() {
                None => text(ok, "application/json", feed.document.to_string()),
                Some(why) => json(StatusCode::SERVICE_UNAVAILABLE, &Failure { error: &why }),
            },
            "/api/v1/events" => self.events(request),
            path => match path
                .strip_prefix("/resource/")
                .and_then(|p| p.split_once('/'))
            {
                Some((name, what @ ("serving" | "standby"))) => health(&feed, name, what),
                _ => text(StatusCode::NOT_FOUND, "text/plain", "not found\n".into()),
            },
        }
    }

    /// Checks the Host header, to prevent DNS rebinding.
    fn is_host(&self, headers: &HeaderMap) -> bool {
        let Some(host) = headers.get(header::HOST) else {
            return true;
        };
        let host = host.to_str().unwrap_or_default();
        let name = match host.rsplit_once(':') {
            Some((name, port)) if port.bytes().all(|b| b.is_ascii_digit()) => name,
            _ => host,
        };
        let address = name.trim_start_matches('[').trim_end_matches(']');
        name.eq_ignore_ascii_case("localhost")
            || address.parse::<std::net::IpAddr>().is_ok()
            || self.hosts.iter().any(|h| h.eq_ignore_ascii_case(name))
    }

    /// The stream of changes: the newest document at once, then each new one.
    fn events<B>(&self, request: &Request<B>) -> Response<Body> {
        if *request.method() != Method::GET {
            return text(StatusCode::OK, "text/event-stream", String::new());
        }
        if self.streams.fetch_add(1, Ordering::Relaxed) >= STREAMS {
            self.streams.fetch_sub(1, Ordering::Relaxed);
            let why = "too many event streams are open\n";
            return text(StatusCode::SERVICE_UNAVAILABLE, "text/plain", why.into());
        }
        let (sender, body) = Channel::<Bytes, Infallible>::new(1);
        let (feed, begun) = (self.feed.clone(), self.begun.clone());
        let streams = Arc::clone(&self.streams);
        let last = request.headers().get("last-event-id");
        let last = last.and_then(|l| l.to_str().ok()).map(str::to_owned);
        tokio::spawn(async move {
            stream(feed, &begun, last, sender).await;
            streams.fetch_sub(1, Ordering::Relaxed);
        });
        respond(StatusCode::OK, "text/event-stream", body.boxed())
    }
}

/// Sends until the client is gone. One that is slow gets only the newest.
async fn stream(
    mut feed: watch::Receiver<FeedState>,
    begun: &str,
    last: Option<String>,
    mut sender: Sender<Bytes>,
) {
    let mut last_sent = last;
    let mut event = "snapshot";
    let mut text = String::from("retry: 2000\n\n");
    loop {
        let now = feed.borrow_and_update().clone();
        let id = format!(
            "{begun}-{}-{}",
            now.changes,
            u8::from(now.stale().is_some())
        );
        if last_sent.as_ref() != Some(&id) {
            let data = now.last_document();
            text.push_str(&format!("id: {id}\nevent: {event}\ndata: {data}\n\n"));
            last_sent = Some(id);
            event = "change";
        }
        if !text.is_empty() {
            let sent = timeout(
                CLIENT_TIMEOUT,
                sender.send_data(Bytes::from(std::mem::take(&mut text))),
            );
            if !matches!(sent.await, Ok(Ok(()))) {
                return;
            }
        }
        tokio::select! {
            changed = feed.changed() => if changed.is_err() { return },
            () = sleep(KEEPALIVE) => text.push_str(":\n\n"),
        }
    }
}

/// 200 if the state is known, and the agents that this node needs reach their engines. It names the checks that failed, or all.
fn ready(feed: &FeedState, verbose: bool) -> Response<Body> {
    let mut checks = vec![("state".to_owned(), feed.stale())];
    for store in &feed.snapshot.stores {
        if let Some(agent) = &store.agent {
            let dead = (!agent.runs).then(|| "failover-agent does not answer".to_owned());
            let name = format!("engine of {}", store.overview.resource);
            checks.push((name, dead.or(agent.engine.clone())));
        }
    }
    let lines = checks.iter().filter_map(|(name, failed)| match failed {
        Some(why) => Some(format!("{name}: {why}\n")),
        None => verbose.then(|| format!("{name}: ok\n")),
    });
    let lines: String = lines.collect();
    if checks.iter().all(|(_, failed)| failed.is_none()) {
        text(StatusCode::OK, "text/plain", lines + "ok\n")
    } else {
        text(StatusCode::SERVICE_UNAVAILABLE, "text/plain", lines)
    }
}

/// For load balancers: 200 if this node is active on a writable store, or a ready standby; 503 if not.
fn health(feed: &FeedState, name: &str, what: &str) -> Response<Body> {
    let snapshot = &feed.snapshot;
    let mut stores = snapshot.stores.iter();
    let stale = feed.stale();
    let Some(store) = stores.find(|s| s.overview.resource == name) else {
        return match stale {
            Some(why) => json(StatusCode::SERVICE_UNAVAILABLE, &Failure { error: &why }),
            None => json(
                StatusCode::NOT_FOUND,
                &Failure {
                    error: "there is no such resource",
                },
            ),
        };
    };
    let view = store.overview.nodes.get(&snapshot.node);
    let mounted = store
        .facts
        .as_ref()
        .and_then(|facts| facts.mount.store.as_ref());
    let is_isolated = store.agent.as_ref().is_some_and(|agent| agent.isolated);
    let is = stale.is_none()
        && view.is_some_and(|view| match what {
            "serving" => {
                view.serves && !is_isolated && !mounted.is_some_and(|store| store.read_only)
            }
            _ => view.could_serve(),
        });
    let status = if is {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    let why = stale.unwrap_or_else(|| store.overview.summary.clone());
    json(
        status,
        &HealthCheck {
            resource: name,
            node: &snapshot.node,
            serving: (what == "serving").then_some(is),
            standby: (what == "standby").then_some(is),
            summary: &why,
        },
    )
}

fn json(status: StatusCode, document: &impl Serialize) -> Response<Body> {
    text(status, "application/json", encode(document) + "\n")
}

fn text(status: StatusCode, kind: &'static str, text: String) -> Response<Body> {
    respond(status, kind, Full::new(Bytes::from(text)).boxed())
}

fn respond(status: StatusCode, kind: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    headers.insert(
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static(POLICY),
    );
    headers.insert(
        header::REFERRER_POLICY,
        HeaderValue::from_static("no-referrer"),
    );
    response
}
