//! Renews a running node's certificates when their files change, warns before they expire, and closes the
//! connections of others when theirs do.

use std::time::{Duration, Instant, SystemTime};

use crate::server::http::listener::server::HttpControl;
use crate::server::node::messages::event::LocalEvent;
use crate::server::node::messages::loop_handle::LoopHandle;
use crate::server::node::startup::revocation_lists;
use crate::transport::{Credentials, Endpoint, TransportError};
use crate::util::task;

/// How often the files are read.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often the same problem with the certificate is logged.
const WARNING_INTERVAL: Duration = Duration::from_secs(12 * 3600);

const REJECTED: &str =
    "the certificates on disk cannot be used; the node keeps the old ones, with their CAs and revocations";

/// Runs until the node stops. The node's main endpoint comes first.
pub(in crate::server::node) async fn watch(
    endpoints: [Endpoint; 2],
    http: Option<HttpControl>,
    credentials: Credentials,
    events: LoopHandle,
) {
    tokio::join!(
        follow_files(&endpoints, http, credentials, events.clone()),
        close_expired(&endpoints),
        revocation_lists::compare(endpoints[0].clone(), events.clone()),
    );
}

async fn close_expired(endpoints: &[Endpoint]) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        for endpoint in endpoints {
            endpoint.close_expired(SystemTime::now()).await;
        }
    }
}

/// Renews the credentials of the endpoints and the HTTP listener, if any, whenever their files change.
async fn follow_files(
    endpoints: &[Endpoint],
    http: Option<HttpControl>,
    mut credentials: Credentials,
    events: LoopHandle,
) {
    let mut checks = tokio::time::interval(CHECK_INTERVAL);
    let (mut last_failure, mut warned) = (None, None);
    loop {
        checks.tick().await;
        credentials.sweep_clients(SystemTime::now());
        warned = warn(&credentials, warned);
        let current = credentials.clone();
        let Ok(reloaded) = task::spawn_blocking(move || current.reload()).await else { return };
        let renewed = match reloaded {
            Ok(None) => Ok(()),
            Ok(Some(new)) if let Some(objection) = objection_to_renewal(&credentials, &new) => Err(objection),
            Ok(Some(new)) => renew(endpoints, http.as_ref(), &new).map_err(|error| error.to_string()).map(|closed| {
                tracing::info!(closed, "the certificates were replaced, and the new ones are in use");
                credentials = new;
                warned = None;
            }),
            Err(error) => Err(error.to_string()),
        };
        // Log each reason only once. While the files are being replaced one by one, they briefly do not match.
        if let Err(reason) = &renewed
            && last_failure.as_ref() != Some(reason)
        {
            tracing::warn!(reason, "{REJECTED}");
        }

        let failure = renewed.err();
        if failure != last_failure {
            let warning = failure.as_ref().map(|reason| format!("{REJECTED}: {reason}"));
            // Sending only fails if the event loop has ended.
            let _ = events.send(LocalEvent::CertificateWarning(warning)).await;
        }
        last_failure = failure;
    }
}

/// Keeps a node from trading a certificate that works for one that does not. New CAs and revocations that turn against
/// the current certificate are no objection.
fn objection_to_renewal(current: &Credentials, new: &Credentials) -> Option<String> {
    let now = SystemTime::now();
    let objection = new.objection(now).filter(|_| new.objection_to(current, now).is_none())?;
    Some(format!("others would refuse the new certificate: {objection}"))
}

/// Logs the certificate's warnings, at most once per `WARNING_INTERVAL`. Takes and returns the time at which it last
/// did.
fn warn(credentials: &Credentials, warned: Option<Instant>) -> Option<Instant> {
    if warned.is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
        return warned;
    }
    let now = SystemTime::now();
    for warning in [credentials.warnings(now), credentials.client_warnings(now)].concat() {
        tracing::warn!("{warning}");
    }
    Some(Instant::now())
}

/// Returns how many connections were closed because the new credentials do not accept them.
fn renew(
    endpoints: &[Endpoint],
    http: Option<&HttpControl>,
    credentials: &Credentials,
) -> Result<usize, TransportError> {
    let closed = endpoints.iter().map(|endpoint| endpoint.renew(credentials.clone())).sum::<Result<_, _>>()?;
    http.map_or(Ok(()), |http| http.renew(credentials))?;
    Ok(closed)
}
