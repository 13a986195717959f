//! The databases that `plan` examines, and the estimate for all of them.
//!
//! Sizes are very uneven, so the databases are divided into classes of similar size, and one stands for each
//! class. A very large one is a class of its own.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::cli::files::File;
use crate::cli::units::float;
use crate::db::{beside, file_bytes};

/// The number of databases that `plan` examines to estimate all.
const SAMPLED_DATABASES: usize = 20;

/// The databases for which one stands.
#[derive(Clone, Copy, Debug)]
struct Class {
    files: usize,
    /// Their size as a multiple of its own.
    weight: f64,
}

/// The rows, bytes of disk and seconds that `plan` expects.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    pub rows: f64,
    pub file_bytes: f64,
    pub seconds: f64,
}

#[derive(Default)]
pub(super) struct Sample {
    classes: HashMap<PathBuf, Class>,
    /// The number of all databases.
    pub all: usize,
    /// What was found in each examined database.
    planned: Vec<(Class, Totals)>,
}

impl Sample {
    /// Keeps some of `files`, the same ones every time, and all that are missing.
    pub fn take(files: &mut Vec<File>) -> Self {
        let all = files.len();
        let bytes = |file: &File| file.size + file_bytes(&beside(&file.path, "-wal"));
        let existing = files.extract_if(.., |file| file.size > 0);
        let mut sized: Vec<(u64, File)> = existing.map(|file| (bytes(&file), file)).collect();
        sized.sort_by_cached_key(|(bytes, file)| (*bytes, file.place()));

        let mut classes = HashMap::new();
        for class in divide(&sized).into_iter().rev() {
            let (own, file) = &class[class.len() / 2];
            let weight = float(class.iter().map(|(bytes, _)| bytes).sum()) / float(*own);
            classes.insert(file.path.clone(), Class { files: class.len(), weight });
            files.push(file.clone());
        }
        Self { classes, all, planned: Vec::new() }
    }

    /// Adds the JSON of a database's plan.
    pub fn add(&mut self, db: &Path, about: &Value) {
        let Some(class) = self.classes.get(db) else { return };
        let mut own = Totals::default();
        let steps = about["migrations"].as_array().into_iter().flatten();
        for [rows, file_bytes, seconds] in steps.chain([about]).flat_map(planned) {
            own.rows += rows;
            own.file_bytes += file_bytes;
            own.seconds += seconds;
        }
        self.planned.push((*class, own));
    }

    /// The estimate for all databases, if `at_once` of them make progress at a time. Those without a plan count
    /// as average ones.
    pub fn totals(&self, at_once: usize) -> Totals {
        let covered: usize = self.planned.iter().map(|(class, _)| class.files).sum();
        let scale = float(self.all as u64) / float(covered.max(1) as u64);
        let sum = |part: fn(&Totals) -> f64| {
            self.planned.iter().fold(0.0, |sum, (class, own)| sum + class.weight * part(own))
                * scale
        };
        let longest = self.planned.iter().fold(0.0, |most, (_, own)| own.seconds.max(most));
        Totals {
            rows: sum(|own| own.rows),
            file_bytes: sum(|own| own.file_bytes),
            seconds: (sum(|own| own.seconds) / float(at_once as u64)).max(longest),
        }
    }
}

/// Divides databases that are sorted by size into at most [`SAMPLED_DATABASES`] classes. The class that is split
/// next is the one in which a single database could misjudge the most bytes.
fn divide(sized: &[(u64, File)]) -> Vec<&[(u64, File)]> {
    let range = |class: &[(u64, File)]| (class[0].0, class[class.len() - 1].0);
    let mut classes = Vec::from_iter((!sized.is_empty()).then_some(sized));
    while classes.len() < SAMPLED_DATABASES.min(sized.len()) {
        let doubt = |at: &usize| {
            let (count, (least, most)) = (classes[*at].len(), range(classes[*at]));
            (count as u128 * u128::from(most - least), count)
        };
        let at = (0..classes.len()).max_by_key(doubt).unwrap_or_default();
        let (class, (least, most)) = (classes[at], range(classes[at]));
        let middle = if least == most {
            class.len() / 2
        } else {
            class.partition_point(|(bytes, _)| *bytes <= least.midpoint(most))
        };
        let (smaller, larger) = class.split_at(middle);
        classes[at] = larger;
        classes.insert(at, smaller);
    }
    classes
}

/// The rows, bytes of disk and seconds of each change, index and statement in the JSON of a plan.
fn planned(about: &Value) -> impl Iterator<Item = [f64; 3]> {
    let each = |key| about[key].as_array().into_iter().flatten();
    let changes = each("changes").filter_map(|change| {
        let cost = change["costs"].as_array()?.iter().find(|cost| cost["chosen"] == true)?;
        Some([&change["rows"], &cost["file_bytes"], &cost["seconds"]])
    });
    let indexes =
        each("indexes").map(|one| [&one["rows"], &one["file_bytes"], &one["lock_seconds"]]);
    let statements =
        each("statements").map(|one| [&one["rows_total"], &one["undo_bytes"], &one["seconds"]]);
    let all = changes.chain(indexes).chain(statements);
    all.map(|numbers| numbers.map(|number| number.as_f64().unwrap_or(0.0)))
}
