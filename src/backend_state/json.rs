//! Converts a state to JSON while it is read.
//!
//! The types are unknown, so a value that JSON lacks becomes an object with one key that begins with `$`:
//!
//! | value | JSON |
//! |---|---|
//! | an integer that a double cannot hold | `{"$integer": "18446744073709551615"}` |
//! | a float that is not finite | `{"$float": "NaN"}`, `"Infinity"` or `"-Infinity"` |
//! | a byte string | `{"$hex": "00ff"}` |
//! | `Some` of what is `null` itself | `{"$some": null}` |
//!
//! The state's own keys get a second `$` if they begin with one. A map whose first key is no string is a list of pairs.
//! If only a later key is none, the object has already begun, so the remaining pairs go under its key `$entries`.

use std::io::{self, BufRead};

use data_encoding::HEXLOWER;

use super::tokens::{StateError, Token, Tokens};
use crate::interface::MAX_EXACT_INTEGER;
use crate::util::text::is_any_control;

/// Maximum number of open sequences and maps. Each takes a byte here, and far more of the backend's stack.
const MAX_DEPTH: usize = 16 << 20;

/// The longest character in UTF-8, in bytes.
const MAX_CHAR_BYTES: usize = 4;

/// Passes the JSON of a state to `print`, in small pieces and without a line break. After an error it is incomplete.
pub(crate) fn write_json(state: impl BufRead, print: &mut dyn FnMut(&str) -> io::Result<()>) -> Result<(), StateError> {
    let mut converter = Converter { tokens: Tokens::open(state)?, out: Printer(print), open: Vec::new() };
    let first = converter.tokens.next()?;
    converter.begin_value(first)?;
    while let Some(expected) = converter.open.pop() {
        converter.continue_with(expected)?;
    }
    converter.tokens.finish()
}

/// What comes next in an open sequence or map.
#[derive(Clone, Copy)]
enum Expected {
    FirstItem,
    Item,
    FirstKey,
    /// In an object.
    Key,
    Value,
    /// In a list of pairs.
    PairKey,
    PairValue,
    /// In the `$entries` of an object.
    EntryKey,
    EntryValue,
}

struct Converter<'a, R> {
    tokens: Tokens<R>,
    out: Printer<'a>,
    /// The innermost is last.
    open: Vec<Expected>,
}

impl<R: BufRead> Converter<'_, R> {
    /// Converts the next token of the innermost sequence or map, which stays open unless that is its end.
    fn continue_with(&mut self, expected: Expected) -> Result<(), StateError> {
        use Expected::{EntryKey, EntryValue, FirstItem, FirstKey, Item, Key, PairKey, PairValue, Value};

        let token = self.tokens.next()?;
        let (punctuation, next) = match (expected, token) {
            (FirstItem | Item, Token::End) => ("]", None),
            (FirstItem, _) => ("", Some(Item)),
            (Item, _) => (",", Some(Item)),

            (FirstKey, Token::End) => ("{}", None),
            (FirstKey, Token::Str | Token::Name(_)) => ("{", Some(Value)),
            (FirstKey, _) => ("[[", Some(PairValue)),

            (Key, Token::End) => ("}", None),
            (Key, Token::Str | Token::Name(_)) => (",", Some(Value)),
            (Key, _) => (r#","$entries":[["#, Some(EntryValue)),
            (Value, _) => (":", Some(Key)),

            (PairKey, Token::End) => ("]]", None),
            (PairKey, _) => ("],[", Some(PairValue)),
            (PairValue, _) => (",", Some(PairKey)),

            (EntryKey, Token::End) => ("]]}", None),
            (EntryKey, _) => ("],[", Some(EntryValue)),
            (EntryValue, _) => (",", Some(EntryKey)),
        };
        self.out.put(punctuation)?;

        self.open.extend(next);
        match next {
            None => Ok(()),
            Some(Value) => self.string(token, true),
            Some(_) => self.begin_value(token),
        }
    }

    /// Converts a value, or opens it if it is a sequence or a map.
    fn begin_value(&mut self, mut token: Token) -> Result<(), StateError> {
        let mut options = 0_u64;
        while token == Token::Some {
            options += 1;
            token = self.tokens.next()?;
        }

        match token {
            Token::Unit | Token::None => {
                (0..options).try_for_each(|_| self.out.put(r#"{"$some":"#))?;
                self.out.put("null")?;
                (0..options).try_for_each(|_| self.out.put("}"))?;
            }
            Token::Bool(value) => self.out.put(if value { "true" } else { "false" })?,
            Token::Unsigned(number) => self.out.integer(&number.to_string(), number)?,
            Token::Negative(number) => self.out.integer(&number.to_string(), number.unsigned_abs())?,
            // `Debug` prints the shortest digits that parse to the same float, in a syntax that JSON has.
            Token::F32(number) => self.out.float(&format!("{number:?}"), number.into())?,
            Token::F64(number) => self.out.float(&format!("{number:?}"), number)?,
            Token::Char(char) => {
                self.out.put("\"")?;
                self.out.escaped(char.encode_utf8(&mut [0; MAX_CHAR_BYTES]), false)?;
                self.out.put("\"")?;
            }
            Token::Str | Token::Name(_) => self.string(token, false)?,
            Token::Bytes => {
                self.out.put(r#"{"$hex":""#)?;
                self.tokens.read_contents(|piece| self.out.put(&HEXLOWER.encode(piece)))?;
                self.out.put(r#""}"#)?;
            }
            Token::Seq | Token::Map if self.open.len() >= MAX_DEPTH => {
                return Err(StateError::TooMany("levels of nesting"));
            }
            Token::Seq => {
                self.out.put("[")?;
                self.open.push(Expected::FirstItem);
            }
            // Its first key decides how it begins.
            Token::Map => self.open.push(Expected::FirstKey),
            Token::Some | Token::End => return Err(self.tokens.invalid("a value is missing")),
        }
        Ok(())
    }

    /// Converts a name, or the contents of a string.
    fn string(&mut self, token: Token, is_key: bool) -> Result<(), StateError> {
        self.out.put("\"")?;
        if let Token::Name(number) = token {
            self.out.escaped(self.tokens.name(number), is_key)?;
            return Ok(self.out.put("\"")?);
        }

        // A piece can end within a character. If more is left over than one can have, the string is invalid.
        let mut pending = Vec::new();
        let mut begins_key = is_key;
        self.tokens.read_contents(|piece| {
            if pending.len() < MAX_CHAR_BYTES {
                pending.extend_from_slice(piece);
                let text = pending.utf8_chunks().next().map_or("", |chunk| chunk.valid());
                self.out.escaped(text, std::mem::take(&mut begins_key))?;
                pending.drain(..text.len());
            }
            Ok(())
        })?;
        if pending.is_empty() { Ok(self.out.put("\"")?) } else { Err(self.tokens.invalid("a string is not UTF-8")) }
    }
}

struct Printer<'a>(&'a mut dyn FnMut(&str) -> io::Result<()>);

impl Printer<'_> {
    fn put(&mut self, json: &str) -> io::Result<()> {
        (self.0)(json)
    }

    fn integer(&mut self, digits: &str, magnitude: u128) -> io::Result<()> {
        if magnitude <= u128::from(MAX_EXACT_INTEGER) {
            return self.put(digits);
        }
        self.put(&format!(r#"{{"$integer":"{digits}"}}"#))
    }

    fn float(&mut self, digits: &str, number: f64) -> io::Result<()> {
        self.put(match number {
            _ if number.is_nan() => r#"{"$float":"NaN"}"#,
            f64::INFINITY => r#"{"$float":"Infinity"}"#,
            f64::NEG_INFINITY => r#"{"$float":"-Infinity"}"#,
            _ => digits,
        })
    }

    /// Prints a part of a string. It escapes more than JSON demands, so that the output is safe for a terminal.
    fn escaped(&mut self, mut text: &str, begins_key: bool) -> io::Result<()> {
        if begins_key && text.starts_with('$') {
            self.put("$")?;
        }
        while let Some((at, char)) = text.char_indices().find(|(_, it)| matches!(it, '"' | '\\') || is_any_control(*it))
        {
            self.put(&text[..at])?;
            match char {
                '"' | '\\' | '\n' | '\r' | '\t' => self.put(&char.escape_default().to_string())?,
                _ => self.put(&format!("\\u{:04x}", u32::from(char)))?,
            }
            text = &text[at + char.len_utf8()..];
        }
        self.put(text)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::backend_state::row_format::tag::{self, END, MAP, NONE, SEQ, SOME, UNIT};
    use crate::backend_state::row_format::{write_negative, write_u128, write_with_length};

    /// Converts a value twice, to show that it does not matter how the input is cut.
    fn convert(value: &[u8]) -> Result<String, String> {
        let state = [b"\xffzraft state 1\n", value].concat();
        let [whole, cut] = [state.len(), 1].map(|piece_bytes| {
            let mut json = String::new();
            let mut print = |text: &str| {
                json.push_str(text);
                Ok(())
            };
            let written = write_json(io::BufReader::with_capacity(piece_bytes, &state[..]), &mut print);
            written.map(|()| json).map_err(|error| error.to_string())
        });
        assert_eq!(whole, cut);
        whole
    }

    #[track_caller]
    fn check(value: &[u8], expected: Value) {
        assert_eq!(serde_json::from_str::<Value>(&convert(value).unwrap()).unwrap(), expected);
    }

    fn with_length(tag: u8, bytes: impl AsRef<[u8]>) -> Vec<u8> {
        let mut value = Vec::new();
        write_with_length(&mut value, tag, bytes.as_ref());
        value
    }

    fn text(text: &str) -> Vec<u8> {
        with_length(tag::STR, text)
    }

    fn integer(number: i128) -> Vec<u8> {
        let mut value = Vec::new();
        match u128::try_from(number) {
            Ok(number) => write_u128(&mut value, number),
            Err(_) => write_negative(&mut value, number),
        }
        value
    }

    fn float(number: f64) -> Vec<u8> {
        [&[tag::F64][..], &number.to_le_bytes()].concat()
    }

    fn of(tag: u8, parts: &[Vec<u8>]) -> Vec<u8> {
        [vec![tag], parts.concat(), vec![END]].concat()
    }

    #[test]
    fn records_and_variants_have_their_names() {
        let new = |name| with_length(tag::NEW_NAME, name);
        let known = |number| [vec![tag::NAME], integer(number)].concat();
        let first = of(MAP, &[new("status"), new("Open"), new("tags"), of(SEQ, &[])]);
        let second = of(MAP, &[known(0), of(MAP, &[new("Paid"), vec![tag::TRUE]]), known(2), of(SEQ, &[known(1)])]);
        let expected = json!([{ "status": "Open", "tags": [] }, { "status": { "Paid": true }, "tags": ["Open"] }]);
        check(&of(SEQ, &[first, second]), expected);
    }

    #[test]
    fn numbers_are_exact() {
        let exact = i128::from(MAX_EXACT_INTEGER);
        check(&of(SEQ, &[integer(exact), integer(-exact)]), json!([exact as i64, -exact as i64]));
        for number in [exact + 1, -exact - 1, i128::MAX, i128::MIN] {
            check(&integer(number), json!({ "$integer": number.to_string() }));
        }
        for number in [945.270_695_553_922_3, 1.0, 1e300, 5e-324] {
            check(&float(number), json!(number));
        }
        for (number, name) in [(f64::NAN, "NaN"), (f64::INFINITY, "Infinity"), (f64::NEG_INFINITY, "-Infinity")] {
            check(&float(number), json!({ "$float": name }));
        }
        assert_eq!(convert(&float(-0.0)).unwrap(), "-0.0");
        assert_eq!(convert(&[&[tag::F32][..], &0.1_f32.to_le_bytes()].concat()).unwrap(), "0.1");
    }

    #[test]
    fn nested_options_stay_apart() {
        check(&[NONE], json!(null));
        check(&[SOME, UNIT], json!({ "$some": null }));
        check(&[SOME, SOME, NONE], json!({ "$some": { "$some": null } }));
        check(&[SOME, SOME, SEQ, END], json!([]));
    }

    #[test]
    fn a_map_can_have_any_keys() {
        let [one, two] = [1, 2].map(integer);
        let pair = of(SEQ, &[one.clone(), text("a")]);
        check(&of(MAP, &[]), json!({}));
        check(&of(MAP, &[pair, one.clone(), text("b"), two.clone()]), json!([[[1, "a"], 1], ["b", 2]]));
        let mixed = of(MAP, &[text("$entries"), text("$"), one.clone(), two, text("1"), one]);
        check(&mixed, json!({ "$$entries": "$", "$entries": [[1, 2], ["1", 1]] }));
    }

    #[test]
    fn text_and_bytes_are_kept_and_control_no_terminal() {
        let original = "\"\\\n\u{0}\u{1b}[2J\u{9b}\u{202e}\u{e9}\u{1f600}$";
        check(&of(MAP, &[text(original), text(original)]), json!({ original: original }));
        assert!(!convert(&text(original)).unwrap().contains(is_any_control));
        check(&[tag::CHAR, b'"', 0, 0, 0], json!("\""));
        check(&with_length(tag::BYTES, [0, 255]), json!({ "$hex": "00ff" }));
    }

    #[test]
    fn deep_nesting_needs_no_stack() {
        const DEPTH: usize = 100_000;
        let value = [[SOME, SEQ].repeat(DEPTH), vec![END; DEPTH]].concat();
        assert_eq!(convert(&value).unwrap(), "[".repeat(DEPTH) + &"]".repeat(DEPTH));
    }

    #[test]
    fn an_invalid_state_is_an_error() {
        let whole = of(MAP, &[text("\u{e9}"), of(SEQ, &[float(1.0)])]);
        (0..whole.len()).for_each(|length| assert!(convert(&whole[..length]).is_err(), "{length}"));

        let not_utf8 = [&b"a\xc3"[..], b"\xffabcdef"].map(|bytes| with_length(tag::STR, bytes));
        let others = [vec![END], vec![SEQ, SOME, END], of(MAP, &[text("key")]), vec![UNIT, UNIT]];
        for value in not_utf8.iter().chain(&others) {
            assert!(convert(value).unwrap_err().contains("it is invalid"), "{value:?}");
        }
    }
}
