//! Reports what is wrong with a client's credentials. The rate limit is for the whole process, however many clients it
//! creates.

use std::collections::BTreeMap;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, SystemTime};

use crate::transport::Credentials;
use crate::types::Digest;

/// How often the warnings of a certificate are repeated.
const WARNING_INTERVAL: Duration = Duration::from_secs(12 * 3600);

/// Takes the place of `tracing` in commands, which have no log.
static PRINTER: OnceLock<fn(&str)> = OnceLock::new();

static WARNED: Mutex<Warned> = Mutex::new(Warned(BTreeMap::new()));

/// When a certificate was last reported with this number of warnings, within the interval. Their text can include the
/// remaining time, so only the number shows that there is a new one.
struct Warned(BTreeMap<(Option<Digest>, usize), SystemTime>);

/// Passes the warnings of these credentials to `print`, and all later ones of this process.
#[cfg(feature = "server")]
pub(crate) fn print_warnings_with(print: fn(&str), credentials: &Credentials) {
    PRINTER.get_or_init(|| print);
    warn_of(credentials, SystemTime::now());
}

pub(in crate::client) fn warn(warning: &str) {
    match PRINTER.get() {
        Some(print) => print(warning),
        None => tracing::warn!("{warning}"),
    }
}

/// Reports the warnings of these credentials, unless that has been done lately.
pub(super) fn warn_of(credentials: &Credentials, now: SystemTime) {
    let due = WARNED.lock().unwrap_or_else(PoisonError::into_inner).take_due(credentials, now);
    for warning in due {
        warn(&warning);
    }
}

/// Whether the times are less than `interval` apart, in either direction: a clock can be set back.
pub(super) fn is_recent(then: SystemTime, now: SystemTime, interval: Duration) -> bool {
    now.duration_since(then).unwrap_or_else(|back| back.duration()) < interval
}

impl Warned {
    fn take_due(&mut self, credentials: &Credentials, now: SystemTime) -> Vec<String> {
        let warnings = credentials.warnings(now);
        if warnings.is_empty() {
            return warnings;
        }

        self.0.retain(|_, at| is_recent(*at, now, WARNING_INTERVAL));
        let key = (credentials.certificate_digest(), warnings.len());
        if self.0.contains_key(&key) {
            return Vec::new();
        }
        self.0.insert(key, now);
        warnings
    }
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use super::*;
    use crate::transport::issue::CertificateAuthority;

    #[test]
    fn a_process_that_runs_for_a_year_is_warned_twice_a_day_in_the_last_month() {
        let ca = CertificateAuthority::create("test CA", 3650).unwrap();
        let issued = ca.issue_client("ann", 365).unwrap();
        let pem = [&ca.pem().cert_pem, &issued.cert_pem, &issued.key_pem].map(String::as_bytes);
        let credentials = Credentials::from_pem(pem[0], pem[1], pem[2]).unwrap();

        let (mut warned, start) = (Warned(BTreeMap::new()), SystemTime::now());
        let mut due = |hours: u64| warned.take_due(&credentials, start + Duration::from_secs(hours * 3600)).len();
        assert_eq!([0, 200 * 24].map(&mut due), [0, 0]);
        assert_eq!([0, 0, 11, 12, 13, 24].map(|hours| due(336 * 24 + hours)), [1, 0, 0, 1, 0, 1]);
    }
}
