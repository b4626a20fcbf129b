//! `zraft call`, and `zraft query` for services: typed functions with JSON as arguments and results.

use std::ffi::OsString;

use clap::Args;
use serde_json::{Value, json};

use crate::cli::connect::Cluster;
use crate::cli::input::bytes_of;
use crate::cli::output::{Failure, Output};
use crate::cli::runtime::block_on;
use crate::cli::signals::Signals;
use crate::client::{LiveAnswer, Service};

#[derive(Debug, Args)]
pub(super) struct Call {
    #[command(flatten)]
    cluster: Cluster,
    /// The function's name.
    function: String,
    /// The function's arguments, each as JSON; `-` reads one from standard input. An argument that is not valid JSON is
    /// passed as a string.
    #[arg(value_name = "ARGUMENT", allow_hyphen_values = true)]
    arguments: Vec<OsString>,
    /// Run the call exactly once: a retry with the same ID prints the original result. By default, the cluster
    /// remembers IDs for ten minutes.
    #[arg(long, value_name = "ID")]
    request_id: Option<String>,
}

impl Call {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        let arguments = parse(self.arguments)?;
        block_on(async {
            let service = Service::new(self.cluster.session()?).await?;
            let called = service.call(&self.function, &arguments, self.request_id.as_deref()).await?;
            output.result(&called.result, &json!({ "index": called.index.0, "result": called.result }));
            Ok(())
        })
    }
}

/// Calls a function as a query and prints its result.
pub(super) async fn query(
    service: &Service,
    function: &str,
    arguments: &Value,
    is_raw: bool,
    output: Output,
) -> Result<(), Failure> {
    let result = service.query(function, arguments).await?;
    let json = json!({ "result": result });
    if is_raw {
        return output.bytes(result.to_string().as_bytes(), &json);
    }
    output.result(&result, &json);
    Ok(())
}

/// Prints the result of a function now and after each change, until a signal arrives or the reader closes the pipe.
pub(super) async fn live(service: &Service, function: &str, arguments: &Value, output: Output) -> Result<(), Failure> {
    let mut signals = Signals::listen()?;
    let mut live = service.live(function, arguments).await?;
    loop {
        let LiveAnswer { index, result } = tokio::select! {
            answer = live.next() => answer?,
            () = signals.received() => return Ok(()),
        };
        if !output.next_result(&result, &json!({ "index": index.0, "result": result })) {
            return Ok(());
        }
    }
}

/// Converts command-line arguments to a JSON array. They are checked against the function's types later.
pub(super) fn parse(arguments: Vec<OsString>) -> Result<Value, Failure> {
    let parsed = arguments.into_iter().map(|argument| {
        let text = String::from_utf8(bytes_of(argument)?)
            .map_err(|_| Failure::usage("an argument is not UTF-8: pass bytes as a base64 string"))?;
        parse_one(text).map_err(Failure::usage)
    });
    parsed.collect::<Result<_, _>>().map(Value::Array)
}

pub(super) fn parse_one(text: String) -> Result<Value, String> {
    match serde_json::from_str(&text) {
        Ok(value) => Ok(value),
        // An argument that starts like a list, an object or a quoted string was meant to be JSON.
        Err(error) if text.trim_start().starts_with(['"', '[', '{']) => {
            Err(format!("the argument {text} is invalid JSON: {error}"))
        }
        Err(_) => Ok(Value::String(text)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_strings_unless_they_are_json() {
        let parsed = |text: &str| parse_one(text.to_owned());
        assert_eq!(parsed("rustconf"), Ok(json!("rustconf")));
        assert_eq!(parsed("two words"), Ok(json!("two words")));
        assert_eq!(parsed("2024-12-01"), Ok(json!("2024-12-01")));
        assert_eq!(parsed(""), Ok(json!("")));
        assert_eq!(parsed("\"2\""), Ok(json!("2")));
        assert_eq!(parsed("-2"), Ok(json!(-2)));
        assert_eq!(parsed("null"), Ok(Value::Null));
        assert_eq!(parsed(" {\"seats\": [1]}"), Ok(json!({ "seats": [1] })));
        for broken in ["\"rustconf", "[1, 2", " {seats: 1}"] {
            assert!(parsed(broken).is_err(), "{broken}");
        }
    }
}
