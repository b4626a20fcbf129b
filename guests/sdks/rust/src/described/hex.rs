//! Bytes as lowercase hexadecimal digits.

const DIGITS: &[u8; 16] = b"0123456789abcdef";

pub(crate) fn encode(bytes: &[u8]) -> String {
    bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]).map(|digit| char::from(DIGITS[usize::from(digit)])).collect()
}

pub(crate) fn decode(text: &str) -> Option<Vec<u8>> {
    let value = |digit: &u8| (0..16).find(|value| DIGITS[usize::from(*value)] == *digit);
    text.as_bytes().chunks(2).map(|pair| Some(value(&pair[0])? << 4 | value(pair.get(1)?)?)).collect()
}
