//! The page. Everything is in it without a script; the script only replaces what has changed.

use ha_failover::exit;
use ha_failover::status::{View, rank};
use ha_failover::watch::{Picture, Store};
use maud::{DOCTYPE, Markup, html};

use crate::feed::Known;

/// How it looks at a glance: a word for the colour and the icon, and a sign.
fn look(exit: u8) -> (&'static str, &'static str) {
    match exit {
        exit::DONE => ("well", "✓"),
        exit::DEGRADED => ("degraded", "!"),
        _ => ("bad", "✗"),
    }
}

pub(crate) fn page(known: &Known) -> Markup {
    let picture = &known.picture;
    let stale = known.stale();
    let (class, sign) = match &stale {
        Some(_) => ("unknown", "?"),
        None => look(picture.exit()),
    };
    let says = sentence(picture, stale.as_deref());
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width";
                title { (sign) " " (says) }
                link rel="icon" href={ "/icon.svg?" (class) };
                link rel="stylesheet" href="/style.css";
                script src="/script.js" defer {}
            }
            body {
                header {
                    p #verdict role="status" class=(class) { span aria-hidden="true" { (sign) } " " (words(&says)) }
                    p #lost hidden { "This page has lost its connection, and shows how things were." }
                }
                main {
                    @for store in worst_first(picture) { (store_section(picture, store)) }
                    @if !picture.events.is_empty() {
                        section {
                            h2 { "What has changed" }
                            ol .events { @for event in picture.events.iter().rev().take(50) { li { (event) } } }
                        }
                    }
                }
                footer {
                    "Seen by " (picture.node) " at " time { (picture.at) } ". "
                    a href="/metrics" { "metrics" } " " a href="/api/v1/status" { "JSON" }
                }
            }
        }
    }
}

/// The verdict on all stores.
fn sentence(picture: &Picture, stale: Option<&str>) -> String {
    if let Some(why) = stale {
        return why.to_owned();
    }
    let Some(worst) = picture.worst() else {
        return format!("{} has no store", picture.node);
    };
    let all = picture.stores.len();
    let well = picture
        .stores
        .iter()
        .filter(|s| s.overview.exit == exit::DONE);
    match (all, well.count()) {
        (1, _) => worst.overview.summary.clone(),
        (all, well) if all == well => format!("All {all} stores serve, and each has a standby."),
        (all, well) => format!(
            "{} of {all} stores need a look. {}",
            all - well,
            worst.overview.summary
        ),
    }
}

fn worst_first(picture: &Picture) -> Vec<&Store> {
    let mut stores: Vec<&Store> = picture.stores.iter().collect();
    stores.sort_by_key(|s| std::cmp::Reverse(rank(s.overview.exit)));
    stores
}

fn store_section(picture: &Picture, store: &Store) -> Markup {
    let of = &store.overview;
    let (class, sign) = look(of.exit);
    html! {
        details id={ "store-" (of.resource) } class=(class) open[of.exit != exit::DONE || picture.stores.len() <= 4] {
            summary {
                span aria-hidden="true" { (sign) } " "
                // The verdict above says the rest.
                @if picture.stores.len() == 1 { (of.resource) } @else { (words(&of.summary)) }
            }
            @if let Some(command) = &store.working { p { "At work: " code { "failover " (command) } } }
            @if !of.degraded.is_empty() { ul { @for text in &of.degraded { li { (words(text)) } } } }
            @for text in &of.disagree { p { "The nodes do not agree on " (text) } }
            table {
                thead { tr { th { "Node" } th { "Role" } th { "Disk" } th { "Service" } } }
                tbody {
                    @for (name, view) in &of.nodes {
                        tr {
                            th scope="row" { (name) }
                            td { (view.role.as_deref().unwrap_or("–")) }
                            td { (view.disk.as_deref().unwrap_or("–")) }
                            td { (service(view)) }
                        }
                    }
                }
            }
            @for sync in &store.syncs {
                @let speed = sync.kib_per_second.map(|kib| format!("{} MiB/s", kib / 1024));
                p { "Resync from " (sync.from) " to " (sync.to) ": " (progress(sync.percent(), speed, sync.seconds())) }
            }
            @for job in &store.jobs {
                p { "A " (job.kind) " runs: " (progress(job.percent(), job.speed(), job.seconds())) }
            }
            @if !store.containers.is_empty() {
                p { "Containers: " @for (name, state) in &store.containers { span .container { (name) " " (state) } " " } }
            }
        }
    }
}

/// Commands stand in backticks.
fn words(text: &str) -> Markup {
    html! {
        @for (at, part) in text.split('`').enumerate() {
            @if at % 2 == 0 { (part) } @else { code { (part) } }
        }
    }
}

fn service(view: &View) -> String {
    match (&view.unknown, view.serves, &view.cannot_serve) {
        (Some(why), ..) => format!("not known: {why}"),
        (_, true, _) => match view.containers {
            Some((running, all)) => format!("serves, {running} of {all} containers run"),
            None => "serves".into(),
        },
        (_, _, None) => "could take over".into(),
        (_, _, Some(why)) => format!("could not take over: {why}"),
    }
}

fn progress(percent: u64, speed: Option<String>, seconds: Option<u64>) -> Markup {
    let left = match seconds {
        Some(seconds) if seconds >= 90 => format!(", about {} min left", seconds.div_ceil(60)),
        Some(seconds) => format!(", about {seconds} s left"),
        None => String::new(),
    };
    html! {
        progress max="100" value=(percent) { (percent) " %" }
        " " (percent) " %" @if let Some(speed) = speed { ", " (speed) } (left)
    }
}

/// The icon of the page's tab, in the colour of the verdict.
pub(crate) fn icon(class: &str) -> Markup {
    let colour = match class {
        "well" => "#1a7f37",
        "degraded" => "#b35900",
        "bad" => "#c3202b",
        _ => "#6e7781",
    };
    html! {
        svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 16 16" { circle cx="8" cy="8" r="7" fill=(colour) {} }
    }
}
