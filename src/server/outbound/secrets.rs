//! Secrets in files, which can be replaced while the node runs.

use std::fmt;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use data_encoding::{BASE64, BASE64_NOPAD};

use crate::util::permission;
use crate::util::task;
use crate::util::text_file;

/// A file is read again once its contents are this old.
pub(super) const MAX_AGE: Duration = Duration::from_secs(1);

/// Maximum size of a file, in bytes.
pub(super) const MAX_SECRET_FILE_BYTES: usize = 16 << 10;

/// Maximum number of keys in a file. Each costs a signature.
const MAX_KEYS: usize = 8;

/// Shorter text would be guessed, and redacting it would damage responses.
const MIN_SECRET_BYTES: usize = 8;

/// Begins a secret of Standard Webhooks.
const KEY_PREFIX: &str = "whsec_";

/// The columns at which `openssl` and `base64` wrap their output.
const WRAP_COLUMNS: [usize; 2] = [64, 76];

/// What a file contains.
#[derive(Clone, Copy, Debug)]
pub(super) enum SecretFormat {
    /// One line, for a header.
    HeaderValue,
    /// One line, which follows `Bearer` in a header.
    BearerToken,
    /// One line, which must pass this check.
    Url(fn(&str) -> Result<(), String>),
    /// A key in each line, as text.
    Text,
    /// A key in each line, as Standard Webhooks writes it.
    Base64,
}

/// The contents of a file.
pub(super) struct Secrets {
    /// The lines as they are written, without comments.
    pub(super) lines: Vec<String>,
    pub(super) keys: Vec<Vec<u8>>,
    /// How doubtful lines were read, since the operator might have meant them otherwise.
    warning: Option<&'static str>,
}

/// A file with secrets.
pub(super) struct SecretFile {
    path: PathBuf,
    format: SecretFormat,
    cache: Mutex<(Instant, Arc<Secrets>)>,
}

impl SecretFile {
    /// Reads the file for the first time. Blocks on the file system.
    pub(super) fn new(path: PathBuf, format: SecretFormat) -> Result<Self, String> {
        let cache = Mutex::new((Instant::now(), Arc::new(read(&path, format)?)));
        Ok(Self { path, format, cache })
    }

    /// The current secrets. Those of a file that has become unreadable are not used: an operator might have revoked them.
    pub(super) async fn get(&self) -> Result<Arc<Secrets>, String> {
        let cache = || self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        let (read_at, secrets) = cache().clone();
        if read_at.elapsed() < MAX_AGE {
            return Ok(secrets);
        }

        let (path, format, read_at) = (self.path.clone(), self.format, Instant::now());
        let reading = task::spawn_blocking(move || read(&path, format));
        let secrets = Arc::new(reading.await.map_err(|_| "the node is stopping".to_owned())??);
        let (_, earlier) = std::mem::replace(&mut *cache(), (read_at, Arc::clone(&secrets)));
        if (earlier.warning != secrets.warning || earlier.lines != secrets.lines)
            && let Some(warning) = self.warning()
        {
            tracing::warn!("{warning}");
        }
        Ok(secrets)
    }

    /// What was doubtful when the file was last read. It quotes nothing of the contents.
    pub(super) fn warning(&self) -> Option<String> {
        let (_, secrets) = &*self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        Some(format!("{}: {}", self.path.display(), secrets.warning?))
    }
}

impl fmt::Debug for SecretFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecretFile").field("path", &self.path).finish_non_exhaustive()
    }
}

fn read(path: &Path, format: SecretFormat) -> Result<Secrets, String> {
    let parse = || {
        let mut bytes = Vec::new();
        let read =
            std::fs::File::open(path).and_then(|it| it.take(MAX_SECRET_FILE_BYTES as u64 + 1).read_to_end(&mut bytes));
        if read.map_err(|error| permission::explain(path, error).to_string())? > MAX_SECRET_FILE_BYTES {
            return Err(format!("it has more than {MAX_SECRET_FILE_BYTES} bytes"));
        }
        parse(&text_file::decode(&bytes)?, format)
    };
    parse().map_err(|reason| {
        if looks_like_a_secret(path) && !path.exists() {
            return "the setting must name a file that holds the secret, and there is no such file".to_owned();
        }
        format!("the secret in {} cannot be used: {reason}", path.display())
    })
}

/// Whether somebody might have written the secret itself in place of the name of its file.
fn looks_like_a_secret(path: &Path) -> bool {
    let is_random = |part: &str| part.len() >= 16 && part.contains(|c: char| c.is_ascii_digit());
    path.file_name().is_some_and(|name| name.to_string_lossy().split('.').any(is_random))
}

fn parse(text: &str, format: SecretFormat) -> Result<Secrets, String> {
    let mut lines: Vec<_> = text.lines().map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned).collect();
    let warning = remove_comments(&mut lines);
    if let Some(reason) = warning
        && lines.is_empty()
    {
        return match format {
            // Version 0.3.0 starts with such a file, so this one must too. Without a key, no signature is valid.
            SecretFormat::Text => Ok(Secrets { lines, keys: Vec::new(), warning }),
            _ => Err(reason.to_owned()),
        };
    }

    // Any text can be a secret, so a likely mistake alone is no reason to refuse it.
    match (parse_keys(&lines, format), likely_mistake(&lines, format)) {
        (Ok(keys), mistake) => Ok(Secrets { lines, keys, warning: mistake.or(warning) }),
        (Err(reason), Some(mistake)) => Err(format!("{reason}; {mistake}")),
        (Err(reason), None) => Err(reason),
    }
}

fn parse_keys(lines: &[String], format: SecretFormat) -> Result<Vec<Vec<u8>>, String> {
    let is_for_header = matches!(format, SecretFormat::HeaderValue | SecretFormat::BearerToken);
    let max_lines = if is_for_header || matches!(format, SecretFormat::Url(_)) { 1 } else { MAX_KEYS };
    if lines.is_empty() || lines.len() > max_lines {
        return Err(format!("it has {} lines, and needs at least one and at most {max_lines}", lines.len()));
    }

    let key = |line: &String| match format {
        _ if line.len() < MIN_SECRET_BYTES => Err(format!("a secret needs at least {MIN_SECRET_BYTES} characters")),
        _ if is_for_header && !line.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ') => {
            Err("a header can have only visible ASCII characters and spaces".to_owned())
        }
        SecretFormat::HeaderValue | SecretFormat::BearerToken | SecretFormat::Text => Ok(line.clone().into_bytes()),
        SecretFormat::Url(check) => check(line).map(|()| line.clone().into_bytes()),
        SecretFormat::Base64 => {
            let encoded = line.strip_prefix(KEY_PREFIX).unwrap_or(line).as_bytes();
            let key = BASE64.decode(encoded).or_else(|_| BASE64_NOPAD.decode(encoded)).ok();
            key.filter(|key| key.len() >= MIN_SECRET_BYTES).ok_or_else(|| {
                format!("write {KEY_PREFIX} and a key in base64, such as the output of `openssl rand -base64 32`")
            })
        }
    };
    lines.iter().map(key).collect()
}

fn likely_mistake(lines: &[String], format: SecretFormat) -> Option<&'static str> {
    let any = |test: fn(&str) -> bool| lines.iter().any(|line| test(line));
    if lines.windows(2).any(|pair| looks_wrapped(&pair[0], &pair[1])) {
        return Some("a key seems to be wrapped, but each line is a key of its own; if it is one key, join its lines");
    }
    if any(looks_like_an_assignment) {
        return Some("a line looks like NAME=VALUE, but the whole line is the secret; write only the value");
    }
    if any(is_quoted) {
        return Some("a line is in quotes, which count as part of the secret; remove them");
    }

    match format {
        SecretFormat::BearerToken if any(|line| line.contains(' ')) => {
            Some("the line has several words, and the node sends them all after 'Bearer'; write only the token")
        }
        SecretFormat::Text if any(looks_like_a_label) => Some(
            "a line looks like a label or has a remark, but each whole line is a key; put comments on lines of their \
             own, after '#'",
        ),
        _ => None,
    }
}

fn looks_wrapped(line: &str, next: &str) -> bool {
    let is_base64 = |text: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || "+/".contains(c));
    let line = line.trim_start_matches(KEY_PREFIX);
    // A whole key of 32 bytes has 64 hexadecimal digits.
    let is_hex = line.chars().all(|c| c.is_ascii_hexdigit());
    WRAP_COLUMNS.contains(&line.len()) && !is_hex && is_base64(line) && is_base64(next.trim_end_matches('='))
}

fn looks_like_an_assignment(line: &str) -> bool {
    let without_padding = line.trim_start_matches("export ").trim_end_matches('=');
    let Some((name, _)) = without_padding.split_once('=') else { return false };
    !name.is_empty() && name.trim_end().chars().all(|c| matches!(c, 'A'..='Z' | '0'..='9' | '_'))
}

fn is_quoted(line: &str) -> bool {
    let is_quote = |c: char| matches!(c, '"' | '\'' | '`' | '\u{2018}'..='\u{201e}');
    line.starts_with(is_quote) && line.ends_with(is_quote)
}

fn looks_like_a_label(line: &str) -> bool {
    let is_heading = line.ends_with(':') || (line.starts_with('[') && line.ends_with(']'));
    !line.starts_with('#') && (is_heading || line.starts_with("//") || line.contains(char::is_whitespace))
}

/// Removes the lines that begin with `#`, which would be keys that anybody can guess, and returns a warning about them.
/// A file's only line stays, since a secret may begin so.
fn remove_comments(lines: &mut Vec<String>) -> Option<&'static str> {
    let is_comment = |line: &String| line.starts_with('#');
    if !lines.iter().any(is_comment) {
        return None;
    }
    if lines.len() == 1 {
        return Some("its only line begins with '#', and is used as the secret; if it is a comment, replace it");
    }

    lines.retain(|line| !is_comment(line));
    if lines.is_empty() {
        return Some("all lines begin with '#', so it holds no secret; a secret that begins so must be the only line");
    }
    Some("lines that begin with '#' are ignored; a secret that begins so must be the only line")
}

/// Overwrites secrets in a response, for servers that repeat a request in an error or a log.
pub(super) struct Redactor(Vec<Vec<u8>>);

impl Redactor {
    /// The longest form in which a secret is recognized, in bytes.
    pub(super) const MAX_PATTERN_BYTES: usize = 3 * MAX_SECRET_FILE_BYTES;

    /// Recognizes each line, and its parts after a scheme such as `Basic`: as they are, and as JSON and URLs escape them.
    pub(super) fn new<'a>(lines: impl Iterator<Item = &'a String>) -> Self {
        let words = lines.flat_map(|line| line.split(' ').chain([line.trim_start_matches(KEY_PREFIX)]));
        let forms = words.filter(|word| word.len() >= MIN_SECRET_BYTES).flat_map(|word| {
            let json = serde_json::json!(word).to_string();
            let json = &json[1..json.len() - 1];
            let encode = |byte: u8| match byte {
                _ if byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) => char::from(byte).to_string(),
                _ => format!("%{byte:02X}"),
            };
            [word.to_owned(), json.to_owned(), json.replace('/', "\\/"), word.bytes().map(encode).collect()]
        });

        let mut patterns: Vec<_> = forms.map(String::into_bytes).collect();
        patterns.sort_unstable_by(|a, b| b.len().cmp(&a.len()).then_with(|| a.cmp(b)));
        patterns.dedup();
        Self(patterns)
    }

    /// Keeps the length, and with it the structure of the text.
    pub(super) fn redact(&self, text: &mut [u8]) {
        for pattern in &self.0 {
            let mut rest = &mut *text;
            while let Some(at) = rest.windows(pattern.len()).position(|it| it[0] == pattern[0] && it == pattern) {
                let (found, later) = rest[at..].split_at_mut(pattern.len());
                found.fill(b'*');
                rest = later;
            }
        }
    }

    /// Overwrites the beginning of a secret at the end of a text that has broken off.
    pub(super) fn redact_end(&self, text: &mut [u8]) {
        let overlap = |pattern: &Vec<u8>| (1..pattern.len()).rfind(|length| text.ends_with(&pattern[..*length]));
        let start = text.len() - self.0.iter().filter_map(overlap).max().unwrap_or(0);
        text[start..].fill(b'*');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_redacted_in_the_forms_in_which_servers_repeat_it() {
        let lines = ["Basic abc/def+gh=".to_owned(), "sk_test_123".to_owned()];
        let mut text = br#"abc/def+gh= "abc\/def+gh=" ?k=abc%2Fdef%2Bgh%3D sk_test_123sk_test_123 Basic"#.to_vec();
        Redactor::new(lines.iter()).redact(&mut text);
        assert_eq!(text, br#"*********** "************" ?k=***************** ********************** Basic"#);
    }

    #[test]
    fn a_comment_beside_a_key_is_ignored_with_a_warning() {
        for format in [SecretFormat::Text, SecretFormat::Base64, SecretFormat::HeaderValue] {
            let plain = parse("whsec_MTIzNDU2Nzg=", format).unwrap();
            let labelled = parse("# production\r\nwhsec_MTIzNDU2Nzg=\r\n  #until-march\r\n", format).unwrap();
            assert_eq!(labelled.keys, plain.keys);
            assert_eq!(plain.warning, None);
            assert!(labelled.warning.unwrap().contains("are ignored"));
        }
    }

    #[test]
    fn a_line_that_begins_like_a_comment_is_a_key_only_if_it_is_alone() {
        assert_eq!(parse("\n#8fj2-k3lq\n", SecretFormat::Text).unwrap().keys, [b"#8fj2-k3lq"]);

        let comments = "# production\n#whsec_revoked\n";
        let secrets = parse(comments, SecretFormat::Text).unwrap();
        assert!(secrets.keys.is_empty() && secrets.warning.unwrap().contains("holds no secret"));
        assert!(parse(comments, SecretFormat::HeaderValue).is_err());
        assert!(parse(comments, SecretFormat::Base64).is_err());
    }

    #[test]
    fn other_labels_stay_keys_with_a_warning() {
        for label in ["// production", "production:", "[production]", "whsec_12345678 # production"] {
            let secrets = parse(&format!("{label}\nwhsec_87654321"), SecretFormat::Text).unwrap();
            assert_eq!(secrets.keys.len(), 2);
            assert!(secrets.warning.unwrap().contains("looks like a label"), "{label}");
        }
        assert_eq!(parse("Bearer 12345678", SecretFormat::HeaderValue).unwrap().warning, None);
    }

    #[test]
    fn a_token_with_something_around_it_stays_as_it_is_with_a_warning() {
        for (line, cause) in [
            ("Bearer 12345678", "only the token"),
            ("\"12345678\"", "quotes"),
            ("SECRET=12345678", "NAME=VALUE"),
            ("export API_KEY='12345678'", "NAME=VALUE"),
        ] {
            let secrets = parse(line, SecretFormat::BearerToken).unwrap();
            assert_eq!(secrets.lines, [line]);
            assert!(secrets.warning.unwrap().contains(cause), "{line}");
        }
        assert_eq!(parse("ABCDEFGH12==", SecretFormat::BearerToken).unwrap().warning, None);
    }

    #[test]
    fn a_wrapped_key_is_recognized() {
        let key = BASE64.encode(&[7; 64]);
        for (prefix, column) in [("", 64), (KEY_PREFIX, 64), ("", 76)] {
            let wrapped = format!("{prefix}{}\n{}\n", &key[..column], &key[column..]);
            for format in [SecretFormat::Text, SecretFormat::Base64, SecretFormat::BearerToken] {
                let message = parse(&wrapped, format).map_or_else(|error| error, |it| it.warning.unwrap().to_owned());
                assert!(message.contains("join its lines"), "{message}");
            }
        }
        for whole in ["ab".repeat(32), format!("{KEY_PREFIX}{}", &key[..64])] {
            assert_eq!(parse(&format!("{whole}\n{whole}"), SecretFormat::Text).unwrap().warning, None);
        }
    }

    #[test]
    fn keys_are_read_as_people_save_them() {
        let secrets = parse(" whsec_MTIzNDU2Nzg=\r\n\nMTIzNDU2Nzg5MA\n", SecretFormat::Base64).unwrap();
        assert_eq!(secrets.keys, [&b"12345678"[..], b"1234567890"]);
        for wrong in ["", "short", "one-secret\nanother-one", "secret\u{1}secret"] {
            assert!(parse(wrong, SecretFormat::HeaderValue).is_err(), "{wrong}");
        }
    }
}
