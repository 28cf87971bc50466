//! Tests the resolution of AWS settings. No test here makes a request.

use std::io;

use rusty_s3::Credentials;

use super::access::{Access, Keys};

const CREDENTIALS: &str = "# keys\n[default]\naws_access_key_id = one\naws_secret_access_key=first\n\n[team]\n\
                           aws_access_key_id = two\naws_secret_access_key = second\naws_session_token = t\n";

type Variables<'a> = &'a [(&'a str, &'a str)];

fn access(config: &str, set: Variables<'_>) -> Result<Access, String> {
    let variable = |name: &str| {
        let found = set.iter().chain(&[("HOME", "/home/me")]).find(|(set, _)| *set == name);
        found.map(|(_, value)| (*value).to_owned())
    };
    Access::load_from(&variable, &|path| match path {
        "/home/me/.aws/credentials" => Ok(Some(CREDENTIALS.into())),
        "/home/me/.aws/config" => Ok(Some(config.into())),
        "/home/me/other" => Ok(Some("[default]\nendpoint_url = http://other".into())),
        "/closed" => Err(io::ErrorKind::PermissionDenied.into()),
        _ => Ok(None),
    })
}

fn url(config: &str, set: Variables<'_>) -> String {
    let bucket = access(config, set).and_then(|access| access.bucket("backups"));
    bucket.map_or_else(|error| error, |bucket| bucket.base_url().to_string())
}

#[test]
fn credentials_come_from_the_same_sources_as_in_the_aws_tools() {
    let key = ("AWS_ACCESS_KEY_ID", "k");
    let config = "[default]\ncredential_process = unused\n\
                  [profile plain]\naws_access_key_id = three\naws_secret_access_key = third\n\
                  [profile tool]\ncredential_process = get 'a # b'\naws_access_key_id = x\n\
                  aws_secret_access_key = y\n[profile sso]\nsso_session = work\n[profile bare]";
    let access_with = |set: Variables<'_>| access(config, set).and_then(|access| access.keys.current());
    let of_profile = |name: &str| access_with(&[("AWS_PROFILE", name)]);
    assert_eq!(access_with(&[key, ("AWS_SECRET_ACCESS_KEY", "s")]), Ok(Credentials::new("k", "s")));
    assert_eq!(access_with(&[]), Ok(Credentials::new("one", "first")));
    assert_eq!(of_profile("team"), Ok(Credentials::new_with_token("two", "second", "t")));
    assert_eq!(access_with(&[("AWS_DEFAULT_PROFILE", "plain")]), Ok(Credentials::new("three", "third")));
    let tool = access(config, &[("AWS_PROFILE", "tool")]).unwrap().keys;
    assert!(matches!(tool, Keys::Process(command) if command == "get 'a # b'"));
    assert!(access_with(&[key]).unwrap_err().contains("AWS_SECRET_ACCESS_KEY is not"));
    assert!(of_profile("none").unwrap_err().contains("profile none is not in"));
    assert!(of_profile("bare").unwrap_err().contains("profile bare has no keys"));
    assert!(of_profile("sso").unwrap_err().contains("uses sso_session, which dkc does not support"));
    assert!(access_with(&[("HOME", "/empty")]).is_err());
    for name in ["AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE"] {
        let error =
            access_with(&[("AWS_PROFILE", "none"), (name, "aws_secret_access_key = S3CRET")]).unwrap_err();
        assert!(error.contains(name) && !error.contains("S3CRET"), "{error}");
    }
    let unused = [("AWS_PROFILE", "none"), ("AWS_SHARED_CREDENTIALS_FILE", "/closed")];
    assert!(access_with(&[key, ("AWS_SECRET_ACCESS_KEY", "s"), unused[0], unused[1]]).is_ok());
}

#[test]
fn the_most_specific_endpoint_wins() {
    let global = "[default]\nendpoint_url = http://global\n";
    let group = format!("{global}s3 =\n  endpoint_url = http://group\n");
    let services = format!(
        "{group}services = own\n[services own]\nsts =\n  endpoint_url = http://sts\ns3 =\n  endpoint_url = http://own"
    );
    let variable = ("AWS_ENDPOINT_URL", "http://h:9");
    assert_eq!(url("", &[]), "https://backups.s3.us-east-1.amazonaws.com/");
    assert_eq!(url(global, &[]), "http://global/backups/");
    assert_eq!(url(&group, &[]), "http://group/backups/");
    assert_eq!(url(&services, &[]), "http://own/backups/");
    assert_eq!(url(&services, &[variable]), "http://h:9/backups/");
    assert_eq!(url(&services, &[variable, ("AWS_ENDPOINT_URL_S3", "http://s3")]), "http://s3/backups/");
    assert_eq!(url(global, &[("AWS_CONFIG_FILE", "~/other")]), "http://other/backups/");
    let ignored = url(global, &[("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "True")]);
    assert_eq!(ignored, url("", &[]));
    assert_eq!(url(global, &[("AWS_PROFILE", "team")]), url("", &[]), "profiles do not inherit");
    let mistitled = url("[team]\nregion = eu-x", &[("AWS_PROFILE", "team")]);
    assert_eq!(mistitled, url("", &[]), "the AWS tools ignore this section too");
}

#[test]
fn a_config_file_is_read_as_people_save_it() {
    let config = "\u{feff}; remark\r\n[ profile  \"team\" ] # ours\r\n  Region: eu-x # near\r\n  s3 =\r\n\
                  \t\t\taddressing_style=virtual\r\n\r\n  ca_bundle = ~/ca#1.pem\r\n  max_attempts = 3\r\n\
                  endpoint_url = https://s3.example:9000";
    let config = &dkc_base::saved_text::decode_lossy(config.as_bytes());
    let team = ("AWS_PROFILE", "team");
    let values = |access: Access| (access.region, access.ca_bundle.unwrap(), access.retry.attempts_max);
    assert_eq!(url(config, &[team]), "https://backups.s3.example:9000/");
    assert_eq!(values(access(config, &[team]).unwrap()), ("eu-x".into(), "/home/me/ca#1.pem".into(), 3));
    let set = [team, ("AWS_REGION", "eu-y"), ("AWS_CA_BUNDLE", "/ca"), ("AWS_MAX_ATTEMPTS", "7")];
    assert_eq!(values(access(config, &set).unwrap()), ("eu-y".into(), "/ca".into(), 7));
    assert_eq!(url(config, &[team, ("AWS_ENDPOINT_URL", "http://[::1]:9")]), "http://[::1]:9/backups/");
    let china = "[profile default]\nregion = cn-north-1\ns3 =\n addressing_style = path";
    assert_eq!(url(china, &[]), "https://s3.cn-north-1.amazonaws.com.cn/backups/");
}

#[test]
fn a_faulty_configuration_is_refused_and_never_falls_back_to_amazon() {
    let team: Variables<'_> = &[("AWS_PROFILE", "team")];
    for (config, set, cause) in [
        ("endpoint_url = http://h", &[][..], "/home/me/.aws/config, line 1"),
        ("[default\nendpoint_url = http://h", &[], "line 1"),
        ("[default]\n\nendpoint_url http://h:9", &[], "line 3"),
        ("[team]\nendpoint_url = http://h", team, "rename it to [profile team]"),
        ("[default]\nservices = own", &[], "needs [services own]"),
        ("[default]\nendpoint_url = minio:9000", &[], "not a URL such as"),
        ("[default]\nregion = \"eu-west-1\"", &[], "is not an AWS region"),
        ("[default]\ns3 =\n addressing_style = dns", &[], "use path, virtual or auto"),
        ("[default]\nmax_attempts = 0", &[], "use 1 to 100"),
        ("", &[("AWS_CONFIG_FILE", "/closed")], "cannot read the file that AWS_CONFIG_FILE names"),
    ] {
        let error = url(config, set);
        assert!(error.contains(cause), "{config}: {error}");
    }
}

#[test]
fn copied_settings_lead_to_the_same_bucket_and_reveal_temporary_keys() {
    let copy = |config: &str, set: Variables<'_>| {
        super::BucketSettings::of(&access(config, set).unwrap(), "backups").unwrap()
    };
    let certificate = "-----BEGIN CERTIFICATE-----\nAA\n-----END CERTIFICATE-----\n";
    let bundle = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(bundle.path(), format!("a key\n{certificate}another key\n")).unwrap();
    let config =
        "[default]\nregion = eu-x\nendpoint_url = https://store\ns3 =\n  addressing_style = virtual\n";
    let copied = copy(config, &[("AWS_CA_BUNDLE", bundle.path().to_str().unwrap())]);
    assert_eq!((copied.is_temporary, copied.ca_bundle.as_deref()), (false, Some(certificate)));
    let mut set =
        Vec::from_iter(copied.variables.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    set.push(("AWS_SHARED_CREDENTIALS_FILE", "/missing"));
    assert_eq!(url(&copied.config, &set), "https://backups.store/");
    let node = access(&copied.config, &set).unwrap();
    assert_eq!((node.keys.current(), node.region.as_str()), (Ok(Credentials::new("one", "first")), "eu-x"));

    assert!(copy("", &[("AWS_PROFILE", "team")]).is_temporary);
    for (more, expires) in [("", false), (r#","Expiration":"2999-01-31T12:00:00Z""#, true)] {
        let keys = format!(r#"{{"Version":1,"AccessKeyId":"k","SecretAccessKey":"s"{more}}}"#);
        let config = format!("[profile tool]\ncredential_process = echo '{keys}'\n");
        assert_eq!(copy(&config, &[("AWS_PROFILE", "tool")]).is_temporary, expires);
    }
}

#[test]
fn an_instance_role_is_used_only_if_it_is_chosen_and_there_are_no_other_keys() {
    let role = |config: &str, set: Variables<'_>| match access(config, set).map(|access| access.keys) {
        Ok(Keys::Instance(url)) => Some(url),
        _ => None,
    };
    let (profile, endpoint) =
        (("AWS_PROFILE", "role"), (super::INSTANCE_ROLE_VARIABLE, "http://127.0.0.1:1"));
    assert_eq!((role("", &[profile]), role("", &[endpoint])), (None, None));
    assert_eq!(role("", &[profile, endpoint]).as_deref(), Some(endpoint.1));
    let source = "[profile role]\ncredential_source = Ec2InstanceMetadata\n";
    assert_eq!(role(source, &[profile]).as_deref(), Some(super::INSTANCE_ROLE_URL));
    assert_eq!(role(&format!("{source}role_arn = other"), &[profile]), None);
}
