//! Receives the messages that servers push to a slave.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use dkc_cluster::wire::decode_invalidate;
use dkc_net::PushReceiver;

use crate::CachedReads;
use crate::survey::Answerer;

pub(super) struct Pushes {
    /// It gets the invalidations, and is cleared when a connection ends.
    pub cache: Option<Arc<dyn CachedReads>>,
    pub answerer: Arc<OnceLock<Answerer>>,
}

impl PushReceiver for Pushes {
    fn invalidate(&self, body: Bytes) {
        let Some(cache) = &self.cache else { return };
        match decode_invalidate(body) {
            Ok(fingerprints) if !fingerprints.is_empty() => cache.forget(&fingerprints),
            _ => cache.forget_all(),
        }
    }

    fn answer(&self, question: Bytes) -> Bytes {
        self.answerer.get().map(|answer| answer(question)).unwrap_or_default()
    }

    fn ended(&self) {
        self.cache.iter().for_each(|cache| cache.forget_all());
    }
}
