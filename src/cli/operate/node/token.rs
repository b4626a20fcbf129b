//! `zraft token`: signs bearer tokens for HTTP clients that have no certificate.

use std::path::PathBuf;

use clap::Args;
use serde_json::{Value, json};

use crate::cli::common::claims;
use crate::cli::common::output::{Failure, Output};
use crate::cli::operate::node::cert::CertDir;
use crate::server::node::path_parser;
use crate::server::token::{SigningKey, TokenClaims};
use crate::tools::cert_dir::{TOKEN, read_pem};
use crate::transport::TlsFiles;

#[derive(Debug, Args)]
pub(in crate::cli) struct Token {
    /// The token's subject: the client's name, as in access lists.
    name: String,
    /// Validity in days.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
    /// Validity in minutes, instead of days.
    #[arg(long, conflicts_with = "days", value_parser = clap::value_parser!(u32).range(1..=3650 * 24 * 60))]
    minutes: Option<u32>,
    /// An additional claim. VALUE is parsed as JSON, or else taken as a string. May be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = claims::parse)]
    claim: Vec<(String, Value)>,
    /// The private signing key [default: token-key.pem in the certificate directory].
    #[arg(long, value_name = "FILE", value_parser = path_parser())]
    key: Option<PathBuf>,
    /// The issuer, for nodes with the setting `http_token_issuer` or `http_issuers`.
    #[arg(long, value_name = "TEXT")]
    issuer: Option<String>,
    /// The audience, for nodes with the setting `http_token_audience` or `http_issuers`.
    #[arg(long, value_name = "TEXT")]
    audience: Option<String>,
    #[command(flatten)]
    dir: CertDir,
}

impl Token {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        let path = self.key.unwrap_or_else(|| TlsFiles::in_folder(self.dir.path(), TOKEN).key);
        if !path.exists() {
            let reason = format!("there is no {}: create the key with `zraft cert token-key`", path.display());
            return Err(Failure::usage(reason));
        }
        let unusable = |reason| Failure::usage(format!("{}: {reason}", path.display()));
        let key = SigningKey::from_pem(&read_pem(&path)?).map_err(unusable)?;
        let mut claims =
            TokenClaims { issuer: self.issuer, audience: self.audience, ..TokenClaims::new(&self.name, self.days) };
        if let Some(minutes) = self.minutes {
            claims.expires_s = claims.issued_s + u64::from(minutes) * 60;
        }
        let further = Vec::from_iter(claims::payload(&self.claim).map_err(Failure::usage)?);
        let token = key.sign_with(&claims, &further).map_err(Failure::usage)?;
        output.result(&token, &json!({ "token": token, "client": claims.client, "expires_s": claims.expires_s }));
        Ok(())
    }
}
