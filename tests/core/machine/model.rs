//! A reference model of the machine and its sessions. It is as simple as possible: it applies entries one at a time and
//! never forgets anything.

use std::collections::BTreeMap;

use zraft::access::{Access, AccessControl, AccessDenied, AccessList, AccessRefusal};
use zraft::feature_level::FeatureLevel;
use zraft::machine::{Command, Key, Outcome, SessionTerms};
use zraft::protocol::{CommandError, CommandReply, SessionEnd, SessionRefusal};
use zraft::raft::{Entry, Payload};
use zraft::settings::Settings;
use zraft::types::{Index, SessionId};

use super::dropped_reply;
use super::replica::{Row, Table};

/// A session, open or ended.
struct Session {
    id: SessionId,
    terms: SessionTerms,
    /// The replies to commands 1, 2, 3 and so on, with the entries that ran them.
    replies: Vec<(Index, CommandReply)>,
    acked_up_to: u64,
    has_ended: bool,
}

struct Pair {
    key: String,
    value: String,
    owner: Option<SessionId>,
    end_ms: Option<u64>,
}

pub struct Model {
    settings: Settings,
    sessions: Vec<Session>,
    pairs: Vec<Pair>,
    access: AccessControl,
    level: FeatureLevel,
    once: Vec<WriteOnce>,
    now_ms: u64,
}

/// A write with a request ID that has run.
struct WriteOnce {
    /// The client's identity and the request ID.
    key: (String, String),
    data: Vec<u8>,
    index: Index,
    reply: CommandReply,
}

impl Model {
    pub fn new(settings: Settings) -> Self {
        let (access, level) = (AccessControl::default(), FeatureLevel::FIRST);
        Self { settings, sessions: Vec::new(), pairs: Vec::new(), access, level, once: Vec::new(), now_ms: 0 }
    }

    /// Returns all sessions that were ever opened, each with the number of commands that it has run.
    pub fn sessions(&self) -> impl Iterator<Item = (SessionId, u64)> {
        self.sessions.iter().map(|session| (session.id, session.replies.len() as u64))
    }

    /// Returns the table of open sessions that a snapshot should contain.
    pub fn table(&self) -> Table {
        let row = |session: &Session| Row {
            terms: session.terms.clone(),
            next: session.replies.len() as u64 + 1,
            acked_up_to: session.acked_up_to,
            replies: (1..).zip(session.replies.clone()).filter(|(seq, _)| *seq > session.acked_up_to).collect(),
        };
        self.sessions.iter().filter(|session| !session.has_ended).map(|session| (session.id, row(session))).collect()
    }

    /// Returns the expected answer to a query.
    pub fn answer(&self) -> String {
        let pairs: BTreeMap<_, _> = self.pairs.iter().map(|pair| (&pair.key, (&pair.value, pair.owner))).collect();
        let show = |(key, (value, owner)): (&String, (&String, Option<SessionId>))| match owner {
            None => format!("{key}={value}"),
            Some(session) => format!("{key}={value} of session {session}"),
        };
        pairs.into_iter().map(show).collect::<Vec<_>>().join(", ")
    }

    /// Applies an entry. Returns the expected outcome and the keys that it changes.
    pub fn apply(&mut self, entry: &Entry) -> (Outcome, Vec<Key>) {
        self.now_ms = entry.time_ms;
        let (outcome, changed) = match &entry.payload {
            Payload::Data(data) => self.execute(entry.index, Command::decode(data).expect("a command")),
            _ => (Outcome::Nothing, vec![]),
        };
        (outcome, changed.into_iter().map(Key::from).collect())
    }

    /// Returns the access list.
    pub fn access(&self) -> &AccessControl {
        &self.access
    }

    fn check(&self, client: &str, needed: Access) -> Result<(), AccessDenied> {
        let client = client.trim_start_matches("zraft://client/");
        let named = self.access.list.named.iter().find(|(name, _)| *name == client);
        let has = named.map_or(self.access.list.default, |(_, access)| Some(*access));
        let enough: &[Access] = match needed {
            Access::Read => &[Access::Read, Access::Write, Access::Admin],
            Access::Write => &[Access::Write, Access::Admin],
            Access::Admin => &[Access::Admin],
        };
        let may = has.is_some_and(|has| enough.contains(&has));
        if may { Ok(()) } else { Err(AccessDenied { client: client.to_owned(), needed }) }
    }

    fn set_access(&mut self, index: Index, by: Option<&str>, expected: Index, list: AccessList) -> Outcome {
        if let Some(Err(denied)) = by.map(|client| self.check(client, Access::Admin)) {
            return Outcome::Denied(denied);
        }
        let now = self.access.set_at;
        if expected != now {
            return Outcome::AccessNotSet(AccessRefusal::Changed { now });
        }
        self.access = AccessControl { list, set_at: index };
        Outcome::AccessSet(self.access.clone())
    }

    fn count_of(&self, identity: &str) -> u64 {
        let open = self.sessions.iter().filter(|session| !session.has_ended && session.terms.identity == identity);
        open.count() as u64
    }

    fn execute(&mut self, index: Index, command: Command) -> (Outcome, Vec<String>) {
        let open = self.sessions.iter().filter(|session| !session.has_ended).count() as u64;
        match command {
            Command::Write { data } => {
                let (reply, changed) = self.run(None, &data);
                (Outcome::Written(reply), changed)
            }
            Command::WithClaims { write, .. } => self.execute(index, *write),
            Command::WriteBy { client, data } => match self.check(&client, Access::Write) {
                Ok(()) => self.execute(index, Command::Write { data }),
                Err(denied) => (Outcome::Written(Err(CommandError::Denied(denied))), vec![]),
            },
            Command::SetAccess { by, expected, list } => {
                (self.set_access(index, by.as_deref(), expected, list), vec![])
            }
            Command::SetSeed { .. } | Command::HandOver { .. } => {
                unreachable!("the unit tests of the machine have this command")
            }
            Command::ChangeSettings { .. }
            | Command::ChangeTimer { .. }
            | Command::Import { .. }
            | Command::Outside { .. }
            | Command::WriteData { .. } => {
                unreachable!("the stories in tests/machine have this command")
            }
            Command::RaiseLevel { level } => {
                self.level = self.level.max(level);
                (Outcome::Level(self.level), vec![])
            }
            Command::OpenSession(SessionTerms { ref identity, .. }) if self.check(identity, Access::Read).is_err() => {
                (Outcome::Denied(self.check(identity, Access::Read).expect_err("it may not")), vec![])
            }
            Command::OpenSession(_) if open >= self.settings.max_sessions => {
                (Outcome::Refused(SessionRefusal::TooManySessions), vec![])
            }
            Command::OpenSession(SessionTerms { ref identity, .. })
                if self.count_of(identity) >= self.settings.max_sessions_per_identity =>
            {
                (Outcome::Refused(SessionRefusal::TooManyOfIdentity), vec![])
            }
            Command::OpenSession(terms) => {
                let (id, opened) = (SessionId(index.0), Outcome::Opened(terms.clone()));
                self.sessions.push(Session { id, terms, replies: Vec::new(), acked_up_to: 0, has_ended: false });
                (opened, vec![])
            }
            Command::SessionWrite { session, seq, acked_up_to, is_ephemeral, data } => {
                self.acknowledge(session, acked_up_to);
                let owner = is_ephemeral.then_some(session);
                match self.check_seq(session, seq) {
                    Err(refusal) => (Outcome::Refused(refusal), vec![]),
                    Ok(Some((index, reply))) => (Outcome::Answered { session, seq, index, reply }, vec![]),
                    Ok(None) => {
                        let identity = self.find(session).expect("it is open").terms.identity.clone();
                        let (reply, changed) = match self.check(&identity, Access::Write) {
                            Ok(()) => self.run(owner, &data),
                            Err(denied) => (Err(CommandError::Denied(denied)), vec![]),
                        };
                        self.find(session).expect("it is open").replies.push((index, reply.clone()));
                        (Outcome::Answered { session, seq, index, reply }, changed)
                    }
                }
            }
            Command::DroppedWrite { session, seq, acked_up_to } => {
                self.acknowledge(session, acked_up_to);
                match self.check_seq(session, seq) {
                    Err(refusal) => (Outcome::Refused(refusal), vec![]),
                    Ok(Some((index, reply))) => (Outcome::Answered { session, seq, index, reply }, vec![]),
                    Ok(None) => {
                        self.find(session).expect("it is open").replies.push((index, dropped_reply()));
                        (Outcome::Answered { session, seq, index, reply: dropped_reply() }, vec![])
                    }
                }
            }
            Command::WriteOnce { identity, id, data } => {
                let key = (identity, id);
                if let Some(known) = self.once.iter().find(|known| known.key == key) {
                    if known.data[..] == data[..] {
                        let reply = known.reply.clone();
                        return (Outcome::WrittenBefore { index: known.index, reply }, vec![]);
                    }
                    let reason = "this request ID was used for another command: choose a new one for each command";
                    return (Outcome::Written(Err(CommandError::Refused(reason.to_owned()))), vec![]);
                }
                if let Err(denied) = self.check(&key.0, Access::Write) {
                    return (Outcome::Written(Err(CommandError::Denied(denied))), vec![]);
                }
                let (reply, changed) = self.run(None, &data);
                self.once.push(WriteOnce { key, data: data.to_vec(), index, reply: reply.clone() });
                (Outcome::Written(reply), changed)
            }
            Command::AdvanceTime | Command::RunTimers { .. } => {
                let now_ms = self.now_ms;
                let is_over = |pair: &mut Pair| pair.end_ms.is_some_and(|end_ms| end_ms <= now_ms);
                let mut gone: Vec<_> = self.pairs.extract_if(.., is_over).map(|pair| pair.key).collect();
                gone.sort();
                (Outcome::Nothing, gone)
            }
            Command::CloseSession { session } => self.end(session, SessionEnd::Closed),
            Command::ExpireSession { session } => self.end(session, SessionEnd::Expired),
        }
    }

    fn find(&mut self, id: SessionId) -> Option<&mut Session> {
        self.sessions.iter_mut().find(|session| session.id == id && !session.has_ended)
    }

    fn acknowledge(&mut self, id: SessionId, acked_up_to: u64) {
        let Some(session) = self.find(id) else { return };
        let have_run = session.replies.len() as u64;
        let acked_up_to = if acked_up_to > have_run { have_run } else { acked_up_to };
        if acked_up_to > session.acked_up_to {
            session.acked_up_to = acked_up_to;
        }
    }

    /// Returns the stored reply if the command has already run, `None` if it should run now, or the reason to refuse
    /// it.
    fn check_seq(&mut self, id: SessionId, seq: u64) -> Result<Option<(Index, CommandReply)>, SessionRefusal> {
        let max_unacknowledged = self.settings.max_unacknowledged;
        let session = self.find(id).ok_or(SessionRefusal::Expired)?;
        let have_run = session.replies.len() as u64;
        if seq <= session.acked_up_to {
            return Err(SessionRefusal::AlreadyAcknowledged);
        }
        if seq <= have_run {
            let place = usize::try_from(seq - 1).expect("it has run");
            return Ok(Some(session.replies[place].clone()));
        }
        if seq != have_run + 1 {
            return Err(SessionRefusal::OutOfOrder { expected: have_run + 1 });
        }
        if have_run - session.acked_up_to == max_unacknowledged {
            return Err(SessionRefusal::TooManyUnacknowledged);
        }
        Ok(None)
    }

    fn end(&mut self, id: SessionId, end: SessionEnd) -> (Outcome, Vec<String>) {
        let Some(session) = self.find(id) else { return (Outcome::Refused(SessionRefusal::Expired), vec![]) };
        session.has_ended = true;
        let mut gone: Vec<_> = self.pairs.extract_if(.., |pair| pair.owner == Some(id)).map(|pair| pair.key).collect();
        gone.sort();
        (Outcome::Ended { session: id, end }, gone)
    }

    /// Runs a command the way the backend in `keys.rs` should.
    fn run(&mut self, owner: Option<SessionId>, data: &[u8]) -> (CommandReply, Vec<String>) {
        let text = String::from_utf8(data.to_vec()).expect("commands are text");
        let mut words = text.split(' ').map(str::to_owned);
        let (verb, key) = (words.next().expect("a verb"), words.next().expect("a key"));
        let place = self.pairs.iter().position(|pair| pair.key == key);
        let before = place.map(|place| self.pairs.remove(place).value);
        let mut end_ms = None;
        let (value, reply) = match (verb.as_str(), before) {
            ("lease", _) => {
                let value = words.next().expect("a value");
                let end = self.now_ms + words.next().unwrap().parse::<u64>().unwrap();
                end_ms = Some(end);
                (Some(value), format!("until {end}"))
            }
            ("add", before) => {
                let before: u64 = before.map_or(0, |value| value.parse().expect("only numbers are added"));
                let sum = (before + words.next().unwrap().parse::<u64>().unwrap()).to_string();
                (Some(sum.clone()), sum)
            }
            ("take", Some(before)) => (None, before),
            ("take", None) => return (Err(CommandError::Refused(format!("there is no {key}"))), vec![]),
            (other, _) => panic!("no verb {other}"),
        };
        if let Some(value) = value {
            self.pairs.push(Pair { key: key.clone(), value, owner, end_ms });
        }
        (Ok(reply.into()), vec![key])
    }
}
