//! Takes secrets out of text before it is shown or given away: private keys, tokens, and values of fields
//! whose names say that they are secret. *Invariant:* what is taken out leaves a mark, so that a reader knows
//! that something was there.

use dkc_core::token;

/// In the place of a secret.
pub const MASK: &str = "********";
/// Names that contain one of these have a secret value.
const SECRET_NAMES: [&str; 7] =
    ["password", "passphrase", "passwd", "secret", "token", "private", "authorization"];

/// The text without secrets, line by line.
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
                // A whole key may stand in one line, such as a text in JSON.
                is_in_key = !line[at..].contains("-----END ");
                out.push_str(&format!("{}{MASK} (a private key){end}", &line[..at]));
            }
            None => out.push_str(&format!("{}{end}", mask_line(line))),
        }
    }
    out
}

/// One line, without the value of a secret field and without tokens.
pub fn mask_line(line: &str) -> String {
    let line = mask_fields(line);
    if line.contains(token::PREFIX) { mask_tokens(&line) } else { line }
}

/// `name: value`, `name=value` and `"name": "value"`: the rest of the line behind a secret name, or the value
/// where it is quoted or a word.
fn mask_fields(line: &str) -> String {
    let lower = line.to_ascii_lowercase();
    let found = SECRET_NAMES.iter().filter_map(|name| lower.find(name)).min();
    let Some(at) = found else { return line.to_owned() };
    let Some(sign) = line[at..].find([':', '=']).map(|offset| at + offset) else { return line.to_owned() };
    // Only the rest of the name may stand between: a sentence about passwords is no field.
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

/// A quoted value, or all of the rest.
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
    fn secrets_are_taken_out_and_leave_a_mark() {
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
        // Cut off before its end: nothing of it stays.
        check("-----BEGIN PRIVATE KEY-----\nMIGH", "******** (a private key)\n");
    }

    #[test]
    fn what_is_no_secret_stays() {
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
