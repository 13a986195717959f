//! The bytes of an encoded key. A job makes the key of each row several times, and frees it on another thread, so a
//! usual key needs no allocation.

use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

/// A UUID as text fits.
const INLINE_BYTES: usize = 46;

#[derive(Clone)]
pub(crate) enum KeyBytes {
    Inline { length: u8, bytes: [u8; INLINE_BYTES] },
    Shared(Arc<[u8]>),
}

impl From<&[u8]> for KeyBytes {
    #[inline]
    fn from(key: &[u8]) -> Self {
        let mut bytes = [0; INLINE_BYTES];
        let (Some(start), Ok(length)) = (bytes.get_mut(..key.len()), u8::try_from(key.len()))
        else {
            return Self::Shared(key.into());
        };
        start.copy_from_slice(key);
        Self::Inline { length, bytes }
    }
}

impl Deref for KeyBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Inline { length, bytes } => &bytes[..usize::from(*length)],
            Self::Shared(bytes) => bytes,
        }
    }
}

impl PartialEq for KeyBytes {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for KeyBytes {}

impl Hash for KeyBytes {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

impl std::fmt::Debug for KeyBytes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        (**self).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn keys_of_every_length_keep_their_bytes_and_differ_by_trailing_zeros() {
        let all: Vec<Vec<u8>> = (0..300).map(|length| vec![0; length]).collect();
        let keys: HashSet<KeyBytes> = all.iter().map(|bytes| bytes.as_slice().into()).collect();
        assert_eq!(keys.len(), all.len());
        for bytes in &all {
            let found = keys.get(&bytes.as_slice().into()).expect("a key");
            assert_eq!(**found, **bytes);
            assert_eq!(matches!(found, KeyBytes::Shared(_)), bytes.len() > INLINE_BYTES);
        }
    }
}
