//! Bearer tokens, for HTTP clients without a certificate.
//!
//! A token is a JWT (RFC 7519). Its issuer and subject form the client's name in access lists. A token never grants the
//! role of an administrator or a node. Nodes hold the public keys ([`TokenKeys`]) of the signers, which are identity
//! providers or the owner of a [`SigningKey`].
//!
//! `issuer` holds the rules for one issuer's tokens, `keys` parses its keys, and `fetch` downloads them.

mod claims;
mod fetch;
mod issuer;
mod keys;
mod ring_provider;
mod signing;

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Header, TokenData};
use serde_json::Value;

use crate::access::MAX_SUBJECT_BYTES;
use crate::types::Digest;
use crate::util::permission;
use crate::util::text::shorten;
pub(crate) use fetch::{KeyUrl, RemoteKeys};
pub(crate) use issuer::{DEFAULT_CLIENT_CLAIM, DEFAULT_ISSUER, Issuer, KeySource};
pub(crate) use keys::KeySet;
pub use signing::{SigningKey, TokenClaims};

/// Maximum size of a token, in bytes. This leaves 1 KiB for a request's other headers.
pub const MAX_TOKEN_BYTES: usize = 15 << 10;

/// Allowed clock skew between a node and a token's signer, in seconds.
pub(crate) const LEEWAY_S: u64 = 30;

/// The rules for which tokens a node accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TokenRules {
    /// A file with public keys: a JSON Web Key Set, or PEM.
    pub keys: PathBuf,
    /// The required issuer, if any.
    pub issuer: Option<String>,
    /// The required audience. If `None`, tokens that name an audience are refused.
    pub audience: Option<String>,
}

/// The issuers whose tokens a node accepts, with their keys.
#[derive(Clone, Debug)]
pub struct TokenKeys {
    rules: TokenRules,
    issuers: Vec<(Arc<Issuer>, Arc<KeySet>)>,
}

/// The client that a token authenticates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenOwner {
    /// The client's name in access lists.
    pub client: String,
    /// When the token expires, in seconds since the Unix epoch.
    pub expires_s: u64,
}

/// A valid token.
#[derive(Debug)]
pub(crate) struct Verified {
    pub(crate) owner: TokenOwner,
    pub(crate) key: KeyRef,
    /// All its claims.
    pub(crate) payload: Value,
}

/// Identifies the key that signed a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyRef {
    /// The position in [`TokenKeys::issuers`].
    issuer: usize,
    fingerprint: Digest,
}

/// The file with the keys cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the token keys in {path} cannot be used: {reason}")]
pub struct TokenKeysError {
    /// The file.
    pub path: PathBuf,
    /// What is wrong with it.
    pub reason: String,
}

/// Why a token is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The string is not a JWT.
    #[error("this is not a token: expected a signed JWT")]
    Malformed,
    /// None of the node's keys uses the token's signature algorithm.
    #[error("the token is signed by an algorithm that none of this node's keys has; they have {0}")]
    Algorithm(String),
    /// The signature does not match any of the node's keys.
    #[error("none of this node's keys has signed the token")]
    Signature,
    /// It has expired.
    #[error("the token has expired: get a new one")]
    Expired,
    /// It is not valid yet.
    #[error("the token is not valid yet; is a clock wrong?")]
    Early,
    /// The node does not accept the token's issuer.
    #[error("the token has another issuer than this node accepts (settings `http_token_issuer` and `http_issuers`)")]
    Issuer,
    /// The token is for another audience.
    #[error(
        "the token is for another audience than this node's (setting `http_token_audience`, or `audiences` in \
         `http_issuers`)"
    )]
    Audience,
    /// It lacks a claim, or has one that cannot be read.
    #[error("the token's claim '{0}' is missing or has the wrong form")]
    Claim(String),
    /// Its subject cannot name a client.
    #[error("the token's subject '{subject}' cannot name a client: that takes 1 to {MAX_SUBJECT_BYTES} bytes of printable text",
        subject = .0.escape_debug())]
    Subject(String),
    /// The token is longer than [`MAX_TOKEN_BYTES`]. Holds its size in bytes.
    #[error(
        "the token is too long: it has {0} bytes, and at most {MAX_TOKEN_BYTES} are allowed; leave out claims such as groups"
    )]
    TooLong(usize),
    /// The claim with this name has none of the values that the node requires.
    #[error(
        "the token's claim '{0}' is missing or has no value that this node accepts (`required_claims` in `http_issuers`)"
    )]
    RequiredClaim(String),
    /// The node has no keys for the issuer with this name.
    #[error(
        "this node has no keys for tokens of the issuer '{0}': its key set is empty or unusable; see the node's log"
    )]
    NoKeys(String),
}

impl TokenError {
    fn subject(subject: &str) -> Self {
        Self::Subject(shorten(subject, MAX_SUBJECT_BYTES).to_owned())
    }
}

impl TokenKeys {
    /// Reads the keys. Blocks on the file system.
    ///
    /// # Errors
    /// [`TokenKeysError`]
    pub fn load(rules: TokenRules) -> Result<Self, TokenKeysError> {
        let keys = read_keys(&rules.keys)?;
        Ok(Self { issuers: vec![(Arc::new(Issuer::of_rules(&rules)), Arc::new(keys))], rules })
    }

    /// Accepts tokens that match `rules` or come from the `named` issuers. Returns `None` if there are neither. An
    /// issuer starts without keys if they must be fetched or if its key file is unusable. Blocks on the file system.
    pub(crate) fn of_issuers(rules: Option<TokenRules>, named: Vec<Issuer>) -> Option<Self> {
        let with_keys = |issuer: Issuer| {
            let keys = issuer.key_file().and_then(|path| read_keys(path).ok()).unwrap_or_default();
            (Arc::new(issuer), Arc::new(keys))
        };
        let issuers: Vec<_> = rules.iter().map(Issuer::of_rules).chain(named).map(with_keys).collect();
        (!issuers.is_empty()).then(|| Self { rules: rules.unwrap_or_default(), issuers })
    }

    /// Reads the key files again. `None` if no key has changed. Blocks on the file system.
    ///
    /// # Errors
    /// [`TokenKeysError`]. This can also happen while a file is being written.
    pub fn reload(&self) -> Result<Option<Self>, TokenKeysError> {
        let (mut reloaded, mut has_changed) = (self.clone(), false);
        for (at, issuer) in self.issuers().enumerate() {
            if let Some(path) = issuer.key_file() {
                has_changed |= reloaded.replace_keys(at, read_keys(path)?);
            }
        }
        Ok(has_changed.then_some(reloaded))
    }

    /// Checks the files that the issuers need: their keys, or the CAs of their URLs. Blocks on the file system.
    pub(crate) fn check_files(&self) -> Result<(), String> {
        self.issuers().try_for_each(|issuer| match &issuer.source {
            KeySource::File(path) => read_keys(path).map(drop).map_err(|error| error.to_string()),
            KeySource::Remote(remote) => remote.check_roots(),
        })
    }

    /// The rules that these keys were loaded with. They are empty if all issuers come from the `http_issuers` setting.
    #[must_use]
    pub fn rules(&self) -> &TokenRules {
        &self.rules
    }

    /// Says where these issuers admit more than an operator might expect.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        // Keys in a file are usually the operator's own.
        for issuer in self.issuers().filter(|it| it.key_file().is_none() && it.required_claims.is_empty()) {
            warnings.push(format!(
                "everyone who can sign up at the issuer '{}' may write to clusters with the default access list: set its \
                 `required_claims`, or run `zraft access PEER --default none`",
                issuer.name
            ));
        }
        if self.issuers().count() > 1 {
            warnings.push(
                "each issuer of tokens can grant any role, since rules do not ask who made a claim: keep the users of a \
                 less trusted issuer off the access lists"
                    .to_owned(),
            );
        }
        warnings
    }

    pub(crate) fn issuers(&self) -> impl Iterator<Item = &Arc<Issuer>> {
        self.issuers.iter().map(|(issuer, _)| issuer)
    }

    /// Replaces the keys of the issuer at this position. Returns whether they have changed.
    pub(crate) fn replace_keys(&mut self, issuer: usize, keys: KeySet) -> bool {
        let present = &mut self.issuers[issuer].1;
        let has_changed = **present != keys;
        *present = Arc::new(keys);
        has_changed
    }

    /// Whether this key is still trusted.
    pub(crate) fn has(&self, key: KeyRef) -> bool {
        self.issuers[key.issuer].1.usable.iter().any(|known| known.fingerprint == key.fingerprint)
    }

    /// Verifies a token. This takes on the order of 100 µs, so cache the result.
    ///
    /// # Errors
    /// [`TokenError`]
    pub fn check(&self, token: &str) -> Result<TokenOwner, TokenError> {
        self.verify(token).map(|verified| verified.owner)
    }

    /// Like [`check`](Self::check), but also returns the key that signed the token.
    pub(crate) fn verify(&self, token: &str) -> Result<Verified, TokenError> {
        ring_provider::install();
        let (at, Header { alg, kid, .. }) = self.find_issuer(token)?;
        let (issuer, set) = &self.issuers[at];
        if set.usable.is_empty() {
            return Err(TokenError::NoKeys(issuer.name.clone()));
        }
        let mut keys = set.usable.iter().filter(|key| key.algorithm == alg).peekable();
        if keys.peek().is_none() {
            return Err(TokenError::Algorithm(set.algorithms()));
        }
        let validation = issuer.validation(alg);
        // A key without an ID may have signed any token.
        for key in keys.filter(|key| kid.is_none() || key.id.is_none() || key.id == kid) {
            match jsonwebtoken::decode::<Value>(token, &key.key, &validation) {
                Ok(TokenData { claims, .. }) => {
                    let key = KeyRef { issuer: at, fingerprint: key.fingerprint };
                    return Ok(Verified { owner: issuer.owner(&claims)?, key, payload: claims });
                }
                Err(error) if *error.kind() == ErrorKind::InvalidSignature => {}
                Err(error) => return Err(refusal(error.into_kind())),
            }
        }
        Err(TokenError::Signature)
    }

    /// Returns the position of the token's issuer if the token might be signed by a key that this node does not know
    /// yet.
    pub(crate) fn issuer_of_unknown_key(&self, token: &str) -> Option<usize> {
        let (at, Header { alg, kid, .. }) = self.find_issuer(token).ok()?;
        let is_known = kid.is_some() && self.issuers[at].1.usable.iter().any(|key| key.id == kid);
        (ring_provider::is_supported(alg) && !is_known).then_some(at)
    }

    /// Returns the token's unverified `iss` if some issuers have one, but none has this.
    pub(crate) fn unknown_iss(&self, token: &str) -> Option<Value> {
        let claims = jsonwebtoken::dangerous::insecure_decode_claims::<Value>(token).ok()?;
        let iss = claims.get("iss")?;
        let is_checked = self.issuers().any(|issuer| !issuer.iss.is_empty());
        (is_checked && !self.issuers().any(|issuer| issuer.is_named_by(iss))).then(|| iss.clone())
    }

    /// Selects the one issuer whose keys and rules apply to a token, based on its unverified claims.
    fn find_issuer(&self, token: &str) -> Result<(usize, Header), TokenError> {
        if token.len() > MAX_TOKEN_BYTES {
            return Err(TokenError::TooLong(token.len()));
        }
        let claims = jsonwebtoken::dangerous::insecure_decode_claims::<Value>(token);
        let claims = claims.map_err(|_| TokenError::Malformed)?;
        let named = self.issuers().position(|issuer| issuer.is_named_by(&claims["iss"]));
        let Some(at) = named.or_else(|| self.issuers().position(|issuer| issuer.iss.is_empty())) else {
            return Err(if claims["iss"].is_null() { TokenError::Claim("iss".to_owned()) } else { TokenError::Issuer });
        };
        // The library fails to parse `none` and other algorithms that are not signatures.
        let header = jsonwebtoken::decode_header(token).map_err(|error| match error.kind() {
            ErrorKind::Json(_) if token.split('.').count() == 3 => {
                TokenError::Algorithm(self.issuers[at].1.algorithms())
            }
            _ => TokenError::Malformed,
        })?;
        Ok((at, header))
    }
}

fn refusal(error: ErrorKind) -> TokenError {
    match error {
        ErrorKind::ExpiredSignature => TokenError::Expired,
        ErrorKind::ImmatureSignature => TokenError::Early,
        ErrorKind::InvalidIssuer => TokenError::Issuer,
        ErrorKind::InvalidAudience => TokenError::Audience,
        ErrorKind::MissingRequiredClaim(claim) | ErrorKind::InvalidClaimFormat(claim) => TokenError::Claim(claim),
        _ => TokenError::Malformed,
    }
}

fn read_keys(path: &Path) -> Result<KeySet, TokenKeysError> {
    let keys = read_key_file(path).map_err(|error| error.to_string()).and_then(|bytes| KeySet::from_file(&bytes));
    keys.map_err(|reason| TokenKeysError { path: path.to_owned(), reason })
}

/// Reads a key file. Of an oversized file, it reads just enough to detect that.
pub(crate) fn read_key_file(path: &Path) -> io::Result<Vec<u8>> {
    // Opening a pipe would wait for a writer.
    if path.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir()) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a regular file"));
    }
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(keys::MAX_KEY_SET_BYTES as u64 + 1).read_to_end(&mut bytes));
    read.map_err(|error| permission::explain(path, error))?;
    Ok(bytes)
}

#[cfg(test)]
pub(crate) mod tests;
