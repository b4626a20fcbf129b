//! Signs tokens, for deployments without an identity provider.

use jsonwebtoken::{Algorithm, EncodingKey, Header};
use ring::signature::Ed25519KeyPair;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject as _;
use serde::Serialize;
use serde_json::{Value, json};

use super::{MAX_TOKEN_BYTES, TokenError, ring_provider};
use crate::access::is_subject;
use crate::sys::clock::since_epoch;
use crate::transport::issue::Issued;

/// The bytes that precede a 32-byte Ed25519 key in PKCS #8 version 1 (RFC 8410, section 7). ring writes version 2,
/// which OpenSSL 3.0 and Node.js 20 cannot read.
const PKCS8_V1_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// An Ed25519 key that signs tokens. Its owner can impersonate any client.
pub struct SigningKey(pub(super) EncodingKey);

/// The claims of a token that a [`SigningKey`] signs.
#[derive(Clone, Debug, Serialize)]
pub struct TokenClaims {
    /// The subject, which names the client.
    #[serde(rename = "sub")]
    pub client: String,
    /// When the token was issued, in seconds since the Unix epoch.
    #[serde(rename = "iat")]
    pub issued_s: u64,
    /// When it expires, in seconds since the Unix epoch.
    #[serde(rename = "exp")]
    pub expires_s: u64,
    /// The issuer.
    #[serde(rename = "iss", skip_serializing_if = "Option::is_none")]
    pub issuer: Option<String>,
    /// The audience.
    #[serde(rename = "aud", skip_serializing_if = "Option::is_none")]
    pub audience: Option<String>,
}

impl TokenClaims {
    /// Creates the claims for a client's token that is valid for `days` from now.
    #[must_use]
    pub fn new(client: &str, days: u32) -> Self {
        let now_s = since_epoch().as_secs();
        let expires_s = now_s + u64::from(days) * 24 * 3600;
        Self { client: client.to_owned(), issued_s: now_s, expires_s, issuer: None, audience: None }
    }
}

impl SigningKey {
    /// Generates a key pair. Nodes need the public key in `cert_pem`, and the token issuer needs `key_pem`.
    ///
    /// # Errors
    /// Fails if the OS provides no randomness.
    pub fn create() -> Result<Issued, String> {
        let mut secret = [0; 32];
        getrandom::fill(&mut secret).map_err(|error| error.to_string())?;
        let der = PrivatePkcs8KeyDer::from([&PKCS8_V1_PREFIX[..], &secret].concat());
        let pair = rcgen::KeyPair::from_pkcs8_der_and_sign_algo(&der, &rcgen::PKCS_ED25519);
        let pair = pair.map_err(|error| error.to_string())?;
        Ok(Issued { cert_pem: pair.public_key_pem(), key_pem: pair.serialize_pem() })
    }

    /// Reads the private key from PEM.
    ///
    /// # Errors
    /// A message that says why the key is unusable.
    pub fn from_pem(pem: &str) -> Result<Self, String> {
        let key = PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes())
            .map_err(|_| "there is no private key (PKCS #8) in it; `zraft cert token-key` creates one")?;
        let der = key.secret_pkcs8_der();
        Ed25519KeyPair::from_pkcs8_maybe_unchecked(der)
            .map_err(|_| "it is not an Ed25519 key; `zraft cert token-key` creates one")?;
        Ok(Self(EncodingKey::from_ed_der(der)))
    }

    /// Signs a token.
    ///
    /// # Errors
    /// A message that says why the claims are invalid.
    pub fn sign(&self, claims: &TokenClaims) -> Result<String, String> {
        self.sign_with(claims, &[])
    }

    /// Signs a token with additional claims.
    ///
    /// # Errors
    /// A message that says why the claims are invalid.
    pub fn sign_with(&self, claims: &TokenClaims, further: &[(String, Value)]) -> Result<String, String> {
        ring_provider::install();
        if !is_subject(&claims.client) {
            return Err(TokenError::subject(&claims.client).to_string());
        }
        let mut all = json!(claims);
        for (name, value) in further {
            if all.get(name).is_some() {
                return Err(format!("the token has the claim '{}' already", name.escape_debug()));
            }
            all[name] = value.clone();
        }
        let token = jsonwebtoken::encode(&Header::new(Algorithm::EdDSA), &all, &self.0);
        match token.map_err(|error| error.to_string())? {
            token if token.len() > MAX_TOKEN_BYTES => Err(TokenError::TooLong(token.len()).to_string()),
            token => Ok(token),
        }
    }
}
