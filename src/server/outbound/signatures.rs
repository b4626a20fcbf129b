//! The signatures of webhooks, as Standard Webhooks, Stripe and GitHub make them. All are HMAC-SHA256.

use data_encoding::{BASE64, HEXLOWER_PERMISSIVE};
use ring::hmac;
use serde::Deserialize;

use super::secrets::SecretFormat;
use crate::protocol::Headers;

/// How far the time of a signature may be from the node's, in seconds. The providers' own libraries allow as much.
const TOLERANCE_S: u64 = 300;

/// Maximum number of signatures that are tried. Each costs a pass over the body for each key.
const MAX_SIGNATURES: usize = 8;

/// Maximum size of the ID of a delivery, in bytes.
const MAX_ID_BYTES: usize = 256;

/// Whose signatures a secret verifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Scheme {
    Standard,
    Stripe,
    GitHub,
}

/// What the headers of a webhook claim.
struct Signed {
    /// What is signed before the body.
    prefix: String,
    /// In seconds since the Unix epoch. GitHub signs none.
    time_s: Option<u64>,
    signatures: Vec<Vec<u8>>,
    /// Stripe has it in the body.
    id: Option<String>,
}

impl Scheme {
    pub(super) fn secret_format(self) -> SecretFormat {
        if self == Self::Standard { SecretFormat::Base64 } else { SecretFormat::Text }
    }

    /// Returns the ID of an authentic delivery. The names of the headers must be in lower case.
    pub(super) fn verify(self, keys: &[Vec<u8>], headers: &Headers, body: &[u8], now_s: u64) -> Result<String, String> {
        let Signed { prefix, time_s, signatures, id } = self.read(headers)?;
        let message = [prefix.as_bytes(), body].concat();
        let is_valid = |key: &Vec<u8>| {
            let key = hmac::Key::new(hmac::HMAC_SHA256, key);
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
        let id = id.or_else(|| serde_json::from_slice(body).ok().map(|Event { id }| id));
        id.filter(|id| (1..=MAX_ID_BYTES).contains(&id.len()))
            .ok_or_else(|| format!("it has no ID of up to {MAX_ID_BYTES} bytes"))
    }

    fn read(self, headers: &Headers) -> Result<Signed, String> {
        let find = |name: &str| headers.iter().find(|(found, _)| found == name).map(|(_, value)| value.as_str());
        let header = |name: &str| find(name).ok_or_else(|| format!("it lacks the header {name}"));
        let time = |text: &str| text.parse().map(Some).map_err(|_| "its timestamp is not a number".to_owned());
        let hex = |text: &str| HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok();

        Ok(match self {
            Self::Standard => {
                // Svix, where the standard comes from, still uses its own prefix.
                let header =
                    |name| find(&format!("svix-{name}")).map_or_else(|| header(&format!("webhook-{name}")), Ok);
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
        })
    }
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
