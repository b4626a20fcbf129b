//! Retries of calls after an upgrade has changed or removed their function.
//!
//! The cluster recognizes a retry by its bytes, and stores the first reply as bytes. Both depend on the signature that
//! the function had at the time, so the client fetches the former signatures.

use std::sync::Arc;

use serde_json::Value;

use crate::client::Written;
use crate::client::boxed::BoxFuture;
use crate::client::typed::service::prepared::{Arguments, malformed, read_reply};
use crate::client::typed::service::{CallKind, Prepared, Service, ServiceError};
use crate::interface::{Function, Interface};
use crate::protocol::HostRefusal;
use crate::types::Index;

/// Maximum number of signatures that a retry tries. Each attempt appends an entry to the log.
const MAX_ATTEMPTS: usize = 16;

impl Service {
    /// Looks for the first answer to a call that was encoded with another signature of its function. A call with a
    /// former signature can no longer run: either its request ID is known, or it is refused. The current signature is
    /// tried too, since this client might have missed an upgrade.
    #[inline(never)]
    pub(super) fn retry_with_former_signatures<'a>(
        &'a self,
        function: &'a str,
        arguments: &'a Arguments<'a>,
        id: &'a str,
    ) -> BoxFuture<'a, Result<Option<(Prepared, Written)>, ServiceError>> {
        Box::pin(async move {
            let signatures = self.session().signatures(function).await?;
            let mut former = Vec::new();
            for signature in signatures.into_iter().rev() {
                if former.len() < MAX_ATTEMPTS && !former.contains(&signature.bytes) {
                    former.push(signature.bytes);
                }
            }
            for signature in former {
                let functions =
                    [(function.to_owned(), Function::from_signature(&signature).map_err(malformed)?)].into();
                let interface = Arc::new(Interface { package: String::new(), functions, rules: None });
                let Ok(call) = Prepared::new(interface, function, arguments) else { continue };
                match self.send(&call, CallKind::Command { request_id: Some(id) }).await {
                    Ok(written) => return Ok(Some((call, written))),
                    Err(ServiceError::RequestIdReused) => {}
                    // The ID is unknown.
                    Err(ServiceError::InterfaceChanged) => break,
                    Err(ServiceError::Refused(reason))
                        if let Some(HostRefusal::NoSuchFunction { .. }) = HostRefusal::decode(&reason) =>
                    {
                        break;
                    }
                    Err(error) => return Err(error),
                }
            }
            Ok(None)
        })
    }

    /// Decodes the reply to a call with the signature that its function had when the call ran. Use it for a call that
    /// was retried in a [resumed](crate::client::Session::resume) session, since an upgrade might have happened in
    /// between.
    ///
    /// # Errors
    /// [`ServiceError::Returned`] if the function returned an error. After any other error the call was applied, unless
    /// the function returned an error that cannot be decoded.
    pub async fn read_earlier(&self, function: &str, written: &Written) -> Result<Value, ServiceError> {
        read_reply(&self.function_at(function, written.index).await?, &written.reply)
    }

    /// The type that a function had at an entry.
    pub(super) async fn function_at(&self, function: &str, index: Index) -> Result<Function, ServiceError> {
        let signatures = self.session().signatures(function).await?;
        let then = signatures.iter().find(|signature| signature.until.is_none_or(|until| index < until));
        if let Some(signature) = then {
            return Function::from_signature(&signature.bytes).map_err(malformed);
        }
        let unknown = || ServiceError::Malformed(format!("the service has no function '{function}' any more"));
        self.interface().find(function).cloned().ok_or_else(unknown)
    }
}
