//! Reads public keys from a JSON Web Key Set (RFC 7517) or from PEM.

use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyAlgorithm, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind};
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::Value;
use x509_parser::prelude::FromDer as _;
use x509_parser::x509::SubjectPublicKeyInfo;

use crate::codec;
use crate::types::Digest;
use crate::util::text_file;

/// Maximum size of a key file or key document, in bytes.
pub(super) const MAX_KEY_SET_BYTES: usize = 1 << 20;

/// Maximum number of keys per issuer.
const MAX_KEYS: usize = 100;

/// Maximum number of skipped keys that are reported.
const MAX_SKIPPED: usize = 8;

const UNSUPPORTED_TYPE: &str = "is not an Ed25519, P-256 or RSA key";

const RSA: &str = "1.2.840.113549.1.1.1";
const ELLIPTIC_CURVE: &str = "1.2.840.10045.2.1";
const P256: &str = "1.2.840.10045.3.1.7";
const ED25519: &str = "1.3.101.112";

/// The public keys of one issuer. An empty set accepts nothing.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct KeySet {
    pub(super) usable: Vec<PublicKey>,
    /// Names the other keys, up to [`MAX_SKIPPED`], each with the reason.
    skipped: Vec<String>,
}

/// A key, or its name and the reason why it is skipped.
type ParsedKey = Result<PublicKey, String>;

/// A public key that verifies tokens.
#[derive(Clone, Debug)]
pub(super) struct PublicKey {
    /// The key ID (`kid`) that tokens refer to.
    pub(super) id: Option<String>,
    /// The only algorithm that is accepted with this key.
    pub(super) algorithm: Algorithm,
    pub(super) key: DecodingKey,
    /// Identifies the key and its ID across reloads.
    pub(super) fingerprint: Digest,
}

impl KeySet {
    /// Parses a key file. Unsupported keys are skipped.
    ///
    /// # Errors
    /// A description of the problem. A file that has only unsupported keys is an error.
    pub(crate) fn from_file(bytes: &[u8]) -> Result<Self, String> {
        if bytes.len() > MAX_KEY_SET_BYTES {
            return Err(format!("it has more than {MAX_KEY_SET_BYTES} bytes"));
        }
        let text = text_file::decode(bytes)?;
        let keys = if text.trim_start().starts_with('{') { from_jwks(&text)? } else { from_pem(bytes)? };
        let set = Self::of_usable(keys)?;
        if set.usable.is_empty() && !set.skipped.is_empty() {
            return Err(format!("it has no Ed25519, P-256 or RSA key for signatures: {}", set.skipped()));
        }
        Ok(set)
    }

    /// Parses the JSON Web Key Set that an issuer publishes. Unsupported keys are skipped, even if none remain.
    pub(super) fn from_published(bytes: &[u8]) -> Result<Self, String> {
        Self::of_usable(from_jwks(&text_file::decode(bytes)?)?)
    }

    fn of_usable(keys: Vec<ParsedKey>) -> Result<Self, String> {
        let skipped = keys.iter().filter_map(|key| key.as_ref().err()).take(MAX_SKIPPED).cloned().collect();
        let usable: Vec<_> = keys.into_iter().flatten().collect();
        if usable.len() > MAX_KEYS {
            return Err(format!("it has more than {MAX_KEYS} keys"));
        }
        Ok(Self { usable, skipped })
    }

    pub(crate) fn count(&self) -> usize {
        self.usable.len()
    }

    /// Says which keys were skipped, and why. Empty if none was.
    pub(crate) fn skipped(&self) -> String {
        self.skipped.join("; ")
    }

    /// The names of the keys' algorithms.
    pub(super) fn algorithms(&self) -> String {
        let mut names: Vec<_> = self.usable.iter().map(|key| format!("{:?}", key.algorithm)).collect();
        names.sort_unstable();
        names.dedup();
        names.join(", ")
    }
}

impl PublicKey {
    fn new(id: Option<String>, algorithm: Algorithm, key: DecodingKey) -> Self {
        let numbers: [&[u8]; 2] = match key.kind() {
            DecodingKeyKind::SecretOrDer(der) => [der, &[]],
            DecodingKeyKind::RsaModulusExponent { n, e } => [n, e],
        };
        let fingerprint = Digest::of(&codec::encode(&(&id, numbers)));
        Self { id, algorithm, key, fingerprint }
    }
}

impl PartialEq for PublicKey {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
    }
}

fn from_jwks(text: &str) -> Result<Vec<ParsedKey>, String> {
    let set: Value = serde_json::from_str(text).map_err(|error| format!("it is not JSON: {error}"))?;
    let keys = match &set["keys"] {
        Value::Array(keys) => keys.clone(),
        // A single key.
        Value::Null if set.get("kty").is_some() => vec![set],
        _ => return Err("it is not a JSON Web Key Set: the member 'keys' is missing".to_owned()),
    };
    let parse = |key: Value| {
        let name = format!("the key {:.64} (alg {:.16})", key["kid"].to_string(), key["alg"].to_string());
        from_jwk(key).map_err(|reason| format!("{name} {reason}"))
    };
    Ok(keys.into_iter().map(parse).collect())
}

fn from_jwk(key: Value) -> Result<PublicKey, &'static str> {
    let jwk: Jwk = serde_json::from_value(key).map_err(|_| "is malformed, or of an unknown type")?;
    let algorithm = match &jwk.algorithm {
        AlgorithmParameters::RSA(_) => Algorithm::RS256,
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => Algorithm::ES256,
        AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => Algorithm::EdDSA,
        _ => return Err(UNSUPPORTED_TYPE),
    };
    if !matches!(jwk.common.public_key_use, None | Some(PublicKeyUse::Signature)) {
        return Err("is not for signatures");
    }
    if jwk.common.key_algorithm.is_some_and(|meant| meant != KeyAlgorithm::from(algorithm)) {
        return Err("is not for EdDSA, ES256 or RS256");
    }
    let key = DecodingKey::from_jwk(&jwk).map_err(|_| "is not encoded in base64url without padding")?;
    Ok(PublicKey::new(jwk.common.key_id, algorithm, key))
}

fn from_pem(bytes: &[u8]) -> Result<Vec<ParsedKey>, String> {
    let pem = text_file::decode_pem(bytes)?;
    if pem.contains("PRIVATE KEY-----") {
        return Err("it has a private key, which no node may have: give it the public key".to_owned());
    }
    let mut keys = Vec::new();
    for der in SubjectPublicKeyInfoDer::pem_slice_iter(pem.as_bytes()) {
        let der = der.map_err(|_| "it is not complete PEM: copy the file again".to_owned())?;
        let key = from_der(&der).ok_or_else(|| format!("key number {} {UNSUPPORTED_TYPE}", keys.len() + 1));
        keys.push(key.map(|(algorithm, key)| PublicKey::new(None, algorithm, key)));
    }
    if keys.is_empty() {
        return Err("it is neither a JSON Web Key Set nor a public key in PEM (BEGIN PUBLIC KEY)".to_owned());
    }
    Ok(keys)
}

fn from_der(der: &[u8]) -> Option<(Algorithm, DecodingKey)> {
    let (_, info) = SubjectPublicKeyInfo::from_der(der).ok()?;
    let key = info.subject_public_key.data.as_ref();
    match info.algorithm.algorithm.to_id_string().as_str() {
        RSA => Some((Algorithm::RS256, DecodingKey::from_rsa_der(key))),
        ED25519 => Some((Algorithm::EdDSA, DecodingKey::from_ed_der(key))),
        ELLIPTIC_CURVE => {
            let curve = info.algorithm.parameters.as_ref()?.as_oid().ok()?;
            (curve.to_id_string() == P256).then(|| (Algorithm::ES256, DecodingKey::from_ec_der(key)))
        }
        _ => None,
    }
}
