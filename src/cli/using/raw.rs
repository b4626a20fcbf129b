//! `zraft write` and `zraft query`: send raw bytes to a backend. `zraft query` also calls the functions of services.

use std::ffi::OsString;

use clap::Args;
use serde_json::json;

use crate::cli::common::connect::{ActingAs, Cluster};
use crate::cli::common::input::message_of;
use crate::cli::common::output::{Failure, Output};
use crate::cli::common::runtime::block_on;
use crate::cli::using::{call, follow};
use crate::client::{Service, SessionError};
use crate::protocol::RequestError;

#[derive(Debug, Args)]
pub(in crate::cli) struct Write {
    #[command(flatten)]
    cluster: Cluster,
    /// The command, in the backend's format; `-` reads standard input.
    #[arg(allow_hyphen_values = true)]
    data: OsString,
    /// Print only the bytes of the reply, without a trailing newline.
    #[arg(long)]
    raw: bool,
    /// Run the command exactly once: a retry with the same ID prints the original reply. By default, the cluster
    /// remembers IDs for ten minutes.
    #[arg(long, value_name = "ID")]
    request_id: Option<String>,
    /// Write even if the leader's memory is full, in order to delete data. Needs an admin certificate.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    caller: ActingAs,
}

impl Write {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        let data = message_of(self.data)?;
        block_on(async {
            let session = self.cluster.session_as(&self.caller)?.with_forced_writes(self.force);
            let written = match &self.request_id {
                Some(id) => session.write_once(id, data).await,
                None => session.write(data).await,
            };
            let written = written.map_err(Failure::of_command)?;
            output.reply(&written.reply, json!({ "index": written.index.0 }), self.raw)
        })
    }
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Query {
    #[command(flatten)]
    cluster: Cluster,
    /// The name of a service's function, or a query in the backend's format; `-` reads standard input.
    #[arg(value_name = "QUERY", allow_hyphen_values = true)]
    data: OsString,
    /// The function's arguments, each as JSON. A string needs no quotes.
    #[arg(value_name = "ARGUMENT", allow_hyphen_values = true)]
    arguments: Vec<OsString>,
    /// Print only the bytes of the reply, without a trailing newline.
    #[arg(long)]
    raw: bool,
    /// Keep printing the answer whenever it changes, until Ctrl-C.
    #[arg(long, conflicts_with = "raw")]
    live: bool,
    #[command(flatten)]
    caller: ActingAs,
}

impl Query {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        if self.live && self.arguments.is_empty() && block_on(self.is_backend())? {
            let query = message_of(self.data)?.into();
            return block_on(async {
                follow::run(&self.cluster, self.cluster.client_as(&self.caller)?, query, output).await
            });
        }
        if self.live || !self.arguments.is_empty() {
            return self.ask_service(output);
        }

        let data = message_of(self.data)?;
        block_on(async {
            let session = self.cluster.session_as(&self.caller)?;
            let refusal = match session.query(data.clone()).await {
                Ok(reply) => return output.reply(&reply, json!({}), self.raw),
                Err(refusal @ SessionError::Refused(_)) => refusal,
                Err(error) => return Err(error.into()),
            };
            // A service refuses bytes that are not an encoded call. Fetching its interface only now saves backends a
            // second request.
            let Some(function) = function_name(&data) else { return Err(refusal.into()) };
            let Ok(service) = Service::new(session).await else { return Err(refusal.into()) };
            call::query(&service, function, &json!([]), self.raw, output).await
        })
    }

    async fn is_backend(&self) -> Result<bool, Failure> {
        match self.cluster.session_as(&self.caller)?.interface().await {
            Ok(_) => Ok(false),
            Err(SessionError::Failed(RequestError::Invalid { .. })) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }

    fn ask_service(self, output: Output) -> Result<(), Failure> {
        let function = self.data.into_string().map_err(|_| Failure::usage("the function's name is not UTF-8"))?;
        let arguments = call::read(self.arguments)?;
        block_on(async {
            let service = Service::new(self.cluster.session_as(&self.caller)?).await?;
            let arguments = call::parse(&service.interface(), &function, arguments)?;
            if self.live {
                return call::live(&service, &function, &arguments, output).await;
            }
            call::query(&service, &function, &arguments, self.raw, output).await
        })
    }
}

/// Returns the data as a string if it could be the name of a WIT function.
fn function_name(data: &[u8]) -> Option<&str> {
    let is_name = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'-';
    let starts_with_letter = data.first().is_some_and(u8::is_ascii_alphabetic);
    std::str::from_utf8(data).ok().filter(|_| starts_with_letter && data.iter().all(is_name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_wit_names_count_as_functions() {
        assert_eq!(function_name(b"set-capacity2"), Some("set-capacity2"));
        for other in [b"".as_slice(), b"5", b"-", b"{\"a\": 1}", b"two words", b"\xff"] {
            assert_eq!(function_name(other), None);
        }
    }
}
