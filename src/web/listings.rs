//! Runs the listing commands from which the page takes the choices of a form, such as `backup list`.
//!
//! *Invariant:* only the commands in `COMMANDS` run here. They change nothing and print no secret.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use super::forms::Forms;
use super::http::Response;
use super::jobs::Job;
use crate::execution::session::Session;

/// Each command has a form without positional arguments, so options can be appended to its words.
const COMMANDS: [&str; 4] = ["backup list", "show pair", "show slave", "token list"];
/// How long to wait for a listing. After that, the page lets the operator type the value.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Responds with the JSON output of the command, or with the reason why it failed.
pub(crate) async fn list(
    session: &Session,
    forms: &Forms,
    (command, typed): (String, BTreeMap<String, String>),
) -> Result<Response, Response> {
    let form = forms.for_command(&command).filter(|_| COMMANDS.contains(&command.as_str()));
    let mut words = form.ok_or_else(|| Response::text(404, "There is no such listing."))?.to_words(&typed);
    words.extend(["--output", "json"].map(String::from));
    let output = Job::output_of(session, words, TIMEOUT).await;
    output
        .map(|json| Response::ok("application/json", json))
        .map_err(|text| Response::text(409, error_cause(&text)))
}

/// Returns the cause from a command's JSON error, or the whole text if it contains no such error.
fn error_cause(text: &str) -> String {
    let error: Value =
        text.lines().last().and_then(|line| serde_json::from_str(line).ok()).unwrap_or_default();
    error["what"].as_str().unwrap_or(text).to_owned()
}
