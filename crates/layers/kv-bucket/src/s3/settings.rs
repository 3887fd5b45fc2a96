//! The settings of S3, from the environment and from a credentials file.

use std::time::Duration;
use std::{env, fs, io};

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as ConfigKey, Checksum};
use object_store::{ClientConfigKey, RetryConfig};

use super::invalid;

/// Allows credentials from the cloud's metadata or token service.
const ROLE_VARIABLE: &str = "KV_S3_USE_IAM_ROLE";
const FILE_VARIABLE: &str = "AWS_SHARED_CREDENTIALS_FILE";
const CHECKSUM_VARIABLE: &str = "KV_S3_CHECKSUM";
const RETRY_VARIABLE: &str = "KV_S3_RETRY_SECONDS";

/// The time for which a request is repeated after timeouts, throttling and server errors.
pub(super) fn retry_time() -> io::Result<Duration> {
    let seconds = env::var(RETRY_VARIABLE).map_or(Ok(300), |text| text.parse::<u32>());
    let seconds: u32 =
        seconds.map_err(|_| invalid(format!("{RETRY_VARIABLE} must be a whole number")))?;
    Ok(Duration::from_secs(seconds.into()))
}

/// The present content of the credentials file. Keys in the environment take precedence, as in the AWS CLI.
pub(super) fn credentials_file() -> io::Result<Option<String>> {
    let path = env::var_os(FILE_VARIABLE).filter(|_| env::var_os("AWS_ACCESS_KEY_ID").is_none());
    let text = path.map(fs::read_to_string).transpose();
    text.map_err(|error| invalid(format!("{FILE_VARIABLE} cannot be read: {error}")))
}

/// The keys of the profile that `AWS_PROFILE` names.
fn profile(file: &str) -> Vec<(ConfigKey, &str)> {
    let heading: String =
        format!("[{}]", env::var("AWS_PROFILE").unwrap_or_else(|_| "default".into()));
    let lines = file.trim_start_matches('\u{feff}').lines().map(str::trim);
    let section =
        lines.skip_while(|line| *line != heading).skip(1).take_while(|line| !line.starts_with('['));
    let settings = section.filter_map(|line| line.split_once('='));
    let key_of = |name: &str| match name.trim().to_ascii_lowercase().as_str() {
        "aws_access_key_id" => Some(ConfigKey::AccessKeyId),
        "aws_secret_access_key" => Some(ConfigKey::SecretAccessKey),
        "aws_session_token" => Some(ConfigKey::Token),
        _ => None,
    };
    settings.filter_map(|(name, value)| Some((key_of(name)?, value.trim()))).collect()
}

/// The settings in the environment. They are checked here, because the library panics on some invalid ones.
pub(super) fn configuration(credentials: Option<&str>) -> io::Result<AmazonS3Builder> {
    let mut builder: AmazonS3Builder = AmazonS3Builder::from_env();
    for (key, value) in credentials.map(profile).unwrap_or_default() {
        builder = builder.with_config(key, value);
    }
    // Buckets with Object Lock reject uploads without one.
    if !env::var(CHECKSUM_VARIABLE).is_ok_and(|it| it == "false") {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    let value = |key: ConfigKey| builder.get_config_value(&key);
    let has_keys: bool = [ConfigKey::AccessKeyId, ConfigKey::SecretAccessKey]
        .map(value)
        .iter()
        .all(|it| it.as_ref().is_some_and(|key| !key.is_empty()));
    // Without keys, the library would contact the metadata service.
    if !has_keys && !env::var(ROLE_VARIABLE).is_ok_and(|it| it == "true") {
        return Err(invalid(format!(
            "S3 credentials are missing: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or {FILE_VARIABLE}, or \
             {ROLE_VARIABLE}=true to use the IAM role of this machine or pod"
        )));
    }
    // With only one of these, the library would silently take the machine's role instead of the pod's.
    let web_identity = ["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"];
    let [has_token, has_role] = web_identity.map(|name| env::var_os(name).is_some());
    if !has_keys && has_token != has_role {
        return Err(invalid(format!("a web identity needs both {}", web_identity.join(" and "))));
    }
    for key in [
        ConfigKey::AccessKeyId,
        ConfigKey::SecretAccessKey,
        ConfigKey::Token,
        ConfigKey::Region,
        ConfigKey::Endpoint,
        ConfigKey::S3Endpoint,
    ] {
        if value(key).is_some_and(|text| !text.bytes().all(|it| it.is_ascii_graphic())) {
            return Err(invalid(format!(
                "{} contains a space, a line break or a non-ASCII character",
                key.as_ref().to_uppercase()
            )));
        }
    }
    let region: String = value(ConfigKey::Region).unwrap_or_default();
    if !region.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it)) {
        return Err(invalid("AWS_REGION must be a name such as eu-west-1"));
    }
    let endpoint: Option<String> =
        value(ConfigKey::S3Endpoint).or_else(|| value(ConfigKey::Endpoint));
    let is_valid = |url: &String| {
        (url.starts_with("http://") || url.starts_with("https://"))
            && url.chars().all(|it| it.is_ascii_alphanumeric() || ":/._-[]".contains(it))
            && reqwest::Url::parse(url).is_ok()
    };
    if !endpoint.iter().all(is_valid) {
        return Err(invalid(
            "AWS_ENDPOINT_URL must be a URL without credentials, such as https://s3.example.com:9000",
        ));
    }
    let is_plain: bool = endpoint.is_some_and(|url| url.starts_with("http://"));
    // `Bucket::request` has the timeouts and retries, because the library does not repeat an upload that stalls.
    let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
    // A machine without root certificates can still use plain HTTP.
    let no_roots = ConfigKey::Client(ClientConfigKey::NoSystemCertificates);
    Ok(builder
        .with_allow_http(is_plain)
        .with_config(no_roots, (is_plain && has_keys).to_string())
        .with_config(ConfigKey::Client(ClientConfigKey::Timeout), "1day")
        .with_retry(retry))
}
