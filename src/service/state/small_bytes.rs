//! Values that are stored inline if they are short. An allocation that lives until the next commit costs several CPU
//! cache misses, and more than copying a short value at each read.

use bytes::Bytes;

/// With its length and the tag, an inline value is one word larger than [`Bytes`].
const INLINE_BYTES: usize = 38;

#[derive(Clone)]
pub(in crate::service) enum SmallBytes {
    Inline { length: u8, padded: [u8; INLINE_BYTES] },
    Shared(Bytes),
}

impl SmallBytes {
    pub(in crate::service) fn len(&self) -> usize {
        match self {
            Self::Inline { length, .. } => usize::from(*length),
            Self::Shared(bytes) => bytes.len(),
        }
    }

    pub(in crate::service) fn to_bytes(&self) -> Bytes {
        match self {
            Self::Inline { padded, .. } => Bytes::copy_from_slice(&padded[..self.len()]),
            Self::Shared(bytes) => bytes.clone(),
        }
    }
}

impl From<Bytes> for SmallBytes {
    fn from(bytes: Bytes) -> Self {
        let mut padded = [0; INLINE_BYTES];
        let Some(used) = padded.get_mut(..bytes.len()) else { return Self::Shared(bytes) };
        used.copy_from_slice(&bytes);
        Self::Inline { length: bytes.len() as u8, padded }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_any_length_come_back_unchanged() {
        for length in 0..=255 {
            let bytes: Bytes = (0..length).collect();
            let stored = SmallBytes::from(bytes.clone());
            assert_eq!((stored.len(), stored.to_bytes()), (bytes.len(), bytes));
        }
    }
}
