//! Redacts secrets from text before it is shown or shared. It removes private keys, tokens, and the values of
//! fields with names such as `password`.
//!
//! *Invariant:* every removed secret is replaced by [`MASK`], so the reader can see that something was there.

use dkc_cluster::token;

/// The text that replaces a secret.
pub const MASK: &str = "********";
/// A field is treated as secret if its name contains one of these words.
const SECRET_NAMES: [&str; 7] =
    ["password", "passphrase", "passwd", "secret", "token", "private", "authorization"];

/// Returns `text` with all secrets masked, including private keys that span several lines.
pub fn mask(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut is_in_key = false;
    for line in text.split_inclusive('\n') {
        let (line, end) = line.strip_suffix('\n').map_or((line, ""), |line| (line, "\n"));
        if is_in_key {
            is_in_key = !line.contains("-----END ");
            continue;
        }
        match line.find("-----BEGIN ").filter(|at| line[*at..].contains("PRIVATE KEY")) {
            Some(at) => {
                // A whole key can be on one line, for example in a JSON string.
                is_in_key = !line[at..].contains("-----END ");
                out.push_str(&format!("{}{MASK} (a private key){end}", &line[..at]));
            }
            None => out.push_str(&format!("{}{end}", mask_line(line))),
        }
    }
    out
}

/// Returns one line with its tokens and the values of its secret fields masked.
pub(crate) fn mask_line(line: &str) -> String {
    let line = mask_fields(line);
    if line.contains(token::PREFIX) { mask_tokens(&line) } else { line }
}

/// Masks the values of secret fields written as `name: value`, `name=value` or `"name": "value"`. A quoted
/// value ends at its closing quote. An unquoted value extends to the end of the line.
fn mask_fields(line: &str) -> String {
    let lower = line.to_ascii_lowercase();
    let found = SECRET_NAMES.iter().filter_map(|name| lower.find(name)).min();
    let Some(at) = found else { return line.to_owned() };
    let Some(sign) = line[at..].find([':', '=']).map(|offset| at + offset) else { return line.to_owned() };
    // Only the rest of a field name may precede the separator. A sentence about passwords is not a field.
    let name = &line[at..sign];
    let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || "_-.\"' ".contains(c)) && name.len() < 64;
    let value = line[sign + 1..].trim_start();
    if !is_name || value.is_empty() {
        return line.to_owned();
    }
    let begin = line.len() - value.len();
    if value.starts_with(['{', '[']) {
        return format!("{}{}", &line[..=begin], mask_fields(&line[begin + 1..]));
    }
    let end = begin + value_bytes(value);
    format!("{}{MASK}{}", &line[..begin], mask_fields(&line[end..]))
}

/// Returns the length of the value at the start of `value`: through the closing quote if it is quoted, and
/// the whole string otherwise.
fn value_bytes(value: &str) -> usize {
    match value.as_bytes()[0] {
        quote @ (b'"' | b'\'') => {
            let mut is_escaped = false;
            let end = value.bytes().enumerate().skip(1).find(|(_, byte)| {
                let ends = *byte == quote && !is_escaped;
                is_escaped = *byte == b'\\' && !is_escaped;
                ends
            });
            end.map_or(value.len(), |(at, _)| at + 1)
        }
        _ => value.len(),
    }
}

fn mask_tokens(line: &str) -> String {
    let mut out = String::new();
    let mut rest = line;
    while let Some(at) = rest.find(token::PREFIX) {
        let after = &rest[at + token::PREFIX.len()..];
        let end =
            after.find(|c: char| !(c.is_ascii_alphanumeric() || "-_".contains(c))).unwrap_or(after.len());
        out.push_str(&format!("{}{}{MASK}", &rest[..at], token::PREFIX));
        rest = &after[end..];
    }
    out + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_replaced_by_asterisks() {
        let check = |text: &str, want: &str| assert_eq!(mask(text), want);
        check("password: hunter2\n", "password: ********\n");
        check("  api_token: x y\nz: 1\n", "  api_token: ********\nz: 1\n");
        check(
            "{\"Password\":\"a\\\"b\",\"n\":1,\"secret\":\"c\"}",
            "{\"Password\":********,\"n\":1,\"secret\":********}",
        );
        check(
            "\"tokens\": [\n\"tokens\":{\"secret\":\"c\"}",
            "\"tokens\": [\n\"tokens\":{\"secret\":********}",
        );
        check("DKC_PASSPHRASE=abc", "DKC_PASSPHRASE=********");
        check("Authorization: Bearer abc", "Authorization: ********");
        check("join --token dkc-token-1.AbC_-9 now", "join --token dkc-token-1.******** now");
        check("a dkc-token-1.x, dkc-token-1.y", "a dkc-token-1.********, dkc-token-1.********");
        check(
            "a\n-----BEGIN PRIVATE KEY-----\nMIGH\nAgEA\n-----END PRIVATE KEY-----\nb\n",
            "a\n******** (a private key)\nb\n",
        );
        check(
            "\"pem\": \"-----BEGIN EC PRIVATE KEY-----\\nMIGH\\n-----END EC PRIVATE KEY-----\\n\"\nb",
            "\"pem\": \"******** (a private key)\nb",
        );
        // A truncated key is removed completely.
        check("-----BEGIN PRIVATE KEY-----\nMIGH", "******** (a private key)\n");
    }

    #[test]
    fn text_without_secrets_is_not_masked() {
        for text in [
            "",
            "a\n\nb\n",
            "host: 10.0.0.1\n",
            "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n",
            "no password was asked for\n",
            "token:\n",
        ] {
            assert_eq!(mask(text), text);
        }
    }
}
