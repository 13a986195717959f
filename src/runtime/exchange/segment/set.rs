//! The value of an object in a chain that ships a set: its elements as one value, in the one order
//! that there is. Pure; knows nothing of blocks.
//!
//! # Definitions
//! A *set value* is a blob: its elements one after the other, each as [`crate::db::encode`] writes a
//! value (a tag byte, then i64 LE, f64 bits LE, or u64 LE length and bytes). The empty set is the
//! empty blob. In a file it is stored in columns ([`crate::exchange::segment::block`]), never as this blob.
//!
//! Elements ascend strictly: INTEGER and REAL by what they are (an INTEGER before an equal REAL, -0.0
//! before 0.0), then TEXT, then BLOB, both by their bytes. NULL and NaN are no elements.
//!
//! An element of a recreated object is a BLOB: [`LATER_LIFE`], the life that its dot names (u32 BE), and the encoded
//! element.
//!
//! # Invariants
//! Equal sets have equal set values, whoever made them. Dots are no part of it.

use std::cmp::Ordering;

use rusqlite::types::ValueRef;

use crate::db::{Datum, decode, encoded, order};
use crate::exchange::digest::dot::Life;

/// How an element of a later life begins.
pub(super) const LATER_LIFE: &[u8] = b"\0dotfill life";

/// Returns an element of `life` as a set value holds it.
pub fn join_life(element: Datum, life: Life) -> Datum {
    if life == Life::FIRST {
        return element;
    }
    Datum::Blob([LATER_LIFE, &life.0.to_be_bytes(), &encoded(&[element])].concat())
}

/// Whether [`split_life`] may find a life in an element of a set value.
pub fn is_of_later_life(shipped: ValueRef<'_>) -> bool {
    matches!(shipped, ValueRef::Blob(bytes) if bytes.starts_with(LATER_LIFE))
}

/// Reverses [`join_life`].
pub fn split_life(shipped: Datum) -> (Datum, Life) {
    let split = || {
        let bytes = shipped.as_ref().as_blob().ok()?.strip_prefix(LATER_LIFE)?;
        let (life, element) = bytes.split_first_chunk()?;
        Some((decode(element)?.0.into(), Life(u32::from_be_bytes(*life))))
    };
    split().unwrap_or((shipped, Life::FIRST))
}

/// The set value of these elements, in any order, each once.
pub fn set_value(mut elements: Vec<Datum>) -> Vec<u8> {
    elements.sort_by(|a, b| order(a.as_ref(), b.as_ref()));
    encoded(&elements)
}

/// The elements of a set value, in order; `None` where the bytes are none.
pub fn set_elements(value: &[u8]) -> Option<Vec<Datum>> {
    let mut elements = Vec::new();
    each_element(value, |element| elements.push(element.into()))?;
    Some(elements)
}

/// Hands out the elements of a set value in order, as many as there are before what is none; returns
/// how many, or `None` where the bytes are no set value.
pub fn each_element<'v>(mut value: &'v [u8], mut take: impl FnMut(ValueRef<'v>)) -> Option<usize> {
    let (mut count, mut last) = (0, ValueRef::Null);
    while !value.is_empty() {
        let (element, rest) = decode(value)?;
        let is_nan = matches!(element, ValueRef::Real(real) if real.is_nan());
        // A NULL comes after nothing, and before everything.
        if is_nan || order(last, element) != Ordering::Less {
            return None;
        }
        take(element);
        (count, last, value) = (count + 1, element, rest);
    }
    Some(count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn text(text: &str) -> Datum {
        Datum::Text(text.into())
    }

    fn ascending() -> Vec<Datum> {
        vec![
            Datum::Real(f64::NEG_INFINITY),
            Datum::Real(-9.3e18),
            Datum::Integer(i64::MIN),
            Datum::Real(-9_223_372_036_854_775_808.0),
            Datum::Real(-1.5),
            Datum::Integer(-1),
            Datum::Real(-1.0),
            Datum::Real(-0.5),
            Datum::Integer(0),
            Datum::Real(-0.0),
            Datum::Real(0.0),
            Datum::Real(0.5),
            Datum::Integer(1),
            Datum::Real(1.0),
            Datum::Integer((1 << 53) + 1),
            Datum::Integer(i64::MAX),
            Datum::Real(9_223_372_036_854_775_808.0),
            text(""),
            text("a"),
            text("ab"),
            text("b"),
            Datum::Blob(Vec::new()),
            Datum::Blob(vec![0]),
        ]
    }

    #[test]
    fn elements_of_all_classes_have_one_order() {
        let all = ascending();
        let value = set_value(all.clone());
        assert_eq!(set_elements(&value), Some(all.clone()));
        assert_eq!(set_value(all.iter().rev().cloned().collect()), value);
        for (i, a) in all.iter().enumerate() {
            for (j, b) in all.iter().enumerate() {
                assert_eq!(order(a.as_ref(), b.as_ref()), i.cmp(&j), "{a} {b}");
            }
        }
    }

    #[test]
    fn what_is_no_set_value_is_not_read() {
        let no = [
            encoded(&[text("b"), text("a")]),
            encoded(&[text("a"), text("a")]),
            encoded(&[Datum::Null]),
            encoded(&[Datum::Real(f64::NAN)]),
            encoded(&[Datum::Real(1.0), Datum::Integer(1)]),
            vec![3],
            vec![9, 0],
        ];
        for bytes in no {
            assert_eq!(set_elements(&bytes), None, "{bytes:?}");
        }
        assert_eq!(set_elements(&[]), Some(Vec::new()));
    }

    proptest! {
        #[test]
        fn sets_are_read_back(words in proptest::collection::btree_set("[a-c]{0,4}", 0..9)) {
            let elements: Vec<Datum> = words.iter().map(|word| text(word)).collect();
            prop_assert_eq!(set_elements(&set_value(elements.clone())), Some(elements));
        }
    }
}
