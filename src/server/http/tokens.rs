//! Verifies bearer tokens. The issuers' keys change while the listener runs (`sources`), and a token is only valid as
//! long as its key is among them.

mod sources;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::server::token::{KeyRef, KeySource, LEEWAY_S, TokenError, TokenKeys, Verified};
use crate::sys::clock::since_epoch;
use crate::transport::Role;
use crate::util::cache::Cache;
use crate::util::task;
use sources::{Fetcher, IssuerKeys};

/// The memory of a cached token: a fixed part, and for each byte of its text, that byte and its parsed claims.
const CACHED_TOKEN_BYTES: usize = 1 << 10;
const CACHED_BYTES_PER_BYTE: usize = 5;

/// Verifies tokens. Cheap to clone.
#[derive(Clone)]
pub(super) struct Tokens(Option<Arc<Shared>>);

struct Shared {
    keys: watch::Sender<TokenKeys>,
    /// One for each issuer, in the order of `keys`.
    sources: Vec<Source>,
    /// Verifying a signature costs more than everything else that the listener does for a request.
    cache: Mutex<Cache<Box<str>, ValidToken>>,
}

enum Source {
    File(PathBuf, IssuerKeys),
    Remote(Arc<Fetcher>),
}

/// A token that was valid when it was checked.
#[derive(Clone, Debug)]
pub(super) struct ValidToken {
    pub(super) role: Arc<Role>,
    /// All its claims. Each cluster gets only those that its service uses.
    pub(super) payload: Arc<Value>,
    /// The first second, since the Unix epoch, in which the token is rejected: the one after its expiry plus the
    /// leeway.
    ends_s: u64,
    key: KeyRef,
    keys: watch::Receiver<TokenKeys>,
}

/// Why a token is not accepted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "this node accepts no tokens: set `http_token_keys` to the public key of their issuer, or name an identity \
         provider in `http_issuers`; `zraft cert token-key` makes a key. Both settings need `http_addr`, since \
         `--local-http` ignores them"
    )]
    NoIssuers,
    #[error(transparent)]
    Invalid(#[from] TokenError),
    /// Holds the token's `iss` in JSON.
    #[error(
        "the token has another issuer than this node accepts: its `iss` is {0:.256}, which must equal \
         `http_token_issuer` or an `issuer` in `http_issuers`, including any trailing slash"
    )]
    UnknownIssuer(String),
    /// The named issuer might have the token's key, but its keys cannot be fetched right now.
    #[error(
        "this node does not know the token's key, and cannot fetch the keys of the issuer '{0}' now; see the node's log"
    )]
    KeysUnavailable(String),
}

impl Tokens {
    /// Without keys no token is accepted.
    pub(super) fn new(keys: Option<TokenKeys>, cache_bytes: usize) -> Self {
        Self(keys.map(|initial| {
            let keys = watch::Sender::new(initial.clone());
            let sources = initial.issuers().enumerate().map(|(position, issuer)| {
                let keys = IssuerKeys::new(issuer.name.clone(), position, keys.clone());
                match &issuer.source {
                    KeySource::File(path) => Source::File(path.clone(), keys),
                    KeySource::Remote(remote) => Source::Remote(Arc::new(Fetcher::new(remote.clone(), keys))),
                }
            });
            Arc::new(Shared { sources: sources.collect(), keys, cache: Mutex::new(Cache::new(cache_bytes)) })
        }))
    }

    /// Verifies a token. If its key is unknown and its issuer publishes keys, waits for the next fetch.
    pub(super) async fn check(&self, token: &str) -> Result<ValidToken, Refusal> {
        let shared = self.0.as_ref().ok_or(Refusal::NoIssuers)?;
        let checked = shared.check(token, now_s());
        let Some(fetcher) = checked.as_ref().err().and_then(|error| shared.fetcher_for(token, error)) else {
            return checked.map_err(|error| shared.refusal(token, error));
        };
        let has_key = || !shared.check(token, now_s()).is_err_and(|error| shared.fetcher_for(token, &error).is_some());
        if !fetcher.refresh(has_key).await {
            return Err(Refusal::KeysUnavailable(fetcher.issuer().to_owned()));
        }
        shared.check(token, now_s()).map_err(|error| shared.refusal(token, error))
    }

    /// Keeps the keys up to date, until the listener stops.
    pub(super) async fn watch(self) {
        let mut tasks = JoinSet::new();
        for source in self.0.iter().flat_map(|shared| &shared.sources) {
            match source {
                Source::File(path, keys) => tasks.spawn(task::boxed(sources::watch_file(path.clone(), keys.clone()))),
                Source::Remote(fetcher) => tasks.spawn(task::boxed(Arc::clone(fetcher).run())),
            };
        }
        while tasks.join_next().await.is_some() {}
    }
}

impl Shared {
    fn check(&self, token: &str, now_s: u64) -> Result<ValidToken, TokenError> {
        let keys = self.keys.borrow();
        let cached = self.cache().get(token, Instant::now()).cloned();
        if let Some(cached) = cached.filter(|cached| now_s < cached.ends_s && keys.has(cached.key)) {
            return Ok(cached);
        }

        let Verified { owner, key, payload } = keys.verify(token)?;
        drop(keys);
        let ends_s = owner.expires_s.saturating_add(LEEWAY_S + 1);
        if now_s >= ends_s {
            return Err(TokenError::Expired);
        }
        let valid = ValidToken {
            role: Arc::new(Role::Client(owner.client)),
            payload: Arc::new(payload),
            ends_s,
            key,
            keys: self.keys.subscribe(),
        };
        let bytes = CACHED_TOKEN_BYTES + CACHED_BYTES_PER_BYTE * token.len();
        self.cache().insert(token.into(), valid.clone(), bytes, Instant::now());
        Ok(valid)
    }

    /// A token with a mistaken `iss` is tried with the keys of the default issuer, whose errors would mislead.
    fn refusal(&self, token: &str, error: TokenError) -> Refusal {
        if matches!(error, TokenError::Issuer | TokenError::Algorithm(_) | TokenError::Signature)
            && let Some(iss) = self.keys.borrow().unknown_iss(token)
        {
            return Refusal::UnknownIssuer(iss.to_string());
        }
        error.into()
    }

    /// Returns the fetcher that might find the key of a token that was rejected with this error.
    fn fetcher_for(&self, token: &str, error: &TokenError) -> Option<&Fetcher> {
        if !matches!(error, TokenError::NoKeys(_) | TokenError::Algorithm(_) | TokenError::Signature) {
            return None;
        }
        match &self.sources[self.keys.borrow().issuer_of_unknown_key(token)?] {
            Source::Remote(fetcher) => Some(fetcher),
            Source::File(..) => None,
        }
    }

    fn cache(&self) -> MutexGuard<'_, Cache<Box<str>, ValidToken>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ValidToken {
    /// Waits until the token is no longer valid, and returns the reason.
    pub(super) async fn expiry(mut self) -> &'static str {
        let left = Duration::from_secs(self.ends_s).saturating_sub(since_epoch());
        tokio::select! {
            () = tokio::time::sleep(left) => "the token has expired",
            Ok(_) = self.keys.wait_for(|keys| !keys.has(self.key)) => "the key that signed the token is no longer accepted",
        }
    }
}

fn now_s() -> u64 {
    since_epoch().as_secs()
}

#[cfg(test)]
mod tests;
