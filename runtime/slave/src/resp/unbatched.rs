//! Executes the Redis requests that run outside a batch, such as commands on all tablets or on the connection
//! itself.

use std::sync::Arc;

use bytes::Bytes;
use dkc_kv::{Command, Operation, Operations, Value};
use dkc_resp::{KeyTransfer, Request, write_error};
use dkc_router::{MOVES_MAX, RouteError};

use super::answer::value_of;
use super::pubsub::hub::inquire;
use super::repeats::Repeats;
use super::{Alone, NOAUTH, RESET, Resp, is_login};
use crate::connection::large_replies::read_bounded;
use crate::memory::MemoryShare;
use crate::output::Output;
use crate::protocol::Outcome;
use crate::timeouts::WaitState;

impl Resp {
    pub(super) async fn carry_out(
        &mut self,
        request: Alone,
        share: &Arc<MemoryShare>,
        wait_state: &WaitState,
        output: &mut Output,
    ) {
        let result = match request {
            Alone::Operation(operation) => self.run(operation, share).await,
            Alone::PrefixScan(scan) => Box::pin(self.scan_prefix(*scan, share)).await,
            Alone::Script(operation) => Box::pin(self.run_script(operation, share)).await,
            Alone::Subscription(change) => return self.change_subscription(change, output).await,
            Alone::EndReset(subscriber) => {
                if let Some(subscriber) = subscriber {
                    Box::pin(subscriber.end()).await;
                }
                self.version = dkc_resp::Version::Two;
                Ok(RESET)
            }
            Alone::Server(request) => self.serve(request, share).await,
            Alone::FlushAll => Box::pin(self.flush_all()).await,
            Alone::Prepare(keys) => return self.prepare(keys, wait_state, output).await,
            Alone::Watch { keys } => return self.watch(keys, output).await,
            Alone::DeferredWatch(preamble) => return self.run_deferred_watch(preamble, output).await,
            Alone::Exec => {
                self.exec(share, output).await;
                // The transaction may have written after its own `DBSIZE` or `RANDOMKEY`.
                self.repeats = Repeats::None;
                return;
            }
            Alone::Blocking(blocking) => {
                self.block(*blocking, wait_state, output).await;
                self.blocked = None;
                return;
            }
        };
        match result {
            Ok(value) => self.write(&value, output),
            Err(error) => self.fail(&error, output),
        }
    }

    /// Executes a command that concerns all keys, the connection or the slave.
    pub(super) async fn serve(
        &mut self,
        request: Request,
        share: &Arc<MemoryShare>,
    ) -> Result<Value, RouteError> {
        if let Some(transfer) = KeyTransfer::of(&request) {
            return Box::pin(self.transfer(transfer)).await;
        }
        match request {
            Request::Channels(question) => inquire(&self.service.router, &self.namespace, question).await,
            Request::Scan(_) | Request::Keys { .. } | Request::RandomKey => self.list(&request).await,
            Request::Count => {
                let count = Value::Integer(self.service.count_for_dbsize(&self.namespace).await? as i64);
                self.repeats = Repeats::Count(count.clone());
                Ok(count)
            }
            Request::Flush => self.flush(&self.namespace).await,
            // Boxed, so that these rare commands do not enlarge the future of every connection.
            Request::Connection(command) => {
                Ok(Box::pin(self.connection(command, share)).await.unwrap_or_else(Value::error))
            }
            other => unreachable!("{other:?} was mistaken for a server command"),
        }
    }

    /// Executes `SCAN`, `KEYS` or `RANDOMKEY`, and starts over if the namespace changes its layout.
    async fn list(&mut self, request: &Request) -> Result<Value, RouteError> {
        let mut moves = 0;
        loop {
            let listed = match request {
                Request::Scan(scan) => self.scan_series(scan).await,
                Request::Keys { pattern } => self.keys(pattern).await,
                _ => self.random_keys(self.repeats.draws()).await.map(|mut keys| {
                    let key = keys.pop().unwrap_or(Value::Nil);
                    self.repeats = Repeats::RandomKeys(keys);
                    key
                }),
            };
            match listed {
                Err(error) if error.moved().is_some() && moves < MOVES_MAX => moves += 1,
                listed => return listed,
            }
            self.follow_move();
        }
    }

    /// Makes the command in `held` ready to run. It waits for the end of `CLIENT PAUSE`, reloads the function
    /// libraries and the connection's ACL user if necessary, and notes `keys` for `CLIENT TRACKING`.
    async fn prepare(&mut self, keys: Vec<Bytes>, wait_state: &WaitState, output: &mut Output) {
        let is_write = self.held.as_ref().is_some_and(|held| self.is_write(&held.1));
        wait_state.set_idle(true);
        self.service.common.clients.end_of_pause(is_write).await;
        wait_state.set_idle(false);
        let Some((args, mut request)) = self.held.take().map(|held| *held) else { return };
        if self.must_check_default(&request) {
            let checked = Box::pin(self.check_default(&request)).await;
            let is_refused = !self.admission.is_admitted() && !is_login(&args[0]);
            if let Some(reason) = checked.err().or(is_refused.then(|| NOAUTH.into())) {
                self.transaction.mark_aborted();
                return self.write_counted_error(&reason, output);
            }
        }
        if self.lacks_library(&request)
            && let Err(reason) = self.service.common.libraries.latest(&self.service).await
        {
            self.transaction.mark_aborted();
            request = Request::Known(Value::error(reason));
        }
        self.track(keys);
        // A health check keeps its connection during an outage, with the rights that were read last.
        let is_health_check = self.user.is_some()
            && super::connection::default_user::is_greeting(&request)
            && !Box::pin(self.can_read_users()).await;
        if !is_health_check && !self.renew_user().await {
            return write_error(
                output.buffer(),
                "NOAUTH this user was deleted, lost a permission in use, or cannot be read",
            );
        }
        self.held = Some(Box::new((args, request)));
    }

    pub(super) async fn run(
        &self,
        operation: Operation,
        share: &Arc<MemoryShare>,
    ) -> Result<Value, RouteError> {
        let operations = Operations::one(self.namespace.clone(), operation);
        value_of(self.execute_with_reply_memory(operations.into_command(), share).await)
    }

    /// Executes one command, after fetching its keys from the upstream if the pair has one. It reserves
    /// memory for the reply of a read. The reply of a write is kept even when memory is short, because the
    /// write cannot be repeated to get it again. Such a reply is usually small, or holds data that the write
    /// removed, as for `LPOP`.
    pub(super) async fn execute_with_reply_memory(
        &self,
        command: Command,
        share: &Arc<MemoryShare>,
    ) -> Outcome {
        if let Some(upstream) = &self.service.upstream {
            upstream.prepare(&[&command]).await.into_iter().collect::<Result<(), RouteError>>()?;
        }
        match command {
            Command::Read(_) => read_bounded(&self.service, share, command).await,
            Command::Write(_) => self.write_through(command).await,
        }
    }

    /// Executes a write, records it so that later reads get no older value from the cache or a follower, and
    /// copies the written keys to the upstream if that is configured.
    pub(super) async fn write_through(&self, command: Command) -> Outcome {
        let (upstream, read_cache) = (&self.service.upstream, self.service.read_cache());
        if upstream.is_none() && read_cache.is_none() {
            return self.service.router.execute(command).await;
        }
        let outcome = self.service.router.execute(command.clone()).await;
        self.service.note_write(&command);
        if let Some(upstream) = upstream {
            upstream.copy_written(std::iter::once((&command, &outcome))).await;
        }
        outcome
    }
}
