//! Calls for a node's HTTP listener. Anybody can send it JSON, so neither arguments nor answers become trees of values.

use bytes::Bytes;

use crate::client::Written;
use crate::client::typed::service::prepared::malformed;
use crate::client::typed::service::{Arguments, CallKind, Live, Prepared, Service, ServiceError};
use crate::interface::Function;
use crate::interface::json::{AnswerText, CompactJson, MAX_JSON_TEXT_BYTES};
use crate::protocol::MAX_DATA_BYTES;
use crate::types::Index;

impl Service {
    /// Like [`call`](Self::call).
    pub(crate) async fn call_text(
        &self,
        function: &str,
        arguments: CompactJson,
        request_id: Option<&str>,
    ) -> Result<(Index, AnswerText), ServiceError> {
        let (call, written) = self.run_command(function, &Arguments::Untrusted(arguments), request_id).await?;
        Ok((written.index, call.read_text(&written.reply)?))
    }

    /// Like [`query`](Self::query).
    pub(crate) async fn query_text(&self, function: &str, arguments: CompactJson) -> Result<AnswerText, ServiceError> {
        let (call, answer) = self.run(function, &Arguments::Untrusted(arguments), CallKind::Query).await?;
        call.read_text(&answer.reply)
    }

    /// Like [`live`](Self::live).
    pub(crate) async fn live_text(&self, function: &str, arguments: CompactJson) -> Result<Live, ServiceError> {
        self.live_with(function, Arguments::Untrusted(arguments)).await
    }

    /// Like [`prepare`](Self::prepare).
    pub(crate) fn prepare_text(&self, function: &str, arguments: CompactJson) -> Result<Prepared, ServiceError> {
        Prepared::new(self.interface(), function, &Arguments::Untrusted(arguments))
    }

    /// Like [`read_earlier`](Self::read_earlier).
    pub(crate) async fn read_earlier_text(
        &self,
        function: &str,
        written: &Written,
    ) -> Result<AnswerText, ServiceError> {
        read_text(&self.function_at(function, written.index).await?, &written.reply)
    }
}

impl Prepared {
    /// Like [`read`](Self::read).
    pub(crate) fn read_text(&self, reply: &Bytes) -> Result<AnswerText, ServiceError> {
        read_text(self.function(), reply)
    }
}

impl ServiceError {
    /// The arguments exceed the limit of a call. This type is exhaustive, so that cannot be a variant of its own.
    pub(super) fn too_large() -> Self {
        Self::Arguments(too_large_reason())
    }

    pub(crate) fn is_too_large(&self) -> bool {
        matches!(self, Self::Arguments(reason) if *reason == too_large_reason())
    }
}

fn too_large_reason() -> String {
    format!("the encoded arguments exceed the limit of {MAX_DATA_BYTES} bytes for a command or a query")
}

fn read_text(function: &Function, reply: &Bytes) -> Result<AnswerText, ServiceError> {
    function.answer_to_text(reply, MAX_JSON_TEXT_BYTES).map_err(malformed)
}
