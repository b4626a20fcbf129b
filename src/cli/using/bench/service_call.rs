//! The service call that `zraft bench --service` sends repeatedly.

use serde_json::Value;

use crate::cli::using::call::parse_one;
use crate::client::{Prepared, Service};

/// The placeholder for the number of a key.
const KEY: &str = "{}";

/// A function, and its arguments as on the command line.
#[derive(Clone, Debug)]
pub(super) struct ServiceCall {
    function: String,
    arguments: Vec<String>,
}

impl ServiceCall {
    /// Returns `None` if `words` is empty.
    pub(super) fn new(words: &[String]) -> Option<Self> {
        let (function, arguments) = words.split_first()?;
        Some(Self { function: function.clone(), arguments: arguments.to_vec() })
    }

    /// Encodes the call for one key.
    pub(super) fn prepare(&self, service: &Service, key: u64) -> Result<Prepared, String> {
        service.prepare(&self.function, &self.arguments(key)?).map_err(|error| error.to_string())
    }

    fn arguments(&self, key: u64) -> Result<Value, String> {
        let key = key.to_string();
        self.arguments.iter().map(|argument| parse_one(argument.replace(KEY, &key))).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_key_has_arguments_of_its_own() {
        let words = ["hold", "event-{}", "{}", "2", "{\"id\": {}}"].map(str::to_owned);
        let call = ServiceCall::new(&words).unwrap();
        assert_eq!(call.arguments(17), Ok(json!(["event-17", 17, 2, { "id": 17 }])));
        assert!(ServiceCall::new(&["hold".to_owned(), "[{}".to_owned()]).unwrap().arguments(1).is_err());
        assert!(ServiceCall::new(&[]).is_none());
    }
}
