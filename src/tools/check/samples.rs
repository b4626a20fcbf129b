//! The steps of a check: read from a file of samples, or random.

use std::collections::BTreeMap;

use bytes::Bytes;
use data_encoding::{BASE64, HEXLOWER_PERMISSIVE};
use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha12Rng;

use crate::access::{ANONYMOUS, is_client_name};

/// Maximum size of a random command or query, in bytes.
const MAX_RANDOM_BYTES: usize = 64;

/// The number of sessions in random steps.
pub(super) const RANDOM_SESSIONS: u32 = 4;

/// A step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Write(Bytes),
    Open(String),
    Ephemeral(String, Bytes),
    End(String),
    Query(Bytes),
    Wait(u64),
    /// A wait that runs no timers.
    Skip(u64),
    /// A step of the client with this name in access lists, or of an administrator.
    As(Option<String>, Box<Step>),
}

impl Step {
    pub(super) fn is_query(&self) -> bool {
        match self {
            Self::As(_, step) => step.is_query(),
            step => matches!(step, Self::Query(_)),
        }
    }
}

/// A line that names the caller of the following steps: a client, or an administrator.
type Named = Option<String>;

/// Reads a file of samples.
pub(super) fn parse(text: &str) -> Result<Vec<Step>, String> {
    let mut steps = Vec::new();
    let mut sessions = BTreeMap::new();
    let mut caller = None;
    for (number, line) in text.lines().enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }

        let in_line = |error| format!("line {}: {error}", number + 1);
        match parse_caller(line).map_err(in_line)? {
            Some(named) => caller = Some(named),
            None => {
                let step = parse_line(line).and_then(|step| with_caller(step, &caller, &mut sessions));
                steps.push(step.map_err(in_line)?);
            }
        }
    }
    Ok(steps)
}

/// Returns `None` if the line names no caller.
fn parse_caller(line: &str) -> Result<Option<Named>, String> {
    Ok(Some(match split(line) {
        ("user", name) if is_client_name(name) => Some(name.to_owned()),
        ("user", name) => return Err(format!("'{name}' is not the name of a user")),
        ("anonymous", "") => Some(ANONYMOUS.to_owned()),
        ("admin", "") => None,
        (word @ ("anonymous" | "admin"), _) => return Err(format!("'{word}' takes a line of its own")),
        _ => return Ok(None),
    }))
}

fn parse_line(line: &str) -> Result<Step, String> {
    let (word, rest) = split(line);
    let name = |name: &str| match name {
        "" => Err(format!("'{word}' needs the name of a session")),
        name => Ok(name.to_owned()),
    };
    let ms = || rest.parse().map_err(|_| format!("'{rest}' is not a number of milliseconds"));
    Ok(match word {
        "write" => Step::Write(parse_data(rest)?),
        "session" => Step::Open(name(rest)?),
        "ephemeral" => {
            let (session, data) = split(rest);
            Step::Ephemeral(name(session)?, parse_data(data)?)
        }
        "end" => Step::End(name(rest)?),
        "query" => Step::Query(parse_data(rest)?),
        "wait" => Step::Wait(ms()?),
        "skip" => Step::Skip(ms()?),
        _ => {
            return Err(format!(
                "unknown step '{word}'; use write, session, ephemeral, end, query, wait, skip, user, anonymous or admin"
            ));
        }
    })
}

/// Splits off the first word.
pub(super) fn split(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim_start())
}

fn parse_data(text: &str) -> Result<Bytes, String> {
    if let Some(hex) = text.strip_prefix("hex:") {
        let decoded = HEXLOWER_PERMISSIVE.decode(hex.as_bytes()).map(Bytes::from);
        return decoded.map_err(|error| format!("'{hex}' is not hexadecimal: {error}"));
    }
    if let Some(base64) = text.strip_prefix("base64:") {
        let decoded = BASE64.decode(base64.as_bytes()).map(Bytes::from);
        return decoded.map_err(|error| format!("'{base64}' is not base64: {error}"));
    }
    Ok(Bytes::copy_from_slice(text.as_bytes()))
}

/// Gives a step its caller, so that it can run in any order. `open` has the sessions, which keep their first caller.
fn with_caller(step: Step, caller: &Option<Named>, open: &mut BTreeMap<String, Option<Named>>) -> Result<Step, String> {
    let caller = match &step {
        Step::Open(name) if open.contains_key(name) => return Err(format!("session '{name}' is open already")),
        Step::Open(name) | Step::Ephemeral(name, _) => open.entry(name.clone()).or_insert_with(|| caller.clone()),
        Step::End(name) if open.remove(name).is_none() => return Err(format!("session '{name}' is not open")),
        Step::Write(_) | Step::Query(_) => caller,
        Step::End(_) | Step::Wait(_) | Step::Skip(_) | Step::As(..) => &None,
    };
    Ok(match caller {
        Some(named) => Step::As(named.clone(), Box::new(step)),
        None => step,
    })
}

/// Draws `count` random samples, in random order and with repetitions.
pub(super) fn draw(samples: &[Step], count: usize, rng: &mut ChaCha12Rng) -> Vec<Step> {
    (0..count).filter_map(|_| samples.choose(rng).cloned()).collect()
}

/// Creates `count` steps with random bytes.
pub(super) fn random_steps(count: usize, rng: &mut ChaCha12Rng) -> Vec<Step> {
    let random_step = |_| {
        let session = format!("session {}", rng.random_range(0..RANDOM_SESSIONS));
        match rng.random_range(0..20) {
            0 => Step::End(session),
            1..6 => Step::Ephemeral(session, random_bytes(rng)),
            6..9 => Step::Query(random_bytes(rng)),
            9 => Step::Wait(rng.random_range(0..100_000)),
            _ => Step::Write(random_bytes(rng)),
        }
    };
    (0..count).map(random_step).collect()
}

pub(super) fn random_bytes(rng: &mut ChaCha12Rng) -> Bytes {
    let length = rng.random_range(0..=MAX_RANDOM_BYTES);
    (0..length).map(|_| rng.random::<u8>()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    fn data(bytes: &[u8]) -> Bytes {
        Bytes::copy_from_slice(bytes)
    }

    #[test]
    fn every_step_is_parsed() {
        let text = "# some\nwrite  put a 1 \n\nsession s\nephemeral s hex:00fF\nephemeral t\nend s\nquery base64:AP8=\nwait 7\n";
        let expected = [
            Step::Write(data(b"put a 1")),
            Step::Open("s".to_owned()),
            Step::Ephemeral("s".to_owned(), data(&[0, 255])),
            Step::Ephemeral("t".to_owned(), data(b"")),
            Step::End("s".to_owned()),
            Step::Query(data(&[0, 255])),
            Step::Wait(7),
        ];
        assert_eq!(parse(text).as_deref(), Ok(&expected[..]));
    }

    #[test]
    fn a_caller_holds_for_the_following_steps_and_stays_with_its_session() {
        let steps = parse("write a\nuser ann\nsession s\nanonymous\nquery b\nephemeral s c\nadmin\nwrite d").unwrap();
        let by = |client: Option<&str>, step| Step::As(client.map(str::to_owned), Box::new(step));
        let expected = [
            Step::Write(data(b"a")),
            by(Some("ann"), Step::Open("s".to_owned())),
            by(Some(ANONYMOUS), Step::Query(data(b"b"))),
            by(Some("ann"), Step::Ephemeral("s".to_owned(), data(b"c"))),
            by(None, Step::Write(data(b"d"))),
        ];
        assert_eq!(steps, expected);
    }

    #[test]
    fn errors_name_the_line() {
        for (text, expected) in [
            ("write a\nshout", "line 2: unknown step 'shout'"),
            ("write hex:0", "line 1: '0' is not hexadecimal"),
            ("query base64:A", "line 1: 'A' is not base64"),
            ("end s", "line 1: session 's' is not open"),
            ("session s\nsession s", "line 2: session 's' is open already"),
            ("ephemeral", "line 1: 'ephemeral' needs the name of a session"),
            ("user two words", "line 1: 'two words' is not the name of a user"),
            ("admin write a", "line 1: 'admin' takes a line of its own"),
            ("wait long", "line 1: 'long' is not a number"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.starts_with(expected), "{text}: {error}");
        }
    }

    #[test]
    fn random_steps_depend_only_on_the_seed() {
        let random_steps = |seed| random_steps(100, &mut ChaCha12Rng::seed_from_u64(seed));
        assert_eq!(random_steps(1), random_steps(1));
        assert_ne!(random_steps(1), random_steps(2));
        let samples = parse("write a\nquery b").unwrap();
        let drawn = draw(&samples, 100, &mut ChaCha12Rng::seed_from_u64(1));
        assert_eq!(drawn.len(), 100);
        assert!(samples.iter().all(|sample| drawn.contains(sample)));
        assert_eq!(draw(&[], 100, &mut ChaCha12Rng::seed_from_u64(1)), []);
    }
}
