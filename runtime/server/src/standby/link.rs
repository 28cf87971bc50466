//! Connects a server to its partner cluster.
//!
//! The server enrols in the partner cluster as a slave would, with the join token that it got when the
//! clusters were paired. It keeps the certificate only in memory and enrols again for every new connection,
//! so no certificate has to be renewed or distributed.

use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{GroupId, NodeAddress, NodeId, RingVersion};
use dkc_cluster::feed::{FeedReply, FeedRequest};
use dkc_cluster::token::JoinToken;
use dkc_cluster::wire::Kind;
use dkc_kv::codec::{pack, unpack};
use dkc_net::{Alpn, Client, Identity, NodeRole, Target, Tls};
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long the partner may take to start a reply. It can be long, because the connection's pings detect
/// an unreachable server much sooner.
const PATIENCE: Duration = Duration::from_secs(60);
/// The body of a request beside the released [`FeedRequest`]. Its first byte is no variant of that type.
pub(crate) const TWINS_QUESTION: &[u8] = b"\x7ftwins";

/// A server's connection to one server of the partner.
#[derive(Default)]
pub(crate) struct Link {
    /// Held while connecting, so that concurrent requests share one new connection.
    connecting: tokio::sync::Mutex<()>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The open connection, and the id of the token with which it was made.
    client: Option<(Client, dkc_cluster::token::TokenId)>,
    /// The number of failed requests and connection attempts. Modulo the number of the partner's servers, it
    /// selects the server to connect to, so each failure moves on to the next one.
    failures: usize,
    /// The token of the last connection, updated with the server addresses and certificate authorities that
    /// the partner reported then.
    refreshed: Option<JoinToken>,
    /// When the partner last carried out a request.
    answered_at: Option<Instant>,
}

impl Link {
    /// Sends a request to the partner cluster. After an error or an `Unavailable` reply, it drops the
    /// connection, and the next request connects to the partner's next server.
    pub(crate) async fn request(
        &self,
        token: &JoinToken,
        request: &FeedRequest,
    ) -> Result<FeedReply, String> {
        let client = self.client(token).await?;
        self.send(&client, &pack(request)).await
    }

    /// Asks whether the partner can store twins.
    pub(crate) async fn ask_about_twins(&self, token: &JoinToken) -> Result<FeedReply, String> {
        let client = self.client(token).await?;
        self.send(&client, TWINS_QUESTION).await
    }

    async fn send(&self, client: &Client, body: &[u8]) -> Result<FeedReply, String> {
        let answer = client.transfer(Kind::Feed, GroupId::META, body, PATIENCE).await;
        let answer = answer.map_err(|error| format!("{}: {error}", client.address()));
        let reply = answer.and_then(|answer| unpack(&answer.body, "reply").map_err(|bad| bad.to_string()));
        let mut state = self.state.lock();
        match reply {
            Err(_) | Ok(FeedReply::Unavailable(_)) => {
                (state.client, state.failures) = (None, state.failures + 1)
            }
            Ok(FeedReply::Refused(_)) => {}
            Ok(_) => state.answered_at = Some(Instant::now()),
        }
        reply
    }

    /// Returns the time since the partner last carried out a request.
    pub(crate) fn silence(&self) -> Option<Duration> {
        self.state.lock().answered_at.map(|at| at.elapsed())
    }

    /// Returns `token` with the server addresses and certificate authorities that the partner reported at the
    /// last connection. Returns it unchanged unless that connection used the same token.
    pub(crate) fn refresh_token(&self, token: &JoinToken) -> JoinToken {
        self.state
            .lock()
            .refreshed
            .clone()
            .filter(|known| known.id == token.id)
            .unwrap_or_else(|| token.clone())
    }

    async fn client(&self, token: &JoinToken) -> Result<Client, String> {
        let _connecting = self.connecting.lock().await;
        let open = self.state.lock().client.clone();
        if let Some((client, _)) = open.filter(|(client, id)| client.is_open() && *id == token.id) {
            return Ok(client);
        }
        let (token, mut reason) = (self.refresh_token(token), "the token names no server".to_owned());
        for _ in &token.servers {
            let address = &token.servers[self.state.lock().failures % token.servers.len()];
            match connect(&token, address).await {
                Ok((client, refreshed)) => {
                    let mut state = self.state.lock();
                    (state.client, state.refreshed) = (Some((client.clone(), token.id)), Some(refreshed));
                    return Ok(client);
                }
                Err(error) => reason = error,
            }
            self.state.lock().failures += 1;
        }
        Err(reason)
    }
}

async fn connect(token: &JoinToken, address: &NodeAddress) -> Result<(Client, JoinToken), String> {
    let (tls, refreshed) = enrol(token, address).await?;
    let hello = tls.identity().hello(NodeId(0), RingVersion(0));
    let target = Target { address: address.clone(), node: None };
    let client = Client::connect(&tls, Alpn::Slave, &target, &hello).await;
    Ok((client.map_err(|error| format!("{address}: {error}"))?, refreshed))
}

#[cfg(not(feature = "simulation"))]
async fn enrol(token: &JoinToken, address: &NodeAddress) -> Result<(Arc<Tls>, JoinToken), String> {
    let key = dkc_net::certificates::NewKey::generate().map_err(|error| error.to_string())?;
    let request = key.request().map_err(|error| error.to_string())?;
    let grant = dkc_net::enrol::enrol(token, address, &request).await.map_err(|error| error.to_string())?;
    let servers = grant.enrolment.servers.iter().map(|node| node.address.clone());
    let refreshed = JoinToken {
        authorities: dkc_net::tls::fingerprints(&grant.anchors_pem)?,
        servers: servers.take(dkc_cluster::token::TOKEN_SERVERS_MAX).collect(),
        ..token.clone()
    };
    let identity = Identity { cluster: token.cluster, role: NodeRole::Slave, node: grant.enrolment.node };
    let tls = Tls::of_pem(identity, grant.anchors_pem, key.with_chain(&grant.enrolment.chain).into());
    Ok((tls.map_err(|error| error.to_string())?, refreshed))
}

/// A simulation has no certificates, so the server skips the enrolment and simply states an identity.
#[cfg(feature = "simulation")]
async fn enrol(token: &JoinToken, _: &NodeAddress) -> Result<(Arc<Tls>, JoinToken), String> {
    let identity =
        Identity { cluster: token.cluster, role: NodeRole::Slave, node: dkc_base::ids::NodeUuid(token.id.0) };
    Ok((Tls::without_certificates(identity), token.clone()))
}
