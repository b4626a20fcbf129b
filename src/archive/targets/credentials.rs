//! Finds the credentials, the region and the endpoint of an object store where the tools of AWS look for them.
//!
//! object_store handles web identities, containers and instances. It does not read the files in `~/.aws`.

use std::collections::BTreeMap;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

use crate::archive::location::is_endpoint;
use crate::util::text_file;

/// The variables that object_store understands, if they are set.
const VARIABLES: [&str; 15] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_DEFAULT_REGION",
    "AWS_REGION",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_ROLE_ARN",
    "AWS_ROLE_SESSION_NAME",
    "AWS_ENDPOINT_URL_STS",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    TOKEN_FILE,
    "AWS_SERVER_SIDE_ENCRYPTION",
    "AWS_SSE_KMS_KEY_ID",
    "AWS_CHECKSUM_ALGORITHM",
];

const TOKEN_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";

const SET_KEYS: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";

type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Combines the options of a location, the environment and the files of a profile, in this order of precedence.
pub(super) fn configure(
    endpoint: Option<&str>,
    region: Option<&str>,
    environment: Environment<'_>,
) -> Result<AmazonS3Builder, String> {
    let variable = |name: &str| environment(name).map(|value| value.trim().to_owned()).filter(|it| !it.is_empty());
    let mut builder = AmazonS3Builder::new();
    for name in VARIABLES {
        if let Some((key, value)) = name.to_ascii_lowercase().parse().ok().zip(variable(name)) {
            builder = builder.with_config(key, value);
        }
    }
    let found = section(&variable("AWS_PROFILE").unwrap_or("default".to_owned()), &variable);
    let (has_profile, mut profile) = (found.is_some(), found.unwrap_or_default());
    let sources = [
        Key::AccessKeyId,
        Key::WebIdentityTokenFile,
        Key::ContainerCredentialsRelativeUri,
        Key::ContainerCredentialsFullUri,
    ];
    let has_credentials = |builder: &AmazonS3Builder| sources.iter().any(|key| builder.get_config_value(key).is_some());
    check_variables(&variable)?;
    if !has_credentials(&builder) {
        check_profile(&profile, &variable)?;
        for key in [Key::AccessKeyId, Key::SecretAccessKey, Key::Token] {
            if let Some(value) = profile.remove(key.as_ref()) {
                builder = builder.with_config(key, value);
            }
        }
    }
    let [has_id, has_secret] =
        [Key::AccessKeyId, Key::SecretAccessKey].map(|key| builder.get_config_value(&key).is_some());
    if has_id != has_secret {
        let missing = if has_id { "AWS_SECRET_ACCESS_KEY" } else { "AWS_ACCESS_KEY_ID" };
        return Err(format!(
            "the credentials are incomplete: {missing} is missing from the environment or the profile"
        ));
    }
    if let Some(name) = variable("AWS_PROFILE").filter(|_| !has_credentials(&builder) && !has_profile) {
        return Err(format!("AWS_PROFILE is {name:?}, but the files in ~/.aws have no such profile"));
    }
    let region = region.map(str::to_owned).or(builder.get_config_value(&Key::Region)).or(profile.remove("region"));
    let endpoint = (endpoint.map(str::to_owned).or_else(|| variable("AWS_ENDPOINT_URL_S3")))
        .or_else(|| variable("AWS_ENDPOINT_URL"));
    let services = profile.get("services").and_then(|name| section(&format!("services {name}"), &variable));
    if endpoint.is_none() && services.is_some_and(|services| services.contains_key("s3")) {
        return Err("the profile's `services` section is not supported: add ?endpoint=URL to the location".to_owned());
    }
    let endpoint = endpoint.or(profile.remove("endpoint_url"));
    if endpoint.as_ref().is_some_and(|url| !is_endpoint(url)) {
        return Err("write the endpoint in AWS_ENDPOINT_URL or the profile like https://s3.example:9000".to_owned());
    }
    // object_store panics if it cannot put a value into a header.
    let in_headers = [Key::AccessKeyId, Key::Token].map(|key| builder.get_config_value(&key));
    if in_headers.iter().chain([&region]).flatten().any(|value| !value.bytes().all(|byte| byte.is_ascii_graphic())) {
        return Err("the access key ID, the session token or the region has a space or a special character".to_owned());
    }
    if !has_credentials(&builder) {
        check_instance(endpoint.as_deref(), &variable)?;
    }
    let builder = region.into_iter().fold(builder, AmazonS3Builder::with_region);
    // The host is signed in lowercase, and must be sent as it is signed.
    let with_lowercase_host = |url: String| {
        let (origin, path) = url.split_at(url.match_indices('/').nth(2).map_or(url.len(), |(at, _)| at));
        origin.to_ascii_lowercase() + path
    };
    Ok(endpoint.into_iter().map(with_lowercase_host).fold(builder, AmazonS3Builder::with_endpoint))
}

/// Refuses a source of credentials that is only partly set. object_store would skip it, and use another identity.
fn check_variables(variable: Environment<'_>) -> Result<(), String> {
    let is_set = |name: &str| variable(name).is_some();
    // In the order of precedence, each with the other variable that it needs.
    let sources = [
        ("AWS_ACCESS_KEY_ID", None),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", Some("AWS_ROLE_ARN")),
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", None),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", Some(TOKEN_FILE)),
    ];
    match sources.into_iter().find(|(source, _)| is_set(source)) {
        Some((_, Some(TOKEN_FILE))) if !is_set(TOKEN_FILE) && is_set("AWS_CONTAINER_AUTHORIZATION_TOKEN") => {
            Err(format!(
                "AWS_CONTAINER_AUTHORIZATION_TOKEN is not supported: put the token into a file, and name that in {TOKEN_FILE}"
            ))
        }
        Some((source, Some(needed))) if !is_set(needed) => Err(format!("{source} is set, so {needed} must be set too")),
        _ => Ok(()),
    }
}

/// Refuses a profile from which the tools of AWS would get another identity than that of its keys.
fn check_profile(profile: &BTreeMap<String, String>, variable: Environment<'_>) -> Result<(), String> {
    if variable("AWS_PROFILE").is_none() && variable("AWS_DEFAULT_PROFILE").is_some_and(|name| name != "default") {
        return Err("AWS_DEFAULT_PROFILE is not supported: set AWS_PROFILE".to_owned());
    }
    let unsupported: &[&str] = if profile.contains_key("aws_access_key_id") {
        &["role_arn"]
    } else {
        &["role_arn", "web_identity_token_file", "credential_process", "sso_session", "sso_start_url", "login_session"]
    };
    match unsupported.iter().find(|key| profile.contains_key(**key)) {
        Some(key) => Err(format!("the profile's `{key}` is not supported: {SET_KEYS}")),
        None => Ok(()),
    }
}

/// Checks that the role of an EC2 instance can be meant, when no other credentials were found.
fn check_instance(endpoint: Option<&str>, variable: Environment<'_>) -> Result<(), String> {
    if let Some(path) = variable("AWS_SHARED_CREDENTIALS_FILE")
        && let Err(error) = std::fs::read(&path)
    {
        return Err(format!("AWS_SHARED_CREDENTIALS_FILE is {path:?}, which cannot be read: {error}"));
    }
    if variable("AWS_ROLE_ARN").is_some() {
        return Err("AWS_ROLE_ARN is set, so AWS_WEB_IDENTITY_TOKEN_FILE must be set too".to_owned());
    }
    if variable("AWS_EC2_METADATA_SERVICE_ENDPOINT").is_some() {
        return Err(format!("AWS_EC2_METADATA_SERVICE_ENDPOINT is not supported: unset it, or {SET_KEYS}"));
    }

    // The credentials of an instance are only good for Amazon's own stores.
    let is_amazon =
        |uri: hyper::Uri| uri.host().is_some_and(|it| it.trim_end_matches(".cn").ends_with(".amazonaws.com"));
    let is_disabled = variable("AWS_EC2_METADATA_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true"));
    if is_disabled || endpoint.is_some_and(|url| !url.parse().is_ok_and(is_amazon)) {
        return Err(format!("there are no credentials: {SET_KEYS}, or put them in ~/.aws/credentials"));
    }
    Ok(())
}

/// The values of a profile or another section in `~/.aws/config` and `~/.aws/credentials`. `None` if no readable file
/// has it.
fn section(wanted: &str, variable: Environment<'_>) -> Option<BTreeMap<String, String>> {
    let (mut values, mut is_found) = (BTreeMap::new(), false);
    for (name, file) in [("AWS_CONFIG_FILE", "config"), ("AWS_SHARED_CREDENTIALS_FILE", "credentials")] {
        let path = variable(name).or_else(|| Some(format!("{}/.aws/{file}", variable("HOME")?)));
        let bytes = path.and_then(|path| std::fs::read(path).ok()).unwrap_or_default();
        let mut is_wanted = false;
        for line in text_file::decode(&bytes).unwrap_or_default().lines() {
            if let Some((section, _)) = line.trim().strip_prefix('[').and_then(|rest| rest.split_once(']')) {
                is_wanted = section.trim().trim_start_matches("profile ").trim() == wanted;
                is_found |= is_wanted;
            } else if let Some((key, value)) = line.split_once('=').filter(|_| is_wanted) {
                values.insert(key.trim().to_ascii_lowercase(), value.trim().to_owned());
            }
        }
    }
    is_found.then_some(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: (&str, &str) = ("AWS_SECRET_ACCESS_KEY", "s");

    fn configured(endpoint: Option<&str>, variables: &[(&str, &str)]) -> Result<[String; 4], String> {
        let variables: BTreeMap<_, _> = variables.iter().copied().collect();
        let builder = configure(endpoint, None, &|name| variables.get(name).map(|value| (*value).to_owned()))?;
        let keys = [Key::AccessKeyId, Key::Token, Key::Region, Key::Endpoint];
        Ok(keys.map(|key| builder.get_config_value(&key).unwrap_or_default()))
    }

    #[test]
    fn the_environment_comes_before_the_profile_and_their_keys_are_not_mixed() {
        let home = tempfile::tempdir().unwrap();
        let aws = home.path().join(".aws");
        std::fs::create_dir(&aws).unwrap();
        let credentials = "\u{feff}[default]\r\naws_access_key_id=A\r\naws_secret_access_key=a\r\n# aws_session_token = X\r\n\
                           [ops]\r\naws_access_key_id = B\r\naws_secret_access_key = b\r\naws_session_token = T==\r\n";
        std::fs::write(aws.join("credentials"), credentials).unwrap();
        std::fs::write(aws.join("config"), "[profile ops]\nregion = eu-1\nendpoint_url = https://p\n").unwrap();
        let (home, ops) = (("HOME", home.path().to_str().unwrap()), ("AWS_PROFILE", "ops"));
        assert_eq!(configured(None, &[home]).unwrap(), ["A", "", "", ""]);
        assert_eq!(configured(None, &[home, ops]).unwrap(), ["B", "T==", "eu-1", "https://p"]);
        let variables = [home, ops, ("AWS_ACCESS_KEY_ID", "C\n"), SECRET, ("AWS_REGION", "us-2")];
        assert_eq!(configured(Some("http://E/P"), &variables).unwrap(), ["C", "", "us-2", "http://e/P"]);
    }

    #[test]
    fn the_metadata_of_an_instance_is_not_asked_for_other_stores() {
        assert!(configured(Some("http://e"), &[]).unwrap_err().contains("no credentials"));
        assert!(configured(None, &[("AWS_EC2_METADATA_DISABLED", "True")]).unwrap_err().contains("no credentials"));
        assert!(configured(None, &[("AWS_ACCESS_KEY_ID", "a\nb"), SECRET]).unwrap_err().contains("special character"));
    }

    #[test]
    fn what_is_missing_is_named() {
        let error = |variable| configured(Some("http://e"), &[variable]).unwrap_err();
        assert!(error(("AWS_ACCESS_KEY_ID", "a")).contains("AWS_SECRET_ACCESS_KEY is missing"));
        assert!(error(SECRET).contains("AWS_ACCESS_KEY_ID is missing"));
        assert!(error(("AWS_PROFILE", "ops")).contains("no such profile"));
    }

    #[test]
    fn variables_that_would_select_another_identity_are_refused() {
        let uri = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://127.0.0.1/credentials");
        let web = ("AWS_WEB_IDENTITY_TOKEN_FILE", "token");
        let role = ("AWS_ROLE_ARN", "role");
        for variables in [
            &[uri][..],
            &[("AWS_CONTAINER_AUTHORIZATION_TOKEN", "hunter2"), uri],
            &[web],
            &[web, uri, (TOKEN_FILE, "token")],
            &[role],
            &[("AWS_DEFAULT_PROFILE", "ops")],
            &[("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://127.0.0.1")],
            &[("AWS_SHARED_CREDENTIALS_FILE", "no-such-file")],
        ] {
            let error = configured(None, variables).unwrap_err();
            assert!(error.starts_with(variables[0].0) && !error.contains("hunter2"), "{error}");
            configured(None, &[variables, &[("AWS_ACCESS_KEY_ID", "a"), SECRET]].concat()).unwrap();
        }
        configured(None, &[web, role]).unwrap();
        configured(None, &[uri, (TOKEN_FILE, "token")]).unwrap();
        assert!(configured(Some("https://s3.amazonaws.com.example"), &[]).unwrap_err().contains("no credentials"));
    }

    #[test]
    fn a_profile_that_would_select_another_identity_or_store_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let with_profile = |endpoint, lines: &str| {
            std::fs::write(file.path(), format!("[default]\n{lines}")).unwrap();
            configured(endpoint, &[("AWS_CONFIG_FILE", file.path().to_str().unwrap())])
        };
        for key in ["role_arn", "credential_process", "sso_session"] {
            assert!(with_profile(None, &format!("{key} = x")).unwrap_err().contains(key));
        }

        let services = "aws_access_key_id = A\naws_secret_access_key = a\nservices = own\n\
                        [services own]\ns3 =\n  endpoint_url = http://e\n";
        assert!(with_profile(None, services).unwrap_err().contains("`services`"));
        with_profile(Some("http://e"), services).unwrap();
        with_profile(None, &services.replace("s3 =", "sqs =")).unwrap();
    }

    #[test]
    fn object_store_knows_all_variables() {
        for name in VARIABLES {
            assert!(name.to_ascii_lowercase().parse::<Key>().is_ok(), "{name}");
        }
    }
}
