//! Sorts and collects short lists, such as those of tables or triggers.
//!
//! The standard library compiles several kilobytes of loops for each call of its sort. This one is
//! compiled once. It allocates, so rows are sorted with the standard library.

use std::cmp::Ordering;

pub trait SortFew<T> {
    /// Like [`slice::sort_by_key`]: items with equal keys keep their order.
    fn sort_few_by_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);
}

impl<T> SortFew<T> for [T] {
    fn sort_few_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        let mut targets = ranks(self.len(), &mut |a, b| key(&self[a]).cmp(&key(&self[b])));
        for at in 0..targets.len() {
            while targets[at] != at {
                let target = targets[at];
                self.swap(at, target);
                targets.swap(at, target);
            }
        }
    }
}

pub trait CollectFew: Iterator + Sized {
    /// Like [`Iterator::collect`], which compiles a sort for each kind of `BTreeSet`, and for each call that makes a `BTreeMap`.
    fn collect_few<C: Default + Extend<Self::Item>>(self) -> C {
        let mut all = C::default();
        all.extend(self);
        all
    }
}

impl<I: Iterator> CollectFew for I {}

/// For each of `count` items, its position in the sorted list.
fn ranks(count: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut order: Vec<usize> = (0..count).collect();
    order.sort_by(|a, b| compare(*a, *b));
    let mut ranks = vec![0; count];
    for (rank, at) in order.into_iter().enumerate() {
        ranks[at] = rank;
    }
    ranks
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::SortFew;

    proptest! {
        #[test]
        fn the_order_is_that_of_a_stable_sort(mut items: Vec<(u8, u8)>) {
            let mut expected = items.clone();
            expected.sort_by_key(|item| item.0 / 16);
            items.sort_few_by_key(|item| item.0 / 16);
            prop_assert_eq!(items, expected);
        }
    }
}
