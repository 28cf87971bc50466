//! Represents bytes in JSON. Valid UTF-8 is written as readable text, and anything else as base64 (RFC 4648,
//! standard alphabet, padded).

use std::sync::LazyLock;

use base64::{Engine, engine};

use super::Blob;

/// The standard encoding, with vector instructions if the processor has them.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
pub(super) static BASE64: LazyLock<engine::Simd> =
    LazyLock::new(|| engine::Simd::standard(engine::general_purpose::PAD));
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
pub(super) static BASE64: LazyLock<engine::GeneralPurpose> =
    LazyLock::new(|| engine::general_purpose::STANDARD);

/// [`Blob::compact`] keeps text up to this length as text, however many escapes it needs.
const SHORT_BYTES: usize = 256;
/// The longest text, after JSON escaping, that is sent as text. It fits into a line of the control socket,
/// and so does any value as base64.
const ESCAPED_MAX_BYTES: usize = dkc_kv::VALUE_MAX_BYTES_LIMIT;

/// Returns the length of the text after escaping it for a JSON string.
fn escaped_bytes(text: &[u8]) -> usize {
    let of_byte = |byte: &u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' | 0x08 | 0x0c => 2,
        ..0x20 => 6,
        _ => 1,
    };
    text.iter().map(of_byte).sum()
}

/// Returns the text for [`Blob::from_bytes`], or `None` if the bytes need base64.
pub(super) fn as_text(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok()?;
    (bytes.len() <= ESCAPED_MAX_BYTES / 6 || escaped_bytes(bytes) <= ESCAPED_MAX_BYTES).then_some(text)
}

/// Returns the text for [`Blob::compact`], or `None` if the bytes need base64.
pub(super) fn as_compact_text(bytes: &[u8]) -> Option<&str> {
    as_text(bytes).filter(|_| bytes.len() <= SHORT_BYTES || escaped_bytes(bytes) <= 2 * bytes.len())
}

/// The content of a [`Blob::Base64`] is not valid base64.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not base64: {0}")]
pub struct BadBase64(#[from] base64::DecodeError);

impl Blob {
    /// Returns the length of the bytes, without decoding them.
    pub fn decoded_len(&self) -> usize {
        match self {
            Blob::Text(text) => text.len(),
            Blob::Base64(text) => text.trim_end_matches('=').len() * 3 / 4,
        }
    }

    /// Wraps bytes as text if they are UTF-8 and their escaped form is short enough to send. Otherwise it
    /// uses base64.
    pub fn from_bytes(bytes: &[u8]) -> Blob {
        as_text(bytes).map_or_else(|| Blob::Base64(BASE64.encode(bytes)), |text| Blob::Text(text.into()))
    }

    /// Like `from_bytes`, but also uses base64 if escapes would more than double the length. A bitmap of zero
    /// bytes is valid UTF-8, and takes six times its size as JSON text.
    pub fn compact(bytes: &[u8]) -> Blob {
        as_compact_text(bytes)
            .map_or_else(|| Blob::Base64(BASE64.encode(bytes)), |text| Blob::Text(text.into()))
    }

    /// Returns the bytes. This fails only for invalid base64, which dkc itself never writes.
    pub fn to_bytes(&self) -> Result<Vec<u8>, BadBase64> {
        match self {
            Blob::Text(text) => Ok(text.clone().into_bytes()),
            Blob::Base64(text) => Ok(BASE64.decode(text)?),
        }
    }
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::STANDARD;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn base64_matches_the_rfc_test_vectors() {
        let rfc = [
            ("", ""),
            ("f", "Zg=="),
            ("fo", "Zm8="),
            ("foo", "Zm9v"),
            ("foob", "Zm9vYg=="),
            ("fooba", "Zm9vYmE="),
        ];
        for (plain, coded) in rfc {
            assert_eq!(STANDARD.encode(plain), coded);
            assert_eq!(Blob::Base64(coded.into()).to_bytes().unwrap(), plain.as_bytes());
        }
    }

    #[test]
    fn invalid_base64_is_refused() {
        for bad in ["Z", "Zg", "Zg=", "Z===", "====", "Zh==", "Zm9=", "Zg==Zg==", "Zm 9", "Zm9é"] {
            assert!(Blob::Base64(bad.into()).to_bytes().is_err(), "{bad}");
        }
    }

    #[test]
    fn text_stays_readable_and_binary_data_round_trips() {
        assert_eq!(Blob::from_bytes("Grüße\n".as_bytes()), Blob::Text("Grüße\n".into()));
        assert_eq!(Blob::from_bytes(&[0xff, 0xfe]), Blob::Base64("//4=".into()));
    }

    #[test]
    fn control_characters_do_not_make_a_value_too_long_for_a_line() {
        let is_text = |blob: Blob| matches!(blob, Blob::Text(_));
        assert!(is_text(Blob::compact(&[0; SHORT_BYTES])) && !is_text(Blob::compact(&[0; SHORT_BYTES + 1])));
        assert!(is_text(Blob::compact(&[b'"'; 1000])) && is_text(Blob::from_bytes(&[0; 1000])));
        assert!(!is_text(Blob::from_bytes(&vec![0; ESCAPED_MAX_BYTES / 6 + 1])));
        let ascii: String = (0..128_u8).map(char::from).collect();
        assert_eq!(escaped_bytes(ascii.as_bytes()) + 2, serde_json::to_string(&ascii).unwrap().len());
    }

    proptest! {
        #[test]
        fn any_bytes_round_trip(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            prop_assert_eq!(Blob::from_bytes(&bytes).to_bytes().unwrap(), bytes.clone());
            prop_assert_eq!(Blob::Base64(STANDARD.encode(&bytes)).to_bytes().unwrap(), bytes);
        }

        #[test]
        fn long_base64_is_decoded_as_without_vector_instructions(
            text in "[A-Za-z0-9+/]{0,150}[ -~é]?[A-Za-z0-9+/]{0,50}={0,2}",
        ) {
            prop_assert_eq!(BASE64.decode(&text).ok(), STANDARD.decode(&text).ok());
        }

        #[test]
        fn any_text_is_decoded_or_refused(text in ".{0,40}") {
            if let Ok(bytes) = Blob::Base64(text.clone()).to_bytes() {
                prop_assert_eq!(STANDARD.encode(&bytes), text);
            }
        }
    }
}
