//! Fuzzes the input of the node port after the handshake. The frames must not depend on how the input is
//! split into chunks, and no body decoder may panic.

#![no_main]

use bytes::{Bytes, BytesMut};
use dkc_cluster::wire::{
    AfterWrite, Answer, Chained, EnrolAnswer, EnrolRequest, Frame, FrameDecoder, Hello, ReadAny, Reads,
    Refusal, Relay, Request, Run, WIRE_VERSION, decode_answers, decode_invalidate, decode_read_index,
    decode_ring, decode_ring_difference, decode_ring_watch,
};
use libfuzzer_sys::fuzz_target;

const FRAME_MAX_BYTES: usize = 64 * 1024;

fuzz_target!(|data: &[u8]| dkc_fuzz::run(data, check));

fn check(data: &[u8]) {
    let Some((size, data)) = data.split_first() else { return };
    let whole = frames(std::iter::once(data));
    assert_eq!(whole, frames(data.chunks(usize::from(*size).max(1))), "in pieces of {size}");
    whole.into_iter().for_each(|frame| read(frame.body));
    read(Bytes::copy_from_slice(data));
}

fn frames<'a>(pieces: impl Iterator<Item = &'a [u8]>) -> Vec<Frame> {
    let decoder = FrameDecoder::new(WIRE_VERSION, FRAME_MAX_BYTES);
    let (mut input, mut all) = (BytesMut::new(), Vec::new());
    for piece in pieces {
        input.extend_from_slice(piece);
        loop {
            match decoder.decode(&mut input) {
                Ok(Some(frame)) => all.push(frame),
                Ok(None) => break,
                Err(_) => return all,
            }
        }
    }
    all
}

/// Decodes the bytes as every kind of body. Valid requests and answers must survive a round trip.
fn read(body: Bytes) {
    if let Ok(request) = Request::decode(body.clone()) {
        let mut out = BytesMut::new();
        request.encode(&mut out);
        assert_eq!(Request::decode(out.freeze()), Ok(request));
    }
    if let Ok(answer) = Answer::decode(body.clone()) {
        let mut out = BytesMut::new();
        answer.encode(&mut out);
        assert_eq!(Answer::decode(out.freeze()), Ok(answer));
    }
    let _ = Relay::decode(body.clone());
    let _ = ReadAny::decode(body.clone());
    let _ = Reads::decode(body.clone());
    let _ = Run::decode(body.clone());
    let _ = Chained::decode(body.clone());
    let _ = AfterWrite::decode(body.clone());
    let _ = decode_answers(body.clone(), true);
    let _ = decode_answers(body.clone(), false);
    let _ = decode_invalidate(body.clone());
    let _ = decode_ring_watch(body.clone());
    let _ = decode_read_index(&body);
    let _ = decode_ring(&body);
    let _ = decode_ring_difference(&body);
    let _ = Hello::decode(&body);
    let _ = Refusal::decode(&body);
    let _ = EnrolRequest::decode(&body);
    let _ = EnrolAnswer::decode(&body);
}
