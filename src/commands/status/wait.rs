//! `status --wait` waits until the selected nodes are healthy, and then reports as usual.

use std::time::{Duration, Instant};

use super::report_once;
use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::words::arguments::parse_duration;
use crate::words::spellings::has;
use crate::words::syntax::{Context, Outline};

const LIMIT_DEFAULT: Duration = Duration::from_secs(5 * 60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Reads `wait c0 healthy 2m` and `status --wait 2m`.
pub(crate) fn with_time(mut outline: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    let Some(at) =
        outline.options.iter().position(|(arg, values)| arg.get_id() == "wait" && values.is_empty())
    else {
        return Ok(vec![outline]);
    };
    let is_free = |word: &str| context.resolver().meanings(word).is_empty();
    let is_goal = |word: &str| {
        has("until healthy ready running condition=ready", &word.to_lowercase()) && is_free(word)
    };
    outline.bare.retain(|word| !is_goal(word));
    outline.unknown.retain(|(name, value)| match value {
        Some(value) => !(has("--for --until", name) && is_goal(value)),
        None => !is_goal(name.trim_start_matches('-')),
    });
    let is_time = |word: &mut String| {
        word.ends_with(char::is_alphabetic) && parse_duration(word).is_ok() && is_free(word)
    };
    let time = outline.bare.extract_if(.., is_time).next();
    outline.options[at].1.extend(time);
    Ok(vec![outline])
}

pub(crate) async fn run(
    session: &mut Session,
    mut args: super::Args,
    mut limit: Option<Duration>,
) -> Result<(), CommandError> {
    // Other tools call the limit of a wait its timeout. A session's own timeout is meant for hosts.
    if limit.is_none() && args.timeout.is_some() {
        limit = session.settings.timeout.take();
    }
    let limit = limit.unwrap_or(LIMIT_DEFAULT);
    let (start, is_quiet) = (Instant::now(), std::mem::replace(&mut args.quiet, true));
    let is_unhealthy =
        |result: &Result<(), CommandError>| result.as_ref().is_err_and(|error| error.is_silent);
    let mut health = report_once(session, &args).await;
    let time = dkc_base::units::format_time(limit);
    if is_unhealthy(&health) && !is_quiet {
        session.ui.say(&format!("waiting up to {time} until all is healthy"));
    }
    while is_unhealthy(&health) && start.elapsed() < limit {
        tokio::time::sleep(POLL_INTERVAL.min(limit.saturating_sub(start.elapsed()))).await;
        health = report_once(session, &args).await;
    }
    if !is_quiet {
        report_once(session, &super::Args { quiet: false, ..args }).await?;
        if is_unhealthy(&health) {
            session.ui.say(&format!("still not healthy after {time}"));
        }
    }
    health
}
