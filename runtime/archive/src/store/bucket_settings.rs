//! Collects this process's settings for a bucket, so that a backup node can use the same keys and server.

use std::collections::BTreeMap;

use dkc_base::ordering::Gather;
use rusty_s3::UrlStyle;

use super::access::{Access, Keys};
use super::credential_process;

/// The settings in a form that needs no file or program of this machine. It has secrets, so it is not
/// `Debug`.
pub struct BucketSettings {
    /// The bucket's URL.
    pub url: String,
    /// Whether the keys expire.
    pub is_temporary: bool,
    pub variables: BTreeMap<String, String>,
    /// The text of the file for `AWS_CONFIG_FILE`.
    pub config: String,
    /// The text of the file for `AWS_CA_BUNDLE`.
    pub ca_bundle: Option<String>,
}

impl BucketSettings {
    pub fn of_environment(bucket: &str) -> Result<BucketSettings, String> {
        BucketSettings::of(&Access::of_environment()?, bucket)
    }

    /// Like [`Self::of_environment`], for a node that gets its keys from the metadata service at `role_url`.
    pub fn with_instance_role(bucket: &str, role_url: &str) -> Result<BucketSettings, String> {
        BucketSettings::of(&Access::with_keys(Some(Keys::Instance(role_url.to_owned())))?, bucket)
    }

    pub(super) fn of(access: &Access, bucket: &str) -> Result<BucketSettings, String> {
        let (keys, role_url) = match &access.keys {
            Keys::Fixed(keys) => (Some((keys.clone(), false)), None),
            Keys::Process(command) => (Some(credential_process::fetch_once(command)?), None),
            Keys::Instance(url) => (None, Some(url.clone())),
        };
        let variables = [
            ("AWS_ACCESS_KEY_ID", keys.as_ref().map(|(keys, _)| keys.key().to_owned())),
            ("AWS_SECRET_ACCESS_KEY", keys.as_ref().map(|(keys, _)| keys.secret().to_owned())),
            (super::INSTANCE_ROLE_VARIABLE, role_url),
            ("AWS_REGION", Some(access.region.clone())),
            ("AWS_ENDPOINT_URL_S3", access.endpoint.clone()),
            ("AWS_MAX_ATTEMPTS", Some(access.retry.attempts_max.to_string())),
        ];
        let style = match access.style {
            None => "auto",
            Some(UrlStyle::Path) => "path",
            Some(UrlStyle::VirtualHost) => "virtual",
        };
        let ca_bundle = access.ca_bundle.as_ref().map(|path| match std::fs::read(path) {
            Ok(bytes) => Ok(certificates_in(&dkc_base::saved_text::decode_lossy(&bytes))),
            Err(error) => Err(format!("AWS_CA_BUNDLE or ca_bundle {}: {error}", path.display())),
        });
        Ok(BucketSettings {
            url: access.bucket(bucket)?.base_url().to_string(),
            is_temporary: keys.is_some_and(|(keys, expires)| expires || keys.token().is_some()),
            variables: variables
                .into_iter()
                .filter_map(|(name, value)| Some((name.to_owned(), value?)))
                .gather(),
            config: format!("[default]\ns3 =\n  addressing_style = {style}\n"),
            ca_bundle: ca_bundle.transpose()?,
        })
    }
}

/// The file of a self-signed server may also have its private key, which must stay on this machine.
fn certificates_in(pem: &str) -> String {
    let blocks = pem.split_inclusive("-----END CERTIFICATE-----");
    blocks
        .filter_map(|block| Some(format!("{}\n", &block[block.rfind("-----BEGIN CERTIFICATE-----")?..])))
        .collect()
}
