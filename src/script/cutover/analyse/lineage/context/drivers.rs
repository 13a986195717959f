//! Which table drives an inner join: each row of the result is traced to one of its rows.
//!
//! Every choice gives the same rows. It only decides how many of them a write affects.

use super::super::model::Part;
use super::catalog::Catalog;
use crate::script::ledger::cutover::Sizes;

const PREFIX: &str = "_dotfill_driver ";

/// Says that one table drives its joins with another, in place of that one. The text is its key in the stored sizes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DriverChoice(pub String);

impl DriverChoice {
    /// Applies it to the plans that are made with `sizes`. The entry is too large to be counted again.
    pub fn store(&self, sizes: &mut Sizes) {
        sizes.insert(self.0.clone(), 1 << 32);
    }

    pub fn stored(sizes: &Sizes) -> Vec<Self> {
        sizes.keys().filter(|key| key.starts_with(PREFIX)).cloned().map(Self).collect()
    }
}

impl Catalog<'_> {
    /// Moves the item that the stored choices prefer to the front of `items`, and notes the choices that remain.
    pub fn choose_driver<'p>(&mut self, items: &mut [usize], parts: impl Fn(usize) -> &'p [Part]) {
        let table = |item| Some(self.sources[parts(item).iter().find_map(Part::root)?].table.sql());
        for at in 1..items.len() {
            let (Some(other), Some(first)) = (table(items[at]), table(items[0])) else { continue };
            let choice = DriverChoice(format!("{PREFIX}{other} for {first}"));
            if self.sizes.contains_key(&choice.0) {
                items[..=at].rotate_right(1);
            } else if !self.other_drivers.contains(&choice) {
                self.other_drivers.push(choice);
            }
        }
    }
}
