//! `top` shows a cluster in full screen, refreshed every few seconds. Without a terminal, it prints lines.

use std::time::{Duration, Instant};

use dkc_base::ids::ClusterName;
use dkc_base::ordering::Order;
use dkc_cluster::control::Activity;
use dkc_inventory::live::{ClusterMonitor, ClusterSample, Dashboard};
use dkc_inventory::status::{Diagnosis, JoinedSlave, SlaveReport, State, joined_slaves};
use dkc_inventory::troubles::Problem;
use serde::Serialize;

use crate::errors::{CommandError, Exit, codes};
use crate::execution::operation;
use crate::execution::session::Session;
use crate::hosts::observe::{DOWN_TIMEOUT, Scope};
use crate::ui::numbers::{latency, rate};
use crate::ui::top::{Key, Screen, View};
use crate::ui::{Format, Listing, past};
use crate::words::arguments::OptionalCluster;
use crate::words::syntax::{Context, Mark, Owner, Syntax};

const DAY: Duration = Duration::from_hours(24);

/// Watch a cluster: load, slow commands, hot keys, merges and events
///
/// On a terminal, top fills the screen: Tab selects the list (servers, tablets, slaves, events), Enter opens
/// a row, d shows the last day, and ? lists the keys. Without a terminal it prints one line for each refresh
/// and for each event.
///
/// The first screen names the slowest command of the last minute, and the hottest key, the biggest key and
/// the busiest client of the last 10 to 20 seconds. Press a for up to ten of each. Without a terminal, these
/// lists are printed only with -o json or -o yaml.
///
/// Rates and latencies cover the time since the last refresh. Write latency is measured at the tablet's
/// leader, from proposal to reply. A slave's latency is the one that applications see.
#[derive(Debug, clap::Args)]
#[command(after_help = "EXAMPLES\n  top\n  top -n c0 --interval 5s\n  top -n c0 --count 3 -o jsonl")]
#[command(add = syntax().mark(Mark::NotOnPage))]
pub struct Args {
    #[command(flatten)]
    pub of: OptionalCluster,
    /// Time between refreshes
    #[arg(long, value_name = "TIME", value_parser = crate::words::arguments::parse_duration, default_value = "2s")]
    pub interval: Duration,
    /// Exit after COUNT refreshes
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    pub count: Option<u64>,
}

fn syntax() -> Syntax {
    Syntax::new()
        .verbs("watch")
        .shares("watch", owner_of_watch)
        .search("hotkeys bigkeys hot slow client connection qps throughput traffic cpu htop")
        .topic(
            "hotkey hot hottest bigkey big biggest largest cpu qps ops throughput traffic latency \
             performance htop busy load",
            "key request",
            "",
        )
        .idiom("top keys|commands|clients|pods", "")
        .idiom("redis-cli? --bigkeys|--hotkeys|--stat|--latency", "")
}

/// The cluster being watched, and the time at which watching began.
struct WatchedCluster {
    name: ClusterName,
    started: Instant,
    /// The problems in the last sample.
    problems: parking_lot::Mutex<Vec<Problem>>,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let name = session.cluster_name(args.of.name.as_ref())?;
    let place = WatchedCluster { name, started: Instant::now(), problems: Default::default() };
    operation::cluster_servers("top", &session.inventory()?, &place.name)?;
    let mut live = ClusterMonitor::default();
    // Observe once before taking over the screen, because this may prompt for a password or a host key.
    record_sample(&mut live, place.sample(session).await?);
    let count = args.count.unwrap_or(u64::MAX);
    let is_screen = session.ui.is_full_screen() && session.settings.output.is_none();
    let interrupt = session.interrupt.clone();
    let view = View::new(args.interval);
    let watching = async {
        if is_screen {
            run_full_screen(session, &place, live, view, count).await
        } else {
            print_refresh_lines(session, &place, live, view.interval, count).await
        }
    };
    interrupt.until_ctrl_c(watching).await?
}

impl WatchedCluster {
    async fn sample(&self, session: &mut Session) -> Result<(ClusterSample, Activity), CommandError> {
        let inventory = session.inventory()?;
        let hosts = inventory.watched_hosts(&self.name);
        let down_limit = Some(DOWN_TIMEOUT.min(session.timeout()));
        let scope = Scope { down_limit, may_call_roll: true, ..Scope::of(hosts, session.timeout()) };
        let (inventory, observed) = operation::observe_scope(session, scope).await?;
        let at_ms = self.started.elapsed().as_millis() as u64;
        let (details, activity) = tokio::join!(
            operation::details(&session.fleet, &inventory, &observed, std::slice::from_ref(&self.name)),
            operation::activity(&session.fleet, &inventory, &observed, &self.name),
        );
        let diagnosis = Diagnosis::of(&inventory, &observed, &details, &self.name).ok_or_else(|| {
            let text = format!("top: cluster {} is not registered any more", self.name);
            CommandError::new(&codes::UNKNOWN_CLUSTER, text)
        })?;
        self.problems.lock().clone_from(&diagnosis.problems);
        let mut sample = ClusterSample::of(&inventory, &observed, &self.name, diagnosis, at_ms);
        sample.slaves.extend(joined_slaves(&inventory, &observed, &self.name).into_iter().map(joined_report));
        sample.slaves.order_by_key(|slave| slave.id);
        if session.brief_screen().is_some() && !sample.cluster.what.is_empty() {
            for backup in sample.cluster.take_continuous_backups() {
                sample.cluster.what += &format!("; backup: {backup}");
            }
        }
        Ok((sample, activity))
    }
}

/// Describes a slave that is not in the inventory. The servers know its address, but not its load.
fn joined_report(JoinedSlave { id, cluster, address, status, .. }: JoinedSlave) -> SlaveReport {
    let why = (status != State::Running).then(|| "not connected".into());
    let notice = Some("joined with a token".into());
    SlaveReport { id, cluster, address, status, why, troubles: Vec::new(), notice, restarts: 0, long: None }
}

fn record_sample(live: &mut ClusterMonitor, (sample, activity): (ClusterSample, Activity)) {
    live.take(sample);
    live.activity = activity;
}

/// Runs the full-screen view until the operator quits or `count` refreshes are done.
async fn run_full_screen(
    session: &mut Session,
    place: &WatchedCluster,
    mut live: ClusterMonitor,
    mut view: View,
    count: u64,
) -> Result<(), CommandError> {
    let failed = |error: std::io::Error| CommandError::new(&codes::TERMINAL, format!("top: {error}"));
    let has_color = session.ui.has_color();
    let mut screen = Screen::enter().map_err(failed)?;
    for _ in 1..count {
        // Keep handling keys while observing, because a host may be slow to answer.
        let interval = view.interval;
        let sampling = async {
            tokio::time::sleep(interval).await;
            place.sample(session).await
        };
        let mut sampling = Box::pin(sampling);
        let sampled = loop {
            screen.draw(&live, &view, has_color).map_err(failed)?;
            tokio::select! {
                sampled = &mut sampling, if !view.is_paused => break Some(sampled?),
                key = screen.keys.recv() => match key {
                    Some(Key::Interrupt) => return Err(CommandError::silent(Exit::Interrupted)),
                    None => return Ok(()),
                    Some(Key::Quit) if !view.is_help => return Ok(()),
                    Some(Key::Day) if !view.is_help && !view.is_past => break None,
                    Some(key) => view.press(key, &live),
                },
            }
        };
        drop(sampling);
        match sampled {
            Some(sampled) => record_sample(&mut live, sampled),
            None => {
                let inventory = session.inventory()?;
                let nodes = inventory.nodes_of(&place.name);
                // An unreachable host takes its whole timeout, so any key cancels the wait.
                tokio::select! {
                    past = operation::recall(session, &inventory, (&place.name, &nodes), DAY, past::STEPS) => {
                        live.past = Some(past);
                        view.press(Key::Day, &live);
                    }
                    key = screen.keys.recv() => match key {
                        Some(Key::Interrupt) => return Err(CommandError::silent(Exit::Interrupted)),
                        Some(Key::Quit) | None => return Ok(()),
                        Some(_) => {}
                    },
                }
            }
        }
    }
    Ok(())
}

/// Prints one line for each refresh and each event, for use without a terminal.
async fn print_refresh_lines(
    session: &mut Session,
    place: &WatchedCluster,
    mut live: ClusterMonitor,
    interval: Duration,
    count: u64,
) -> Result<(), CommandError> {
    for refresh in 0..count {
        if refresh > 0 {
            tokio::time::sleep(interval).await;
            record_sample(&mut live, place.sample(session).await?);
        }
        if let Some(dashboard) = &live.picture {
            show(session, dashboard, &live.activity, place.problems.lock().clone());
        }
        let new = live.events.iter().filter(|event| Some(event.at_ms) == live.now_ms());
        new.for_each(|event| session.ui.say(&event.words));
    }
    Ok(())
}

/// The machine-readable result of one refresh.
#[derive(Serialize)]
struct RefreshOutput {
    cluster: String,
    status: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    ring_version: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reads_per_s: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    writes_per_s: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    write_p50_us: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    write_p99_us: Option<u64>,
    what: String,
    /// The most severe current problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    trouble: Option<String>,
    /// All current problems, as in `status`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    troubles: Vec<Problem>,
    activity: Activity,
}

fn show(session: &Session, dashboard: &Dashboard, activity: &Activity, troubles: Vec<Problem>) {
    let rates = dashboard.rates.as_ref();
    let quantile = |per_mille| rates.and_then(|rates| rates.write_latency.per_mille_us(per_mille));
    let shown = RefreshOutput {
        cluster: dashboard.name.clone(),
        status: dashboard.state.to_string(),
        ring_version: dashboard.ring_version,
        reads_per_s: rates.map(|rates| rates.reads_per_s),
        writes_per_s: rates.map(|rates| rates.writes_per_s),
        write_p50_us: quantile(500),
        write_p99_us: quantile(990),
        what: dashboard.words.clone(),
        trouble: dashboard.trouble.clone(),
        troubles,
        activity: activity.clone(),
    };
    let details = [Some(&shown.what), shown.trouble.as_ref()].into_iter().flatten();
    let details: String = details.filter(|text| !text.is_empty()).map(|text| format!("; {text}")).collect();
    let text = format!(
        "{}: {}; {} reads/s, {} writes/s, write p50 {}, p99 {}{details}",
        shown.cluster,
        shown.status,
        rate(shown.reads_per_s),
        rate(shown.writes_per_s),
        latency(shown.write_p50_us),
        latency(shown.write_p99_us),
    );
    if session.settings.output.is_none() {
        return session.ui.data_line(&text);
    }
    let mut listing = Listing::new(&["look"]);
    listing.push(vec![text], shown);
    session.show(Format::Table, &listing);
}

fn owner_of_watch(_: &str, arguments: &[String], context: &Context) -> Owner {
    Owner::redis_if(arguments.first().is_some_and(|key| !context.resolver().is_full_name(key)))
}
