//! How a bucket is reached, from where the AWS tools take it: `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`,
//! `AWS_SESSION_TOKEN`, or the profile `AWS_PROFILE` of `~/.aws/credentials`; `AWS_REGION`,
//! `AWS_ENDPOINT_URL` and `AWS_CA_BUNDLE`.
//! *Invariant:* keys stay in this process: they are in no plan, journal, argument or message.

use std::path::PathBuf;

use rusty_s3::Credentials;

/// Where a server of one's own usually ignores it.
const DEFAULT_REGION: &str = "us-east-1";
const DEFAULT_PROFILE: &str = "default";

pub struct Access {
    pub credentials: Credentials,
    /// Of a server that is not Amazon's.
    pub endpoint: Option<String>,
    pub region: String,
    /// A file with the authorities to trust, instead of the well-known ones.
    pub ca_bundle: Option<PathBuf>,
}

impl Access {
    pub fn of_environment() -> Result<Access, String> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let file = |path: &str| std::fs::read_to_string(path).ok();
        Access::of(&variable, &file)
    }

    fn of(
        variable: &dyn Fn(&str) -> Option<String>,
        file: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Access, String> {
        let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
        Ok(Access {
            credentials: credentials(variable, file)?,
            endpoint: variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL")),
            region: region.unwrap_or_else(|| DEFAULT_REGION.into()),
            ca_bundle: variable("AWS_CA_BUNDLE").map(PathBuf::from),
        })
    }
}

fn credentials(
    variable: &dyn Fn(&str) -> Option<String>,
    file: &dyn Fn(&str) -> Option<String>,
) -> Result<Credentials, String> {
    let made = |key: String, secret: String, token: Option<String>| match token {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
    };
    match (variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY")) {
        (Some(key), Some(secret)) => return Ok(made(key, secret, variable("AWS_SESSION_TOKEN"))),
        (None, None) => {}
        (Some(_), None) => return Err("AWS_ACCESS_KEY_ID is set, but AWS_SECRET_ACCESS_KEY is not".into()),
        (None, Some(_)) => return Err("AWS_SECRET_ACCESS_KEY is set, but AWS_ACCESS_KEY_ID is not".into()),
    }
    let profile = variable("AWS_PROFILE").unwrap_or_else(|| DEFAULT_PROFILE.into());
    let home = || Some(format!("{}/.aws/credentials", variable("HOME")?));
    let path = variable("AWS_SHARED_CREDENTIALS_FILE").or_else(home).unwrap_or_default();
    let text = file(&path).unwrap_or_default();
    let value = |name: &str| value_of(&text, &profile, name);
    match (value("aws_access_key_id"), value("aws_secret_access_key")) {
        (Some(key), Some(secret)) => Ok(made(key, secret, value("aws_session_token"))),
        _ => Err(format!(
            "no credentials: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY are not set, and profile {profile} is not in {path}"
        )),
    }
}

/// `name = value` below `[profile]`.
fn value_of(text: &str, profile: &str, name: &str) -> Option<String> {
    let mut section = "";
    for line in text.lines().map(str::trim) {
        if let Some(title) = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
            section = title.trim();
        } else if section == profile
            && let Some((key, value)) = line.split_once('=')
            && key.trim() == name
        {
            return Some(value.trim().to_owned());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "# keys\n[default]\naws_access_key_id = one\naws_secret_access_key=first\n\n[team]\n\
                        aws_access_key_id = two\naws_secret_access_key = second\naws_session_token = t\n";

    fn access(set: &[(&str, &str)]) -> Result<Access, String> {
        let variable = |name: &str| {
            let found = set.iter().find(|(set, _)| *set == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        Access::of(&variable, &|path| (path == "/home/me/.aws/credentials").then(|| FILE.to_owned()))
    }

    #[test]
    fn keys_come_from_where_the_aws_tools_take_them() {
        let home = ("HOME", "/home/me");
        let key = ("AWS_ACCESS_KEY_ID", "k");
        let of = |set: &[(&str, &str)]| access(set).map(|access| access.credentials);
        assert_eq!(of(&[key, ("AWS_SECRET_ACCESS_KEY", "s"), home]), Ok(Credentials::new("k", "s")));
        assert_eq!(of(&[home]), Ok(Credentials::new("one", "first")));
        assert_eq!(
            of(&[home, ("AWS_PROFILE", "team")]),
            Ok(Credentials::new_with_token("two", "second", "t"))
        );
        assert!(of(&[home, key]).unwrap_err().contains("AWS_SECRET_ACCESS_KEY is not"));
        assert!(of(&[home, ("AWS_PROFILE", "none")]).unwrap_err().contains("profile none is not in"));
        assert!(of(&[]).is_err());
    }

    #[test]
    fn a_server_of_ones_own_is_named_by_its_url() {
        let found =
            access(&[("HOME", "/home/me"), ("AWS_ENDPOINT_URL", "http://h:9"), ("AWS_REGION", "eu-x")])
                .unwrap();
        assert_eq!((found.endpoint.as_deref(), found.region.as_str()), (Some("http://h:9"), "eu-x"));
        let found = access(&[("HOME", "/home/me")]).unwrap();
        assert_eq!((found.endpoint, found.region.as_str()), (None, DEFAULT_REGION));
    }
}
