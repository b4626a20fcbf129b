//! Prints the results and errors of commands, and maps errors to exit codes.

use std::fmt::Display;
use std::io::{ErrorKind, IsTerminal as _, Write as _};
use std::process::ExitCode;

use serde_json::{Value, json};

use crate::archive::ArchiveError;
use crate::cli::common::{logging, printable};
use crate::client::fleet::FleetError;
use crate::client::{
    CallError, CreateError, Doubt, EventsError, KvError, MembershipError, ServiceError, SessionError, SessionFailure,
};
use crate::protocol::{NOT_A_CALL, NodeRefusal, PeerFailure, RequestError, StreamRefusal};
use crate::server::config::SettingsError;
use crate::server::node::{ConfigError, NodeError};
use crate::service;
use crate::tools::cert_dir::CertDirError;
use crate::tools::check::CheckError;
use crate::tools::data::DataError;
use crate::tools::history::HistoryError;
use crate::tools::local::LocalError;
use crate::tools::project::ProjectError;
use crate::transport::{TlsError, TransportError};

/// The warning of a debug build, for the commands whose speed matters.
pub(in crate::cli) const UNOPTIMIZED: &str =
    "this is an unoptimized build of zraft, which is several times slower; build it with --release";

/// Prints results as text for people, or as one line of JSON for programs.
#[derive(Clone, Copy, Debug)]
pub(in crate::cli) struct Output {
    is_json: bool,
    /// The cluster that the results are about, if a command works on several.
    cluster: Option<&'static str>,
}

impl Output {
    pub(in crate::cli) fn new(is_json: bool) -> Self {
        Self { is_json, cluster: None }
    }

    /// Returns an output that adds the name of a cluster to each line, and as the key `name` to each object.
    pub(in crate::cli) fn about(self, cluster: &str) -> Self {
        // A command ends soon, and this keeps the type `Copy`.
        Self { cluster: Some(cluster.to_owned().leak()), ..self }
    }

    fn labelled(self, text: impl Display) -> String {
        let Some(cluster) = self.cluster else { return text.to_string() };
        Vec::from_iter(text.to_string().lines().map(|line| format!("{cluster}: {line}"))).join("\n")
    }

    fn print_json(self, json: &Value) {
        match (self.cluster, json) {
            (Some(cluster), Value::Object(object)) => {
                print_line(Value::from_iter(object.clone().into_iter().chain([("name".to_owned(), json!(cluster))])));
            }
            _ => print_line(json),
        }
    }

    /// Whether results are printed as JSON.
    pub(in crate::cli) fn is_json(self) -> bool {
        self.is_json
    }

    /// Prints a result, as text or as JSON.
    pub(in crate::cli) fn result(self, text: impl Display, json: &Value) {
        if self.is_json {
            self.print_json(json);
        } else {
            print_line(self.labelled(text));
        }
    }

    /// Prints one of many results. Returns false if the reader has closed the pipe.
    pub(in crate::cli) fn next_result(self, text: impl Display, json: &Value) -> bool {
        if self.is_json { print_next(json) } else { print_next(text) }
    }

    /// Prints text for people. Prints nothing if results are printed as JSON.
    pub(in crate::cli) fn say(self, text: impl Display) {
        if !self.is_json {
            print_line(self.labelled(text));
        }
    }

    /// Prints a backend's reply: its bytes and, unless `is_raw`, a newline; or as the key `reply` of `json`.
    pub(in crate::cli) fn reply(self, reply: &[u8], mut json: Value, is_raw: bool) -> Result<(), Failure> {
        if self.is_json {
            json["reply"] = bytes_as_json(reply);
            print_line(json);
            return Ok(());
        }
        print_bytes(reply, if is_raw { "" } else { "\n" })
    }

    /// Prints exactly these bytes, so that a stored file is reproduced unchanged. Adds a newline on a terminal.
    pub(in crate::cli) fn bytes(self, bytes: &[u8], json: &Value) -> Result<(), Failure> {
        if self.is_json {
            print_line(json);
            return Ok(());
        }
        print_bytes(bytes, "")
    }
}

/// Prints one of zraft's own lines, which might quote untrusted text.
fn print_line(text: impl Display) {
    // Errors do not matter: the reader, such as `head`, may have closed the pipe.
    let _ = try_print_line(text);
}

/// Prints one of many lines. Returns false if the reader has closed the pipe.
pub(in crate::cli) fn print_next(line: impl Display) -> bool {
    try_print_line(line).is_ok()
}

fn try_print_line(text: impl Display) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    match out.is_terminal() {
        true => writeln!(out, "{}", printable::for_terminal(&text.to_string())),
        false => writeln!(out, "{text}"),
    }
}

/// Prints a part of a long output, and flushes it. On a terminal, control characters are escaped.
pub(in crate::cli) fn print_text(text: &str) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    let text = if out.is_terminal() { printable::for_terminal(text) } else { text.into() };
    out.write_all(text.as_bytes())?;
    out.flush()
}

/// Prints the bytes unchanged, followed by `end`. On a terminal, control characters are escaped.
fn print_bytes(bytes: &[u8], end: &str) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    if out.is_terminal() {
        print_line(String::from_utf8_lossy(bytes));
        return Ok(());
    }
    let written = out.write_all(bytes).and_then(|()| out.write_all(end.as_bytes())).and_then(|()| out.flush());
    match written {
        // The reader, such as `head`, has closed the pipe.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => written.map_err(|error| Failure::failed(format!("cannot write the output: {error}"))),
    }
}

/// Converts UTF-8 text to a JSON string, and other bytes to `{"hex": …}`.
pub(in crate::cli) fn bytes_as_json(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => json!(text),
        Err(_) => json!({ "hex": bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>() }),
    }
}

/// Prints a line to standard error.
pub(in crate::cli) fn complain(text: impl Display) {
    let text = text.to_string();
    if std::io::stderr().is_terminal() {
        logging::print_line(&printable::for_terminal(&text));
    } else {
        logging::print_line(&text);
    }
}

/// Why a command failed, and its exit code.
#[derive(Debug)]
pub(in crate::cli) struct Failure {
    code: u8,
    message: String,
    is_shown: bool,
    is_name_taken: bool,
    /// The nodes had no such peer, or knew no leader.
    lacks_peer: bool,
}

impl Failure {
    const FAILED: u8 = 1;
    const USAGE: u8 = 2;
    const UNKNOWN: u8 = 3;
    const UNREACHABLE: u8 = 4;
    const ABSENT: u8 = 5;
    const DIFFERENT: u8 = 6;

    fn new(code: u8, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), is_shown: false, is_name_taken: false, lacks_peer: false }
    }

    /// The command failed and nothing was changed.
    pub(in crate::cli) fn failed(message: impl Into<String>) -> Self {
        Self::new(Self::FAILED, message)
    }

    /// The command made only some of its changes, or a change is still in progress.
    pub(in crate::cli) fn unfinished(message: impl Into<String>) -> Self {
        Self::new(Self::UNKNOWN, message)
    }

    /// The arguments, a configuration or a file that they name is invalid.
    pub(in crate::cli) fn usage(message: impl Into<String>) -> Self {
        Self::new(Self::USAGE, message)
    }

    /// No node could be reached in time.
    pub(in crate::cli) fn unreachable(message: impl Into<String>) -> Self {
        Self::new(Self::UNREACHABLE, message)
    }

    /// The peer, key or file does not exist.
    pub(in crate::cli) fn absent(message: impl Into<String>) -> Self {
        Self::new(Self::ABSENT, message)
    }

    /// Two builds were compared, and differ.
    pub(in crate::cli) fn different(message: impl Into<String>) -> Self {
        Self::new(Self::DIFFERENT, message)
    }

    /// The failure of a backend's command, which some refusals leave in doubt.
    pub(in crate::cli) fn of_command(error: impl Into<Self>) -> Self {
        let failure = error.into();
        match Doubt::of(&failure.message) {
            Some(doubt) => Self::unfinished(doubt.explain(&failure.message)),
            None => failure,
        }
    }

    /// Replaces the message, and keeps the exit code.
    pub(in crate::cli) fn with_message(self, message: String) -> Self {
        Self { message, ..self }
    }

    /// Adds what to do about the failure.
    pub(in crate::cli) fn with_advice(self, advice: &str) -> Self {
        Self { message: format!("{}; {advice}", self.message), ..self }
    }

    /// Whether a cluster was not created because a node has a peer of the same name.
    pub(in crate::cli) fn is_name_taken(&self) -> bool {
        self.is_name_taken
    }

    /// Whether the request has reached no peer that could serve it.
    pub(in crate::cli) fn is_unrouted(&self) -> bool {
        !self.is_shown && (self.lacks_peer || self.code == Self::UNREACHABLE)
    }

    /// Whether the command might have changed something.
    pub(in crate::cli) fn is_unfinished(&self) -> bool {
        self.code == Self::UNKNOWN
    }

    /// Marks the failure as already printed.
    pub(in crate::cli) fn shown(self) -> Self {
        Self { is_shown: true, ..self }
    }

    pub(in crate::cli) fn report(mut self, output: Output) -> ExitCode {
        self.show(output);
        ExitCode::from(self.code)
    }

    /// Prints the failure, unless it was printed before.
    pub(in crate::cli) fn show(&mut self, output: Output) {
        if std::mem::replace(&mut self.is_shown, true) {
            return;
        }
        if output.is_json {
            output.print_json(&json!({ "error": self.message, "exit_code": self.code }));
        }
        complain(output.labelled(format_args!("error: {}", self.message)));
    }
}

impl Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

fn lacks_peer(error: &RequestError) -> bool {
    matches!(error, RequestError::NoSuchPeer { .. } | RequestError::NoLeader | RequestError::NotLeader { .. })
}

impl From<SessionError> for Failure {
    fn from(error: SessionError) -> Self {
        let code = match &error {
            SessionError::Refused(_) | SessionError::Failed(_) => Self::FAILED,
            SessionError::NoPeers => Self::USAGE,
            SessionError::Unknown(_) => Self::UNKNOWN,
            SessionError::AllFailed(_) | SessionError::Timeout { .. } | SessionError::Call(_) => Self::UNREACHABLE,
        };
        let lacks_peer = matches!(&error, SessionError::Failed(error) if lacks_peer(error));
        Self { lacks_peer, ..Self::new(code, error.to_string()) }
    }
}

impl From<SessionFailure> for Failure {
    fn from(failure: SessionFailure) -> Self {
        let code = match &failure {
            SessionFailure::Refused(reason) if reason.starts_with(NOT_A_CALL) => {
                return Self::failed("the cluster runs a service, so use `zraft call` or `zraft query`");
            }
            SessionFailure::Refused(_)
            | SessionFailure::Skipped { .. }
            | SessionFailure::Denied(_)
            | SessionFailure::Ended(_)
            | SessionFailure::NotRun(_)
            | SessionFailure::TooManyTriggers
            | SessionFailure::Failed(_) => Self::FAILED,
            SessionFailure::TooLarge { .. } | SessionFailure::NoPeers => Self::USAGE,
            SessionFailure::Unanswered { .. }
            | SessionFailure::Unknown(_)
            | SessionFailure::ReplyLost
            | SessionFailure::Dropped => Self::UNKNOWN,
            SessionFailure::Timeout { .. } | SessionFailure::AllFailed(_) => Self::UNREACHABLE,
        };
        Self::new(code, failure.to_string())
    }
}

impl From<CreateError> for Failure {
    fn from(error: CreateError) -> Self {
        let code = match &error {
            CreateError::Peers(_) | CreateError::Refused(_) => Self::FAILED,
            CreateError::Unreachable(_) => Self::UNREACHABLE,
            CreateError::Unknown(_) => Self::UNKNOWN,
            CreateError::NoPeers => Self::USAGE,
        };
        let is_taken =
            |it: &PeerFailure| matches!(NodeRefusal::decode(&it.reason), Some(NodeRefusal::NameTaken { .. }));
        let is_name_taken = matches!(&error, CreateError::Peers(failures) if failures.iter().any(is_taken));
        Self { is_name_taken, ..Self::new(code, error.to_string()) }
    }
}

impl From<MembershipError> for Failure {
    fn from(error: MembershipError) -> Self {
        let code = match &error {
            MembershipError::NotChanged(refusal) if refusal.has_begun() => Self::UNKNOWN,
            MembershipError::NotChanged(_) => Self::FAILED,
            MembershipError::Failed(RequestError::NoSuchPeer { .. }) => Self::ABSENT,
            MembershipError::Failed(RequestError::PartlyDeleted { .. } | RequestError::Unknown) => Self::UNKNOWN,
            MembershipError::Failed(_) => Self::FAILED,
            MembershipError::Unknown(_) => Self::UNKNOWN,
            MembershipError::Timeout { .. } | MembershipError::Call(_) => Self::UNREACHABLE,
        };
        let lacks_peer = matches!(&error, MembershipError::Failed(error) if lacks_peer(error));
        Self { lacks_peer, ..Self::new(code, error.to_string()) }
    }
}

impl From<FleetError> for Failure {
    fn from(error: FleetError) -> Self {
        let code = match error {
            FleetError::Membership(error) => return error.into(),
            FleetError::Call(CallError::Absent(RequestError::PermissionDenied { .. })) => Self::FAILED,
            FleetError::Call(_) | FleetError::Unavailable(_) => Self::UNREACHABLE,
            FleetError::NoFleet(_) | FleetError::TooFewGiven { .. } | FleetError::Name(_) => Self::USAGE,
            FleetError::NoSuchNode(_) | FleetError::NoSuchCluster(_) => Self::ABSENT,
            FleetError::Exists(_) | FleetError::Ambiguous(_) | FleetError::Placement(_) | FleetError::Outdated => {
                Self::FAILED
            }
        };
        Self { is_name_taken: matches!(error, FleetError::Exists(_)), ..Self::new(code, error.to_string()) }
    }
}

impl From<KvError> for Failure {
    fn from(error: KvError) -> Self {
        match error {
            KvError::Session(error) => error.into(),
            KvError::InSession(failure) => failure.into(),
            KvError::Malformed(_) | KvError::Mismatched => Self::failed(error.to_string()),
        }
    }
}

impl From<ServiceError> for Failure {
    fn from(error: ServiceError) -> Self {
        match error {
            ServiceError::Session(error) => error.into(),
            ServiceError::NoSuchFunction { .. } | ServiceError::Arguments(_) => Self::usage(error.to_string()),
            ServiceError::RequestIdReused => Self::unfinished(error.to_string()),
            ServiceError::Returned(_)
            | ServiceError::Refused(_)
            | ServiceError::InterfaceChanged
            | ServiceError::Malformed(_) => Self::failed(error.to_string()),
        }
    }
}

impl From<EventsError> for Failure {
    fn from(error: EventsError) -> Self {
        match error {
            EventsError::Session(error) => error.into(),
            EventsError::Refused(StreamRefusal::Expired(expiry)) => Self::absent(format!(
                "the cursor has expired: {expiry}; start again with `--after start` or `--after now`, or for a table \
                 with `zraft data export`"
            )),
            EventsError::Refused(StreamRefusal::NoSuchStream) => Self::absent(error.to_string()),
            EventsError::Refused(_) => Self::failed(error.to_string()),
        }
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        Self::new(Self::UNREACHABLE, error.to_string())
    }
}

impl From<ArchiveError> for Failure {
    fn from(error: ArchiveError) -> Self {
        Self::failed(error.to_string())
    }
}

impl From<HistoryError> for Failure {
    fn from(error: HistoryError) -> Self {
        match error {
            HistoryError::NotCovered(reason) => Self::absent(reason),
            HistoryError::NoRows(reason) => Self::usage(reason),
            HistoryError::Export(error) => error.into(),
            HistoryError::Archive(error) => {
                Self::failed(error.to_string()).with_advice("`zraft archive verify` checks the whole archive")
            }
            error @ HistoryError::Diverged { .. } => Self::failed(error.to_string())
                .with_advice("`zraft replay` and `zraft create` continue regardless with --ignore-chain"),
            error @ HistoryError::Apply { .. } => {
                Self::failed(error.to_string()).with_advice("an earlier moment for --to or --at avoids that")
            }
            error @ HistoryError::Refused { .. } => Self::failed(error.to_string()).with_advice(
                "pass --migrate or --drop as for an upgrade, or leave out earlier builds with --from last-upgrade",
            ),
            error => Self::failed(error.to_string()),
        }
    }
}

impl From<service::StoreError> for Failure {
    fn from(error: service::StoreError) -> Self {
        HistoryError::State(error).into()
    }
}

impl From<ProjectError> for Failure {
    fn from(error: ProjectError) -> Self {
        match error {
            ProjectError::Usage(message) => Self::usage(message),
            ProjectError::Failed(message) => Self::failed(message),
        }
    }
}

impl From<CheckError> for Failure {
    fn from(error: CheckError) -> Self {
        match error {
            CheckError::Plan(message) => Self::usage(message),
            CheckError::Failed(message) => Self::failed(message),
        }
    }
}

impl From<DataError> for Failure {
    fn from(error: DataError) -> Self {
        match error {
            DataError::Usage(_) | DataError::CsvNeedsTable => Self::usage(error.to_string()),
            DataError::Absent(message) => Self::absent(message),
            DataError::Failed(message) => Self::failed(message),
            DataError::Store(error) => error.into(),
            DataError::Metadata(_) => Self::unfinished(error.to_string()),
        }
    }
}

impl From<LocalError> for Failure {
    fn from(error: LocalError) -> Self {
        match error {
            LocalError::CertDir(error) => error.into(),
            LocalError::Tls(error) => error.into(),
            LocalError::Transport(error) => error.into(),
            LocalError::Node(error) => error.into(),
            LocalError::Setup(message) => Self::failed(message),
        }
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        Self::usage(error.to_string())
    }
}

impl From<SettingsError> for Failure {
    fn from(error: SettingsError) -> Self {
        match error {
            SettingsError::Invalid(error) => error.into(),
            // A service manager does not restart a node after a usage error.
            SettingsError::Network(error) => Self::failed(error.to_string()),
        }
    }
}

impl From<CertDirError> for Failure {
    fn from(error: CertDirError) -> Self {
        Self::usage(error.to_string())
    }
}

impl From<TlsError> for Failure {
    fn from(error: TlsError) -> Self {
        Self::usage(error.to_string())
    }
}

impl From<TransportError> for Failure {
    fn from(error: TransportError) -> Self {
        Self::failed(error.to_string())
    }
}

impl From<NodeError> for Failure {
    fn from(error: NodeError) -> Self {
        Self::failed(error.to_string())
    }
}
