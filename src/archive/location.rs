//! Where a target or an archive is: a directory, or a prefix in a bucket.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// The location of a [`Target`](super::Target). It never contains credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// A path, or `file://PATH`.
    Directory(PathBuf),
    /// `s3://BUCKET/PREFIX?endpoint=URL&region=REGION`, where all but the bucket is optional.
    S3 {
        /// The bucket.
        bucket: String,
        /// Without a slash at either end.
        prefix: String,
        /// The URL of a store other than Amazon's.
        endpoint: Option<String>,
        /// The bucket's region.
        region: Option<String>,
    },
}

impl Location {
    /// The location of an object or a directory in this one.
    #[must_use]
    pub fn join(&self, name: &str) -> Self {
        let mut joined = self.clone();
        match &mut joined {
            Self::Directory(path) => path.push(name),
            Self::S3 { prefix, .. } => *prefix = format!("{prefix}/{name}").trim_matches('/').to_owned(),
        }
        joined
    }

    fn parse_s3(url: &str) -> Result<Self, String> {
        const NO_CREDENTIALS: &str =
            "credentials do not belong in the URL: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY instead";
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        if url.contains('@') {
            return Err(NO_CREDENTIALS.to_owned());
        }
        let is_plain = |part: &str| {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.=".contains(c);
            part.chars().all(is_allowed) && !matches!(part, "" | "." | "..")
        };
        let prefix = prefix.trim_matches('/');
        if !is_plain(bucket) || !(prefix.is_empty() || prefix.split('/').all(is_plain)) {
            return Err("write it like s3://bucket/prefix, with letters, digits and '-', '_', '.' or '='".to_owned());
        }
        let (mut endpoint, mut region) = (None, None);
        for option in query.split('&').filter(|option| !option.is_empty()) {
            match option.split_once('=') {
                Some(("endpoint", url)) if is_endpoint(url) => endpoint = Some(url.trim_end_matches('/').to_owned()),
                Some(("endpoint", _)) => return Err("write the endpoint like https://s3.example:9000".to_owned()),
                Some(("region", name)) if is_plain(name) => region = Some(name.to_owned()),
                _ => return Err(format!("its only options are endpoint=URL and region=NAME; {NO_CREDENTIALS}")),
            }
        }
        Ok(Self::S3 { bucket: bucket.to_owned(), prefix: prefix.to_owned(), endpoint, region })
    }
}

/// Whether this is the URL of an HTTP server.
pub(super) fn is_endpoint(url: &str) -> bool {
    let is_http = |uri: hyper::Uri| matches!(uri.scheme_str(), Some("http" | "https")) && uri.host().is_some();
    url.parse().is_ok_and(is_http) && !url.contains(['@', '?', '#'])
}

impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once("://") {
            Some((scheme, url)) if scheme.eq_ignore_ascii_case("s3") => Self::parse_s3(url),
            Some(("file", path)) if path.starts_with('/') => Ok(Self::Directory(path.into())),
            None if !text.is_empty() => Ok(Self::Directory(text.into())),
            _ => Err("write a directory, or s3://bucket/prefix?endpoint=https://host".to_owned()),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(f),
            Self::S3 { bucket, prefix, endpoint, region } => {
                write!(f, "s3://{bucket}{}{prefix}", if prefix.is_empty() { "" } else { "/" })?;
                let options = [("endpoint", endpoint), ("region", region)];
                let given = options.into_iter().filter_map(|(name, value)| Some((name, value.as_ref()?)));
                given.zip(['?', '&']).try_for_each(|((name, value), mark)| write!(f, "{mark}{name}={value}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_are_printed_as_they_can_be_parsed() {
        for (text, joined) in [
            ("/mnt/archive", "/mnt/archive/head"),
            ("file:///mnt/archive/", "/mnt/archive/head"),
            ("s3://vault", "s3://vault/head"),
            ("S3://vault/a/b/?region=eu-1", "s3://vault/a/b/head?region=eu-1"),
            ("s3://vault/a?region=x&endpoint=http://h:9000/", "s3://vault/a/head?endpoint=http://h:9000&region=x"),
        ] {
            let location = text.parse::<Location>().unwrap().join("head");
            assert_eq!((location.to_string(), joined.parse()), (joined.to_owned(), Ok(location)));
        }
    }

    #[test]
    fn a_refusal_never_repeats_credentials() {
        for text in [
            "s3://key:secret@vault",
            "s3://key:sec/ret@vault",
            "s3://vault?secret_access_key=secret",
            "s3://vault?endpoint=https://key:secret@host",
            "s3://vault?endpoint=host",
            "s3://vault/../secret",
            "s3://",
            "https://key:secret@host/vault",
            "",
        ] {
            assert!(!text.parse::<Location>().unwrap_err().contains("secret"), "{text}");
        }
    }
}
