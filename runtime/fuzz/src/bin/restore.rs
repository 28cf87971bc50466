//! Fuzzes the decoders for RDB files and for the payload of `RESTORE`, which a client controls. A decoded
//! payload must survive a round trip through the `DUMP` encoding.

#![no_main]

use bytes::Bytes;
use dkc_kv::rdb::file::{SaveFile, decode_dump_bounded};
use dkc_kv::rdb::{decode, decode_any, decode_libraries, encode};
use libfuzzer_sys::fuzz_target;

/// A payload footer with RDB version 10 and no checksum, which Redis allows.
const FOOTER: [u8; 10] = [10, 0, 0, 0, 0, 0, 0, 0, 0, 0];

fuzz_target!(|data: &[u8]| dkc_fuzz::run(data, check));

fn check(data: &[u8]) {
    for beginning in [b"REDIS0012", b"VALKEY080"] {
        let mut from = std::io::Read::chain(&beginning[..], data);
        let mut file = SaveFile::new(&mut from);
        while let Ok(Some(_)) = file.next_key() {}
    }
    let payload = Bytes::from([data, &FOOTER].concat());
    drop((decode_any(&payload), decode_dump_bounded(&payload), decode_libraries(&payload)));
    if let Ok(content) = decode(&payload) {
        // Compare as text, because a score may be NaN.
        let again = decode(&encode(&content)).expect("what was written here");
        assert_eq!(format!("{again:?}"), format!("{content:?}"));
    }
}
