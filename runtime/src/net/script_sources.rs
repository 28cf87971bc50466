//! One end's dictionary of the scripts that a connection has carried (`dkc_core::wire::sources`).

use bytes::BytesMut;
use dkc_core::kv::Command;
use dkc_core::wire::Request;
use dkc_core::wire::sources::{Dictionary, UnknownSource, WIRE_VERSION_SOURCES};
use parking_lot::Mutex;

/// Holds no dictionary if the peer is too old for one. Every request then carries its sources.
pub struct ScriptSources(Option<Mutex<Dictionary>>);

impl ScriptSources {
    pub(super) fn new(wire_version: u8) -> ScriptSources {
        ScriptSources((wire_version >= WIRE_VERSION_SOURCES).then(Mutex::default))
    }

    fn dictionary_for(&self, command: &Command) -> Option<&Mutex<Dictionary>> {
        self.0.as_ref().filter(|_| matches!(command, Command::Write(write) if write.has_script()))
    }

    /// Appends the body of a request, without the sources that the server has.
    pub fn encode(&self, request: &Request, out: &mut BytesMut) {
        let Some(dictionary) = self.dictionary_for(&request.command) else { return request.encode(out) };
        let mut request = request.clone();
        dictionary.lock().strip(&mut request.command);
        request.encode(out);
    }

    /// The server must call this for every request in the order of arrival, even if it then refuses it.
    pub fn restore(&self, command: &mut Command) -> Result<(), UnknownSource> {
        self.dictionary_for(command).map_or(Ok(()), |dictionary| dictionary.lock().restore(command))
    }
}
