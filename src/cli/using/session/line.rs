//! Parses the lines of `zraft session`.

pub(super) const HELP: &str = "\
Commands, one per line:
  write TEXT           send a command to the backend; it runs exactly once
  ephemeral TEXT       the same, but the data that it writes is removed when the session ends
  query TEXT           send a query to the backend
  watch TEXT           the same, and print a notice once the answer may have changed
  put [-e] KEY VALUE   store a value in the bundled kv backend; -e: until the session ends
  get KEY              print the value under a key
  del KEY              remove a key
  watch get KEY        print the value, and a notice once the key changes
  list [PREFIX]        print the first keys with a prefix, and their values
  watch-list [PREFIX]  the same, and print a notice once any key with the prefix changes; PREFIX ends with /
  disarm TRIGGER       disarm a trigger, by its number
  wait                 wait for a notice, unless one was printed since the last wait
  close                close the session, like the end of input";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Line {
    Write { data: String, is_ephemeral: bool },
    Query(String),
    Watch(String),
    Put { key: String, value: String, is_ephemeral: bool },
    Get(String),
    Delete(String),
    WatchGet(String),
    List { prefix: String, is_watched: bool },
    Disarm(u64),
    Wait,
    Close,
    Help,
}

impl Line {
    /// Parses a line. Returns `None` for an empty line or a comment.
    pub(super) fn parse(text: &str) -> Result<Option<Self>, String> {
        let text = text.trim();
        if text.is_empty() || text.starts_with('#') {
            return Ok(None);
        }
        let (word, rest) = split(text);
        let line = match (word, split(rest)) {
            ("write", _) => Self::Write { data: rest.to_owned(), is_ephemeral: false },
            ("ephemeral", _) => Self::Write { data: rest.to_owned(), is_ephemeral: true },
            ("query", _) => Self::Query(rest.to_owned()),
            ("watch", ("get", key)) => Self::WatchGet(one(key, "watch get KEY")?),
            ("watch", _) => Self::Watch(rest.to_owned()),
            ("put", ("-e", rest)) => Self::put(rest, true)?,
            ("put", _) => Self::put(rest, false)?,
            ("get", _) => Self::Get(one(rest, "get KEY")?),
            ("del", _) => Self::Delete(one(rest, "del KEY")?),
            ("list", (prefix, "")) => Self::List { prefix: prefix.to_owned(), is_watched: false },
            ("watch-list", (prefix, "")) => Self::List { prefix: prefix.to_owned(), is_watched: true },
            ("disarm", _) => Self::Disarm(rest.parse().map_err(|_| "usage: disarm TRIGGER (a number)".to_owned())?),
            ("wait", ("", _)) => Self::Wait,
            ("close", ("", _)) => Self::Close,
            ("help", ("", _)) => Self::Help,
            _ => return Err(format!("unknown command '{text}'; type `help` for a list of commands")),
        };
        Ok(Some(line))
    }

    fn put(rest: &str, is_ephemeral: bool) -> Result<Self, String> {
        let (key, value) = split(rest);
        if key.is_empty() {
            return Err("usage: put [-e] KEY VALUE".to_owned());
        }
        Ok(Self::Put { key: key.to_owned(), value: value.to_owned(), is_ephemeral })
    }
}

/// Splits off the first word.
fn split(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim_start())
}

fn one(word: &str, usage: &str) -> Result<String, String> {
    if word.is_empty() || word.contains(char::is_whitespace) {
        return Err(format!("usage: {usage}"));
    }
    Ok(word.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Line {
        Line::parse(text).unwrap().unwrap()
    }

    #[test]
    fn every_command_is_parsed() {
        assert_eq!(parsed("write  a b "), Line::Write { data: "a b".into(), is_ephemeral: false });
        assert_eq!(parsed("ephemeral a"), Line::Write { data: "a".into(), is_ephemeral: true });
        assert_eq!(parsed("query null"), Line::Query("null".into()));
        assert_eq!(parsed("watch null"), Line::Watch("null".into()));
        assert_eq!(parsed("watch get k"), Line::WatchGet("k".into()));
        let list = |prefix: &str, is_watched| Line::List { prefix: prefix.into(), is_watched };
        assert_eq!((parsed("list"), parsed("watch-list a/")), (list("", false), list("a/", true)));
        let put = |value: &str, is_ephemeral| Line::Put { key: "k".into(), value: value.into(), is_ephemeral };
        assert_eq!(parsed("put k some value"), put("some value", false));
        assert_eq!(parsed("put -e k v"), put("v", true));
        assert_eq!(parsed("put k"), put("", false));
        assert_eq!(parsed("disarm 3"), Line::Disarm(3));
        assert_eq!((Line::parse("  "), Line::parse("# a comment")), (Ok(None), Ok(None)));
    }

    #[test]
    fn invalid_lines_are_answered_with_the_usage() {
        for text in ["put", "put -e", "get", "get a b", "watch get", "list a b", "disarm x", "close now", "shout"] {
            let error = Line::parse(text).unwrap_err();
            assert!(error.contains("usage: ") || error.contains("`help`"), "{text}: {error}");
        }
    }
}
