//! Implements the HTTP server of `dkc web`, which accepts connections and routes requests. The files in
//! `page/` are embedded and served unchanged.
//!
//! *Invariant:* a request without the session cookie can only fetch those files and the forms, or log in.
//!
//! *Invariant:* every change is made by a job, which is an ordinary shell command.

mod access;
mod clusters;
mod forms;
mod http;
mod jobs;
mod launcher;
mod listings;

use std::collections::BTreeMap;
use std::time::Duration;

use access::Access;
use clusters::Clusters;
use dkc_cluster::config::PARAMETERS;
use dkc_inventory::model::Inventory;
use dkc_platform::accept;
pub(crate) use forms::Forms;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::{Request, Response};
use jobs::{Job, Jobs};
pub(crate) use launcher::Launcher;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::execution::operation;
use crate::execution::session::Session;
use crate::words::applications;

/// Maximum number of open connections. A browser opens six.
const CONNECTIONS_MAX: usize = 128;
/// Timeout for receiving a request, and for sending its response.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of time steps in a chart.
const CHART_STEPS: u64 = 180;

const SCRIPT: &str = "text/javascript";
const FILES: [(&str, &str, &str); 15] = [
    ("", "text/html", include_str!("page/index.html")),
    ("style.css", "text/css", include_str!("page/style.css")),
    ("services.js", SCRIPT, include_str!("page/services.js")),
    ("main.js", SCRIPT, include_str!("page/main.js")),
    ("api.js", SCRIPT, include_str!("page/api.js")),
    ("dom.js", SCRIPT, include_str!("page/dom.js")),
    ("words.js", SCRIPT, include_str!("page/words.js")),
    ("cluster.js", SCRIPT, include_str!("page/cluster.js")),
    ("ring.js", SCRIPT, include_str!("page/ring.js")),
    ("past.js", SCRIPT, include_str!("page/past.js")),
    ("operations.js", SCRIPT, include_str!("page/operations.js")),
    ("activity.js", SCRIPT, include_str!("page/activity.js")),
    ("choices.js", SCRIPT, include_str!("page/choices.js")),
    ("commands.js", SCRIPT, include_str!("page/commands.js")),
    ("fields.js", SCRIPT, include_str!("page/fields.js")),
];

pub(crate) struct Site<'s> {
    session: &'s Session,
    access: Access,
    clusters: Clusters,
    jobs: Jobs,
    forms: Forms,
}

fn not_found() -> Response {
    Response::text(404, "There is no such cluster or operation.")
}

impl<'s> Site<'s> {
    pub(crate) fn new(session: &'s Session, port: u16, forms: Forms) -> Site<'s> {
        Site {
            session,
            access: Access::new(port),
            clusters: Clusters::default(),
            jobs: Jobs::default(),
            forms,
        }
    }

    pub(crate) fn address(&self) -> String {
        self.access.address()
    }

    /// Serves requests until Ctrl-C, then waits for the jobs to stop.
    pub(crate) async fn serve(&self, listener: TcpListener) {
        let mut connections = FuturesUnordered::new();
        let mut acceptor = accept::Acceptor::new("web port", accept::PAUSE);
        loop {
            let accepting = acceptor.next(|| listener.accept());
            tokio::select! {
                () = self.session.interrupt.pressed(1) => break,
                Some(_) = connections.next() => {}
                (stream, _) = accepting, if connections.len() < CONNECTIONS_MAX => {
                    connections.push(self.connection(stream));
                }
            }
        }
        drop((connections, listener));
        self.jobs.stop(self.session).await;
    }

    async fn connection(&self, mut stream: TcpStream) -> Option<()> {
        stream.set_nodelay(true).ok()?;
        let mut input = Vec::with_capacity(4096);
        loop {
            let reading = async {
                loop {
                    if let Some(request) = Request::take(&mut input).transpose() {
                        return Some(request);
                    }
                    stream.read_buf(&mut input).await.ok().filter(|count| *count > 0)?;
                }
            };
            let request = timeout(TRANSFER_TIMEOUT, reading).await.ok()??;
            let response = match &request {
                Ok(request) => &self.answer(request).await.unwrap_or_else(|refusal| refusal),
                Err(refusal) => refusal,
            };
            timeout(TRANSFER_TIMEOUT, stream.write_all(&response.encode())).await.ok()?.ok()?;
            request.ok()?;
        }
    }

    async fn answer(&self, request: &Request) -> Result<Response, Response> {
        let (method, path) = (request.method.as_str(), self.access.path(request)?);
        if let Some((_, kind, text)) = FILES.iter().find(|(name, ..)| (method, path) == ("GET", name)) {
            return Ok(Response::ok(kind, *text));
        }
        if (method, path) == ("GET", "forms.json") {
            return Ok(Response::json(&self.forms));
        }
        if (method, path) == ("POST", "enter") {
            let entered = self.access.enter(&request.json::<String>()?)?;
            self.session.ui.say("web: a browser has logged in; for another:");
            self.session.ui.data_line(&self.address());
            return Ok(entered);
        }
        self.access.check_cookie(request)?;
        match (method, &path.split('/').collect::<Vec<_>>()[..]) {
            ("GET", ["inventory"]) => Ok(Response::json(self.names(&self.inventory()?))),
            ("GET", ["cluster", name, rest @ ..]) => self.cluster(name, rest).await,
            ("POST", ["list"]) => listings::list(self.session, &self.forms, request.json()?).await,
            ("POST", ["job"]) => self.begin(request.json()?),
            (_, ["job", id, rest @ ..]) => answer_job_request(
                &*id.parse().ok().and_then(|id| self.jobs.get(id)).ok_or_else(not_found)?,
                request,
                rest,
            ),
            _ => Err(not_found()),
        }
    }

    fn inventory(&self) -> Result<Inventory, Response> {
        self.session.inventory().map_err(|error| Response::text(500, error))
    }

    fn names(&self, inventory: &Inventory) -> Value {
        json!({
            "clusters": Vec::from_iter(inventory.clusters.keys()),
            "hosts": Vec::from_iter(inventory.hosts.keys()),
            "applications": Vec::from_iter(applications::rows(inventory).into_iter().map(|row| row.application)),
            "groups": Vec::from_iter(inventory.configs.keys()),
            "parameters": Vec::from_iter(PARAMETERS.iter().map(|parameter| parameter.name)),
            "jobs": self.jobs.summaries(),
            "is_terminal_asking": self.session.fleet.is_somebody_asked(),
        })
    }

    async fn cluster(&self, name: &str, rest: &[&str]) -> Result<Response, Response> {
        let inventory = self.inventory()?;
        let name = inventory.clusters.keys().find(|known| known.as_str() == name).ok_or_else(not_found)?;
        let ["past", seconds] = rest else {
            let sample = self.clusters.sample(self.session, &inventory, name).await;
            return sample.map(Response::json).ok_or_else(not_found);
        };
        let since = Duration::from_secs(seconds.parse().map_err(|_| not_found())?);
        let nodes = inventory.nodes_of(name);
        let history = operation::recall(self.session, &inventory, (name, &nodes), since, CHART_STEPS).await;
        Ok(Response::json(history))
    }

    fn begin(&self, (command, typed): (String, BTreeMap<String, String>)) -> Result<Response, Response> {
        let form = self.forms.for_command(&command).ok_or_else(not_found)?;
        let words = form.to_words(&typed);
        let file = form.secret_file(&words);
        self.jobs
            .begin(self.session, words, file)
            .map(Response::json)
            .map_err(|reason| Response::text(409, reason))
    }
}

fn answer_job_request(job: &Job, request: &Request, rest: &[&str]) -> Result<Response, Response> {
    match (request.method.as_str(), rest) {
        ("GET", []) => Ok(Response::json((job.summary(), &*job.remote.transcript()))),
        ("POST", ["answer"]) => {
            let (number, answer) = request.json()?;
            job.remote
                .answer(number, answer)
                .then(|| Response::json(()))
                .ok_or_else(|| Response::text(409, "That was answered already."))
        }
        ("POST", ["stop"]) => {
            // Press only once. A second press would abandon the running steps, which only the terminal may
            // do.
            if !job.interrupt.is_requested() {
                job.interrupt.press();
            }
            Ok(Response::json(()))
        }
        ("POST", ["file"]) => {
            Ok(Response::json(String::from_utf8_lossy(&job.take_secret().ok_or_else(not_found)?)))
        }
        _ => Err(not_found()),
    }
}
