//! Resolves the keys and the address of an S3 server from the environment and from the AWS tools' files.
//! `docs/src/operations/buckets.md` lists the supported settings. Nothing here uses the network.
//!
//! *Invariant:* keys leave this process only in the secrets of a backup node. They appear
//! in no plan, journal, argument or message.
//!
//! *Invariant:* a configuration file that cannot be read or parsed is an error. Skipping it could send
//! requests for a private server to Amazon.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rusty_s3::{Bucket, Credentials, UrlStyle};
use ureq::http::Uri;

use super::aws_files::{AwsFile, Section};
use super::credential_process;
use super::instance_role::{self, INSTANCE_ROLE_URL, INSTANCE_ROLE_VARIABLE};
use super::retry::RetryPolicy;

/// Private servers usually accept this region.
const DEFAULT_REGION: &str = "us-east-1";
const DEFAULT_PROFILE: &str = "default";
/// Settings that select a source of keys that dkc does not implement.
const UNSUPPORTED_SOURCES: [&str; 4] = ["role_arn", "sso_session", "sso_start_url", "login_session"];
const ATTEMPTS_LIMIT: u32 = 100;

/// The source of the S3 credentials. It is not `Debug`, because a command line may contain secrets.
#[derive(Clone)]
pub(crate) enum Keys {
    Fixed(Credentials),
    /// The command line of a `credential_process`.
    Process(String),
    /// The URL of the metadata service that has the keys of an instance role.
    Instance(String),
}

impl Keys {
    /// Returns the keys for the next request. Keys from a `credential_process` can change during a backup.
    pub(crate) fn current(&self) -> Result<Credentials, String> {
        match self {
            Keys::Fixed(credentials) => Ok(credentials.clone()),
            Keys::Process(command) => credential_process::credentials(command, SystemTime::now()),
            Keys::Instance(url) => instance_role::credentials(url, SystemTime::now()),
        }
    }
}

pub(crate) struct Access {
    pub keys: Keys,
    /// `None` means Amazon's server for the region.
    pub endpoint: Option<String>,
    pub region: String,
    /// `None` chooses the style from the endpoint and the bucket's name.
    pub style: Option<UrlStyle>,
    /// A file with the authorities to trust, instead of the well-known ones.
    pub ca_bundle: Option<PathBuf>,
    pub retry: RetryPolicy,
}

type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;
/// Returns the text of a file, or `None` if it does not exist.
type Files<'a> = &'a dyn Fn(&str) -> std::io::Result<Option<String>>;

impl Access {
    pub(crate) fn of_environment() -> Result<Access, String> {
        Access::with_keys(None)
    }

    /// Like [`Self::of_environment`]. If `keys` are given, the environment needs none.
    pub(super) fn with_keys(keys: Option<Keys>) -> Result<Access, String> {
        let variable = |name: &str| match name {
            "AWS_ACCESS_KEY_ID" | "AWS_SECRET_ACCESS_KEY" if keys.is_some() => Some(String::new()),
            _ => std::env::var(name).ok().filter(|value| !value.is_empty()),
        };
        let file = |path: &str| {
            let bytes = Path::new(path).exists().then(|| std::fs::read(path)).transpose()?;
            Ok(bytes.map(|bytes| dkc_base::saved_text::decode_lossy(&bytes)))
        };
        let access = Access::load_from(&variable, &file)?;
        Ok(Access { keys: keys.unwrap_or(access.keys), ..access })
    }

    pub(super) fn load_from(variable: Variables<'_>, file: Files<'_>) -> Result<Access, String> {
        let environment_keys = keys_of_environment(variable)?;
        let profile = Profile::load(variable, file, environment_keys.is_some())?;
        let setting = |variables: &[&str], name: &str| {
            variables.iter().find_map(|name| variable(name)).or_else(|| profile.get(name))
        };
        let ignores_endpoint =
            setting(&["AWS_IGNORE_CONFIGURED_ENDPOINT_URLS"], "ignore_configured_endpoint_urls");
        let endpoint = match variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL")) {
            _ if ignores_endpoint.is_some_and(|value| value.eq_ignore_ascii_case("true")) => None,
            Some(endpoint) => Some(endpoint),
            None => profile.endpoint()?,
        };
        let style = match profile.get("s3.addressing_style").map(|style| style.to_lowercase()).as_deref() {
            None | Some("auto") => None,
            Some("path") => Some(UrlStyle::Path),
            Some("virtual") => Some(UrlStyle::VirtualHost),
            Some(other) => return Err(format!("addressing_style is '{other}'; use path, virtual or auto")),
        };
        let mut retry = RetryPolicy::default();
        if let Some(text) = setting(&["AWS_MAX_ATTEMPTS"], "max_attempts") {
            let count = text.trim().parse().ok().filter(|count| (1..=ATTEMPTS_LIMIT).contains(count));
            retry.attempts_max = count.ok_or_else(|| {
                format!("AWS_MAX_ATTEMPTS or max_attempts is '{text}'; use 1 to {ATTEMPTS_LIMIT}")
            })?;
        }
        let region = setting(&["AWS_REGION", "AWS_DEFAULT_REGION"], "region");
        Ok(Access {
            keys: environment_keys.map_or_else(|| profile.keys(variable), Ok)?,
            endpoint,
            region: region.unwrap_or_else(|| DEFAULT_REGION.into()),
            style,
            ca_bundle: setting(&["AWS_CA_BUNDLE"], "ca_bundle")
                .map(|path| expand_home(variable, path).into()),
            retry,
        })
    }

    /// Returns the address of a bucket on this server.
    pub(crate) fn bucket(&self, name: &str) -> Result<Bucket, String> {
        let region = &self.region;
        let endpoint = match &self.endpoint {
            Some(endpoint) => endpoint.clone(),
            None if !region.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') => {
                return Err(format!("'{region}' is not an AWS region such as {DEFAULT_REGION}"));
            }
            None if region.starts_with("cn-") => format!("https://s3.{region}.amazonaws.com.cn"),
            None => format!("https://s3.{region}.amazonaws.com"),
        };
        let invalid = |reason: &dyn std::fmt::Display| {
            format!(
                "AWS_ENDPOINT_URL or endpoint_url is {endpoint}, not a URL such as https://HOST:PORT ({reason})"
            )
        };
        let is_address =
            |uri: Uri| uri.host().is_some_and(|host| host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok());
        let style = match self.style {
            _ if endpoint.parse().is_ok_and(is_address) => UrlStyle::Path,
            Some(style) => style,
            // Amazon's certificate does not cover a name with dots, and private servers often have no DNS
            // names for their buckets.
            None if self.endpoint.is_none() && !name.contains('.') => UrlStyle::VirtualHost,
            None => UrlStyle::Path,
        };
        let url = endpoint.parse().map_err(|error| invalid(&error))?;
        Bucket::new(url, style, name.to_owned(), region.clone()).map_err(|error| invalid(&error))
    }
}

fn fixed_keys(key: String, secret: String, token: Option<String>) -> Keys {
    Keys::Fixed(match token {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
    })
}

fn keys_of_environment(variable: Variables<'_>) -> Result<Option<Keys>, String> {
    match (variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY")) {
        (Some(key), Some(secret)) => Ok(Some(fixed_keys(key, secret, variable("AWS_SESSION_TOKEN")))),
        (None, None) => Ok(None),
        (Some(_), None) => Err("AWS_ACCESS_KEY_ID is set, but AWS_SECRET_ACCESS_KEY is not".into()),
        (None, Some(_)) => Err("AWS_SECRET_ACCESS_KEY is set, but AWS_ACCESS_KEY_ID is not".into()),
    }
}

fn keys_of_section(section: &Section) -> Option<Keys> {
    let value = |name: &str| section.get(name).cloned();
    Some(fixed_keys(value("aws_access_key_id")?, value("aws_secret_access_key")?, value("aws_session_token")))
}

fn expand_home(variable: Variables<'_>, path: String) -> String {
    match (path.strip_prefix("~/"), variable("HOME")) {
        (Some(rest), Some(home)) => format!("{home}/{rest}"),
        _ => path,
    }
}

/// The selected profile in both files.
struct Profile {
    name: String,
    config: AwsFile,
    config_path: String,
    credentials: AwsFile,
    credentials_path: String,
}

impl Profile {
    fn load(variable: Variables<'_>, file: Files<'_>, has_keys: bool) -> Result<Profile, String> {
        // Returns the file's name for messages, and its content. A variable that names no readable file may
        // hold the keys themselves, so messages then name the variable instead of its value.
        let read = |name: &str, default: &str| {
            let path = expand_home(variable, variable(name).unwrap_or_else(|| default.into()));
            let text = file(&path);
            let is_shown = variable(name).is_none() || matches!(text, Ok(Some(_)));
            let shown = if is_shown { path } else { format!("the file that {name} names") };
            let parsed = text.map(|text| AwsFile::parse(&text.unwrap_or_default()));
            let parsed = parsed.map_err(|error| format!("cannot read {shown}: {error}"));
            (shown, parsed)
        };
        let (config_path, config) = read("AWS_CONFIG_FILE", "~/.aws/config");
        let config = config?;
        if let Some(line) = config.invalid_line {
            return Err(format!("{config_path}, line {line}: expected [SECTION], or NAME = VALUE below one"));
        }
        let (credentials_path, credentials) = read("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials");
        let credentials = match credentials {
            Err(_) if has_keys => AwsFile::default(),
            read => read?,
        };
        let name = variable("AWS_PROFILE").or_else(|| variable("AWS_DEFAULT_PROFILE"));
        let name = name.unwrap_or_else(|| DEFAULT_PROFILE.into());
        Ok(Profile { name, config, config_path, credentials, credentials_path })
    }

    fn in_credentials(&self) -> Option<&Section> {
        self.credentials.section(&self.name)
    }

    fn in_config(&self) -> Option<&Section> {
        let default = || self.config.section(DEFAULT_PROFILE).filter(|_| self.name == DEFAULT_PROFILE);
        self.config.section(&format!("profile {}", self.name)).or_else(default)
    }

    /// As in the AWS tools, any setting may be in either file, and the credentials file wins.
    fn get(&self, name: &str) -> Option<String> {
        self.in_credentials()
            .into_iter()
            .chain(self.in_config())
            .find_map(|section| section.get(name).cloned())
    }

    fn endpoint(&self) -> Result<Option<String>, String> {
        let Profile { name, config_path, .. } = self;
        // The AWS tools ignore a section without `profile` in its title. That is harmless unless it names a
        // private server.
        let names_server = |setting: &String| setting.ends_with("endpoint_url") || setting == "services";
        let ignored = self.config.section(name).filter(|_| self.in_config().is_none());
        if ignored.is_some_and(|section| section.keys().any(names_server)) {
            return Err(format!("{config_path} has a section [{name}]; rename it to [profile {name}]"));
        }
        let services = self.get("services").map(|services| {
            let title = format!("services {services}");
            self.config.section(&title).ok_or(format!("profile {name} needs [{title}] in {config_path}"))
        });
        let of_services = services.transpose()?.and_then(|section| section.get("s3.endpoint_url").cloned());
        // The guides of several providers put the endpoint into the profile's `s3` group.
        Ok(of_services.or_else(|| self.get("s3.endpoint_url")).or_else(|| self.get("endpoint_url")))
    }

    fn keys(&self, variable: Variables<'_>) -> Result<Keys, String> {
        let Profile { name, config_path, credentials_path, .. } = self;
        let keys = self.in_credentials().and_then(keys_of_section);
        let keys = keys.or_else(|| self.get("credential_process").map(Keys::Process));
        if let Some(keys) = keys.or_else(|| self.in_config().and_then(keys_of_section)) {
            return Ok(keys);
        }
        if let Some(setting) = UNSUPPORTED_SOURCES.iter().find(|setting| self.get(setting).is_some()) {
            return Err(format!(
                "profile {name} uses {setting}, which dkc does not support; select another profile that has \
                 credential_process = aws configure export-credentials --profile {name} --format process"
            ));
        }
        let names_role = self.get("credential_source").is_some_and(|source| source == "Ec2InstanceMetadata");
        let role_url = variable(INSTANCE_ROLE_VARIABLE).or_else(|| self.get("ec2_metadata_service_endpoint"));
        let is_allowed =
            !variable("AWS_EC2_METADATA_DISABLED").is_some_and(|it| it.eq_ignore_ascii_case("true"));
        if let Some(url) =
            role_url.or_else(|| names_role.then(|| INSTANCE_ROLE_URL.to_owned())).filter(|_| is_allowed)
        {
            return Ok(Keys::Instance(url));
        }
        let exists = self.in_credentials().or(self.in_config()).is_some();
        let fault = if exists { "has no keys" } else { "is not" };
        Err(format!(
            "no credentials: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY are not set, and profile {name} {fault} \
             in {credentials_path} or {config_path}"
        ))
    }
}
