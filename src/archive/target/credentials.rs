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
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_SERVER_SIDE_ENCRYPTION",
    "AWS_SSE_KMS_KEY_ID",
    "AWS_CHECKSUM_ALGORITHM",
];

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
    let found = profile(&variable);
    let (has_profile, mut profile) = (found.is_some(), found.unwrap_or_default());
    let sources = [
        Key::AccessKeyId,
        Key::WebIdentityTokenFile,
        Key::ContainerCredentialsRelativeUri,
        Key::ContainerCredentialsFullUri,
    ];
    let has_credentials = |builder: &AmazonS3Builder| sources.iter().any(|key| builder.get_config_value(key).is_some());
    if !has_credentials(&builder) {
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
        .or_else(|| variable("AWS_ENDPOINT_URL"))
        .or(profile.remove("endpoint_url"));
    if endpoint.as_ref().is_some_and(|url| !is_endpoint(url)) {
        return Err("write the endpoint in AWS_ENDPOINT_URL or the profile like https://s3.example:9000".to_owned());
    }
    // object_store panics if it cannot put a value into a header.
    let in_headers = [Key::AccessKeyId, Key::Token].map(|key| builder.get_config_value(&key));
    if in_headers.iter().chain([&region]).flatten().any(|value| !value.bytes().all(|byte| byte.is_ascii_graphic())) {
        return Err("the access key ID, the session token or the region has a space or a special character".to_owned());
    }
    // The credentials of an instance are only good for Amazon's own stores.
    let has_instance = endpoint.as_ref().is_none_or(|url| url.contains(".amazonaws.com"))
        && variable("AWS_EC2_METADATA_DISABLED").is_none_or(|value| !value.eq_ignore_ascii_case("true"));
    if !has_credentials(&builder) && !has_instance {
        return Err(
            "there are no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or put them in ~/.aws/credentials"
                .to_owned(),
        );
    }
    let builder = region.into_iter().fold(builder, AmazonS3Builder::with_region);
    // The host is signed in lowercase, and must be sent as it is signed.
    let with_lowercase_host = |url: String| {
        let (origin, path) = url.split_at(url.match_indices('/').nth(2).map_or(url.len(), |(at, _)| at));
        origin.to_ascii_lowercase() + path
    };
    Ok(endpoint.into_iter().map(with_lowercase_host).fold(builder, AmazonS3Builder::with_endpoint))
}

/// The values of the selected profile in `~/.aws/config` and `~/.aws/credentials`. `None` if no readable file has it.
fn profile(variable: Environment<'_>) -> Option<BTreeMap<String, String>> {
    let wanted = variable("AWS_PROFILE").unwrap_or("default".to_owned());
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
    fn object_store_knows_all_variables() {
        for name in VARIABLES {
            assert!(name.to_ascii_lowercase().parse::<Key>().is_ok(), "{name}");
        }
    }
}
