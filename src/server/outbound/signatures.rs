//! The signatures of webhooks, as Standard Webhooks, Stripe and GitHub make them, or as any HMAC of the body.

use data_encoding::{BASE64, HEXLOWER, HEXLOWER_PERMISSIVE};
use ring::{digest, hmac};
use serde::Deserialize;

use super::secrets::SecretFormat;
use crate::interface::json::{CompactJson, JsonRef};
use crate::protocol::Headers;

/// How far the time of a signature may be from the node's, in seconds. The providers' own libraries allow as much.
const TOLERANCE_S: u64 = 300;

/// Maximum number of signatures that are tried. Each costs a pass over the body for each key.
const MAX_SIGNATURES: usize = 8;

/// Maximum size of the ID of a delivery, in bytes.
const MAX_ID_BYTES: usize = 256;

/// Whose signatures a secret verifies.
#[derive(Debug)]
pub(super) enum Scheme {
    Standard,
    Stripe,
    GitHub,
    /// An HMAC of the body alone, in this header.
    Hmac {
        header: String,
        algorithm: Algorithm,
        id: DeliveryId,
    },
}

/// The hash function of an HMAC.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Algorithm {
    Sha1,
    #[default]
    Sha256,
    Sha512,
}

/// What tells a new delivery from the retry of an earlier one.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum DeliveryId {
    /// The header with this name, which is not signed.
    Header(String),
    /// The field with this name in a body of JSON.
    Field(String),
    /// The SHA-256 of the body.
    Body,
}

/// What the headers of a webhook claim.
struct Signed {
    /// What is signed before the body.
    prefix: String,
    /// In seconds since the Unix epoch. GitHub signs none.
    time_s: Option<u64>,
    signatures: Vec<Vec<u8>>,
    /// `None` if it might be in the body, which is parsed only once it is authentic.
    id: Option<String>,
}

impl Scheme {
    pub(super) fn secret_format(&self) -> SecretFormat {
        if matches!(self, Self::Standard) { SecretFormat::Base64 } else { SecretFormat::Text }
    }

    /// Returns the ID of an authentic delivery.
    pub(super) fn verify(
        &self,
        keys: &[Vec<u8>],
        headers: &Headers,
        body: &[u8],
        now_s: u64,
    ) -> Result<String, String> {
        let Signed { prefix, time_s, signatures, id } = self.read(headers)?;
        let message = [prefix.as_bytes(), body].concat();
        let algorithm = if let Self::Hmac { algorithm, .. } = self { algorithm.hmac() } else { hmac::HMAC_SHA256 };
        let is_valid = |key: &Vec<u8>| {
            let key = hmac::Key::new(algorithm, key);
            signatures.iter().take(MAX_SIGNATURES).any(|signature| hmac::verify(&key, &message, signature).is_ok())
        };
        if !keys.iter().any(is_valid) {
            return Err("no signature matches a secret".to_owned());
        }
        if let Some(off_s) = time_s.map(|time_s| time_s.abs_diff(now_s)).filter(|off_s| *off_s > TOLERANCE_S) {
            return Err(format!("the time of its signature is {off_s} s from this node's clock"));
        }

        #[derive(Deserialize)]
        struct Event {
            id: String,
        }
        let id = match self {
            Self::Stripe => serde_json::from_slice(body).ok().map(|Event { id }| id),
            Self::Hmac { id: source, .. } => Some(source.read(headers, body)?),
            Self::Standard | Self::GitHub => id,
        };
        id.filter(|id| (1..=MAX_ID_BYTES).contains(&id.len()))
            .ok_or_else(|| format!("it has no ID of up to {MAX_ID_BYTES} bytes"))
    }

    fn read(&self, headers: &Headers) -> Result<Signed, String> {
        let header = |name: &str| find_header(headers, name);
        let time = |text: &str| text.parse().map(Some).map_err(|_| "its timestamp is not a number".to_owned());
        let hex = |text: &str| HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok();

        Ok(match self {
            Self::Standard => {
                // Svix, where the standard comes from, still uses its own prefix.
                let header = |name| header(&format!("svix-{name}")).or_else(|_| header(&format!("webhook-{name}")));
                let (id, timestamp) = (header("id")?, header("timestamp")?);
                let signatures = header("signature")?.split(' ').filter_map(|it| it.strip_prefix("v1,"));
                let signatures = signatures.filter_map(|it| BASE64.decode(it.as_bytes()).ok()).collect();
                Signed {
                    prefix: format!("{id}.{timestamp}."),
                    time_s: time(timestamp)?,
                    signatures,
                    id: Some(id.to_owned()),
                }
            }
            Self::Stripe => {
                let parts = header("stripe-signature")?.split(',').map(str::trim);
                let timestamp = parts.clone().find_map(|it| it.strip_prefix("t=")).unwrap_or_default();
                let signatures = parts.filter_map(|it| hex(it.strip_prefix("v1=")?)).collect();
                Signed { prefix: format!("{timestamp}."), time_s: time(timestamp)?, signatures, id: None }
            }
            Self::GitHub => {
                let signatures =
                    header("x-hub-signature-256")?.strip_prefix("sha256=").and_then(hex).into_iter().collect();
                Signed {
                    prefix: String::new(),
                    time_s: None,
                    signatures,
                    id: Some(header("x-github-delivery")?.to_owned()),
                }
            }
            Self::Hmac { header: name, algorithm, .. } => {
                Signed { prefix: String::new(), time_s: None, signatures: algorithm.decode(header(name)?), id: None }
            }
        })
    }
}

impl Algorithm {
    fn hmac(self) -> hmac::Algorithm {
        match self {
            Self::Sha1 => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha512 => hmac::HMAC_SHA512,
        }
    }

    /// Reads the end of a header as hexadecimal and as base64. The length of a signature is known, so neither its
    /// encoding nor a prefix such as `sha256=` needs a setting.
    fn decode(self, value: &str) -> Vec<Vec<u8>> {
        let size_bytes = self.hmac().digest_algorithm().output_len();
        let mut signatures = Vec::new();
        for encoding in [HEXLOWER_PERMISSIVE, BASE64] {
            let start = value.len().saturating_sub(encoding.encode_len(size_bytes));
            signatures.extend(encoding.decode(&value.as_bytes()[start..]));
        }
        signatures
    }
}

impl DeliveryId {
    fn read(&self, headers: &Headers, body: &[u8]) -> Result<String, String> {
        match self {
            Self::Header(name) => find_header(headers, name).map(str::to_owned),
            Self::Field(name) => id_in_field(body, name).ok_or_else(|| {
                format!("its body is not a JSON object with a string or an integer in the field {name}")
            }),
            Self::Body => Ok(HEXLOWER.encode(digest::digest(&digest::SHA256, body).as_ref())),
        }
    }
}

fn id_in_field(body: &[u8], name: &str) -> Option<String> {
    let json: CompactJson = serde_json::from_slice(body).ok()?;
    let JsonRef::Object(members) = json.root() else { return None };
    match members.get(name)? {
        JsonRef::String(id) => Some(id.to_owned()),
        // Rounding could make two IDs equal.
        JsonRef::Number(id) if !id.is_f64() => Some(id.to_string()),
        _ => None,
    }
}

fn find_header<'a>(headers: &'a Headers, name: &str) -> Result<&'a str, String> {
    let found = headers.iter().find(|(found, _)| found.eq_ignore_ascii_case(name));
    found.map(|(_, value)| value.as_str()).ok_or_else(|| format!("it lacks the header {name}"))
}

/// The headers of Standard Webhooks for a message. Each key signs it, so that the receiver can switch at any time.
pub(super) fn sign(keys: &[Vec<u8>], id: &str, body: &[u8], now_s: u64) -> Headers {
    let message = [format!("{id}.{now_s}.").as_bytes(), body].concat();
    let sign = |key: &Vec<u8>| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &message);
    let signatures: Vec<_> = keys.iter().map(|key| format!("v1,{}", BASE64.encode(sign(key).as_ref()))).collect();

    let headers = [
        ("webhook-id", id.to_owned()),
        ("webhook-timestamp", now_s.to_string()),
        ("webhook-signature", signatures.join(" ")),
    ];
    headers.map(|(name, value)| (name.to_owned(), value)).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_holds_for_its_message_its_keys_and_five_minutes() {
        let [old, new, other] = [1, 2, 3].map(|byte| vec![byte; 32]);
        let headers = sign(&[old.clone(), new.clone()], "msg_1", b"body", 1_000);
        let verify = |key: &Vec<u8>, headers: &Headers, body: &[u8], now_s| {
            Scheme::Standard.verify(std::slice::from_ref(key), headers, body, now_s)
        };
        assert_eq!(
            [verify(&old, &headers, b"body", 700), verify(&new, &headers, b"body", 1_300)],
            ["msg_1"; 2].map(|id| Ok(id.to_owned()))
        );

        assert!(verify(&other, &headers, b"body", 1_000).is_err());
        assert!(verify(&old, &headers, b"Body", 1_000).is_err());
        assert!([699, 1_301].iter().all(|now_s| verify(&old, &headers, b"body", *now_s).is_err()));
        for changed in 0..headers.len() {
            let mut headers = headers.clone();
            headers[changed].1 = "1001".to_owned();
            assert!(verify(&old, &headers, b"body", 1_000).is_err(), "{changed}");
        }
    }
}
