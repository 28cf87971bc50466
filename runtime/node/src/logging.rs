//! Sets up logging. Each event is one line on stderr, which goes to journald or to the supervisor's log file.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use dkc_cluster::config::{LogFormat, Parameters};
use tracing::{Event, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::ParseError;
use tracing_subscriber::fmt::format::{Format, Full, Json, Writer, format};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// A callback that replaces the filter of the process-wide logger. It is unset until logging has started.
static REPLACE_FILTER: OnceLock<Box<dyn Fn(EnvFilter) + Send + Sync>> = OnceLock::new();

/// Whether the parameter `log_format` selects JSON.
static IS_JSON: AtomicBool = AtomicBool::new(false);

/// The module names that `log_level` accepts, each with the prefixes of its log targets.
const MODULE_NAMES: &[(&str, &[&str])] = &[
    ("dkcd", &["dkc_"]),
    ("dkcd::raft", &["dkc_raft", "dkc_services"]),
    ("dkcd::certificates", &["dkc_net::certificates"]),
    ("dkcd::config", &["dkc_node::config"]),
    ("dkcd::control", &["dkc_node::control"]),
    ("dkcd::daemon", &["dkc_server"]),
    ("dkcd::log", &["dkc_log"]),
    ("dkcd::net", &["dkc_net"]),
    ("dkcd::router", &["dkc_router"]),
    ("dkcd::slave", &["dkc_slave"]),
    ("dkcd::storage", &["dkc_storage"]),
];

/// Builds the filter for the parameter `log_level`. openraft logs routine Raft activity at `info`, so it gets
/// a level of its own.
fn filter(level: &str, openraft_level: &str) -> Result<EnvFilter, ParseError> {
    let translated: String = level.split(',').flat_map(with_current_targets).collect();
    EnvFilter::try_new(format!("{level},{translated}openraft={openraft_level}"))
}

/// Translates a directive with a module name, such as `dkcd::raft=debug`, into one directive for each
/// crate that now holds that module. Each result ends with a comma. Returns nothing for other directives.
fn with_current_targets(directive: &str) -> Vec<String> {
    let Some((part, level)) = directive.trim().split_once('=') else { return Vec::new() };
    let matches = MODULE_NAMES.iter().filter_map(|(old, new)| {
        let rest = part.strip_prefix(old).filter(|rest| rest.is_empty() || rest.starts_with("::"))?;
        Some((rest, *new))
    });
    let Some((rest, targets)) = matches.min_by_key(|(rest, _)| rest.len()) else { return Vec::new() };
    targets.iter().map(|target| format!("{target}{rest}={level},")).collect()
}

/// Replaces the filter of the running logger. An invalid level changes nothing.
fn replace_filter(level: &str, openraft_level: &str) -> Result<(), ParseError> {
    let filter = filter(level, openraft_level)?;
    if let Some(exchange) = REPLACE_FILTER.get() {
        exchange(filter);
    }
    Ok(())
}

/// Installs the process-wide logger. An invalid `log_level` falls back to `info`.
pub fn begin(parameters: &Parameters) {
    let filter =
        filter(&parameters.log_level, "error").unwrap_or_else(|_| EnvFilter::new("info,openraft=error"));
    set_format(parameters.log_format);
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(false)
        // Drop a line that cannot be written. The supervisor that reads stderr may have been killed, and
        // reporting the failure on stderr would then panic.
        .log_internal_errors(false)
        .event_format(TextOrJson::default())
        .with_filter_reloading();
    let handle = builder.reload_handle();
    let _ = REPLACE_FILTER.set(Box::new(move |filter| drop(handle.reload(filter))));
    // This fails only in tests that run several daemons in one process.
    let _begun = builder.try_init();
}

/// Formats each event according to the current value of `log_format`.
struct TextOrJson {
    text: Format<Full>,
    json: Format<Json>,
}

impl Default for TextOrJson {
    fn default() -> TextOrJson {
        // dkc uses no spans. The spans of libraries are left out, because their fields are formatted as text
        // and not as JSON.
        let json = format().with_target(false).json().with_current_span(false).with_span_list(false);
        TextOrJson { text: format().with_target(false), json }
    }
}

impl<S, N> FormatEvent<S, N> for TextOrJson
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        writer: Writer<'_>,
        event: &Event<'_>,
    ) -> std::fmt::Result {
        if IS_JSON.load(Ordering::Relaxed) {
            self.json.format_event(context, writer, event)
        } else {
            self.text.format_event(context, writer, event)
        }
    }
}

/// Changes the format of all later log lines.
pub(crate) fn set_format(format: LogFormat) {
    IS_JSON.store(format == LogFormat::Json, Ordering::Relaxed);
}

/// Silences openraft. Call this before closing the Raft groups, because openraft logs an error for each
/// message to a closed group.
pub fn end_of_groups(level: &str) {
    let _ = replace_filter(level, "off");
}

/// Changes the log level. An invalid one changes nothing.
pub(crate) fn set_level(level: &str) -> Result<(), ParseError> {
    replace_filter(level, "error")
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    /// Returns whether debug events of Raft, of the services and of the slave pass the filter.
    fn debug_enabled(level: &str) -> [bool; 3] {
        let subscriber = tracing_subscriber::registry().with(filter(level, "error").unwrap());
        tracing::subscriber::with_default(subscriber, || {
            [
                tracing::enabled!(target: "dkc_raft::group", Level::DEBUG),
                tracing::enabled!(target: "dkc_services::scripts", Level::DEBUG),
                tracing::enabled!(target: "dkc_slave::resp", Level::DEBUG),
            ]
        })
    }

    #[test]
    fn log_filters_accept_old_module_names_and_crate_names() {
        assert_eq!(debug_enabled("info"), [false, false, false]);
        assert_eq!(debug_enabled("info,dkcd::raft=debug"), [true, true, false]);
        assert_eq!(debug_enabled("info,dkcd::slave::resp=debug"), [false, false, true]);
        assert_eq!(debug_enabled("warn,dkcd=debug,dkcd::raft=info"), [false, false, true]);
        assert_eq!(debug_enabled("info,dkc_raft=debug"), [true, false, false]);
    }
}
