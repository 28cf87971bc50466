//! Executes the memcached requests that run outside a batch: `flush_all`, statistics and key listings.

use dkc_kv::Reply;
use dkc_memcache::{Detail, write_end, write_reply};

use super::answer::answer_error;
use super::flush::flush_all;
use super::listing::{self, ListingProgress};
use super::stats::stats;
use super::{Alone, Memcache, binary};
use crate::output::Output;
use crate::protocol::Service;

/// Executes the request. Returns the state of a key listing that has further pages.
pub(super) async fn carry_out(
    service: &Service<Memcache>,
    request: Alone,
    output: &mut Output,
) -> Option<ListingProgress> {
    match request {
        Alone::FlushAll { flush_time, noreply } => {
            let outcome = flush_all(service, flush_time).await;
            match outcome {
                _ if noreply => {}
                Ok(()) => write_reply(output.buffer(), &Reply::Done),
                Err(error) => answer_error(&error, &service.traffic, output),
            }
        }
        Alone::Stats { word } => stats(service, &word, output).await,
        Alone::Detail(detail) => execute_stats_detail(service, detail, output),
        Alone::List(walk) => return listing::advance(service, walk, output).await,
        Alone::Packet(head, packet) => binary::carry_out(service, head, packet, output).await,
    }
    None
}

fn execute_stats_detail(service: &Service<Memcache>, detail: Detail, output: &mut Output) {
    let prefixes = &service.statistics.prefixes;
    match detail {
        Detail::On => prefixes.switch(true),
        Detail::Off => prefixes.switch(false),
        Detail::Dump => {
            prefixes.write(output.buffer());
            return write_end(output.buffer());
        }
    }
    write_reply(output.buffer(), &Reply::Done);
}
