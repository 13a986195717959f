//! Which table drives an inner join: each row of the result is traced to one of its rows.
//!
//! Every choice gives the same rows. It only decides how many of them a write affects.

use super::super::model::Part;
use super::catalog::Catalog;
use crate::lineage::facts::DriverChoice;

impl Catalog<'_> {
    /// Moves the item that the stored choices prefer to the front of `items`, and notes the choices that remain.
    pub fn choose_driver<'p>(&mut self, items: &mut [usize], parts: impl Fn(usize) -> &'p [Part]) {
        let table = |item| Some(self.sources[parts(item).iter().find_map(Part::root)?].table.sql());
        for at in 1..items.len() {
            let (Some(other), Some(first)) = (table(items[at]), table(items[0])) else { continue };
            let choice = DriverChoice::new(&other, &first);
            if self.facts.drivers.contains(&choice) {
                items[..=at].rotate_right(1);
            } else if !self.other_drivers.contains(&choice) {
                self.other_drivers.push(choice);
            }
        }
    }
}
