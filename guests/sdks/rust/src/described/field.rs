//! Finds a field in an encoded record without decoding it, for a small part of the fuel.

use super::format::tag;

/// Returns the encoded value of a record's field. Equal results mean equal values.
///
/// Returns `None` if that is not easy to tell: for example if the value has parts, or refers to an earlier name.
pub(crate) fn simple_field<'a>(record: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let mut rest = record.strip_prefix(&[tag::MAP])?;
    loop {
        let (key, value) = (take_value(&mut rest)?, take_value(&mut rest)?);
        if matches!(key, [tag::NEW_NAME, tag::SMALL..=u8::MAX, text @ ..] if text == name.as_bytes()) {
            let tag = value.iter().find(|tag| **tag != tag::SOME)?;
            return (!matches!(*tag, tag::SEQ | tag::MAP | tag::NAME)).then_some(value);
        }
    }
}

/// Takes the bytes of the next value, unless the enclosing map ends.
fn take_value<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut rest = *bytes;
    let mut depth = 0_u32;
    loop {
        match *rest.split_off_first()? {
            tag::SOME | tag::NAME => continue,
            tag::SEQ | tag::MAP => depth += 1,
            tag::END => depth = depth.checked_sub(1)?,
            tag => {
                let length = take_length(tag, &mut rest)?;
                rest = rest.get(length..)?;
            }
        }
        if depth == 0 {
            return bytes.split_off(..bytes.len() - rest.len());
        }
    }
}

/// Returns how many bytes a value without parts has after its tag, and after its length if that is stored.
fn take_length(tag: u8, bytes: &mut &[u8]) -> Option<usize> {
    Some(match tag {
        tag::SMALL.. | tag::UNIT | tag::NONE | tag::FALSE | tag::TRUE => 0,
        tag::U8..=tag::U128 => 1 << (tag - tag::U8),
        tag::F32 | tag::CHAR => 4,
        tag::I64 | tag::F64 => 8,
        tag::I128 => 16,
        tag::STR | tag::BYTES | tag::NEW_NAME | tag::PACKED => match *bytes.split_off_first()? {
            small @ tag::SMALL.. => usize::from(small - tag::SMALL),
            wide @ tag::U8..=tag::U32 => {
                let digits = bytes.split_off(..1 << (wide - tag::U8))?;
                digits.iter().rfold(0, |length, digit| length << 8 | usize::from(*digit))
            }
            _ => return None,
        },
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use serde::Serialize;

    use super::*;
    use crate::described::write;

    #[derive(Serialize)]
    struct Pair<A, B> {
        first: A,
        second: B,
    }

    #[derive(Serialize)]
    enum State {
        Open,
    }

    fn second(first: impl Serialize, second: impl Serialize) -> Option<Vec<u8>> {
        let record = write(&Pair { first, second }, &[]).unwrap();
        assert_eq!(simple_field(&record, "third"), None);
        assert_eq!(simple_field(&record[..record.len() - 2], "second"), None);
        simple_field(&record, "second").map(<[u8]>::to_vec)
    }

    #[test]
    fn a_field_is_found_after_values_of_every_kind() {
        let numbers = (1, 200, 300, 70_000, u64::MAX, u128::MAX, -1, i128::MIN, 0.0_f32, 0.0, 'x');
        let texts = [0, 200, 300, 70_000].map(|length| "\0".repeat(length));
        let others = ((), None::<u8>, Some(true), false, vec![200_u8; 3], [State::Open, State::Open], Ok::<_, ()>(1));
        assert_eq!(second((numbers, texts, others), Some("tea")), write(&Some("tea"), &[]).ok());
        assert_eq!(second(Some(1), State::Open), write(&State::Open, &[]).ok());
    }

    #[test]
    fn what_depends_on_earlier_names_is_not_found() {
        assert_eq!(second(State::Open, Some(State::Open)), None);
        assert_eq!(second(State::Open, [State::Open]), None);
        assert_eq!(second(Pair { first: 1, second: 2 }, 3), None);
    }
}
