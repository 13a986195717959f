//! Splits a file and its schema into groups that share no table, index, view or trigger.
//!
//! A slice creates and alters only the tables of its own groups. Otherwise a file that rebuilds many tables would rebuild
//! all of them for each one. Any word that equals the name of an object counts as a use of it, so groups err on the large side.

use std::collections::{BTreeSet, HashMap};

use super::plan::Plan;
use crate::analyse::rehearse::Step;
use crate::lineage::index_types::ObjectId;
use crate::lineage::{Kind, Operation, Role};
use crate::migration::script::ParsedSql;

/// The beginnings of the names by which SQL can read a table without naming it.
const CATALOGS: [&str; 3] = ["sqlite_", "pragma_", "dbstat"];

/// One group. The default is that of a file which is not split.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Group(usize);

/// The groups of the operations and the names of a plan.
#[derive(Clone, Debug, Default)]
pub(crate) struct Groups {
    /// The members are the operations by their numbers, and then these names, in lower case.
    names: HashMap<String, usize>,
    /// For each member, an earlier one of its group, or itself if it is the first.
    earlier: Vec<usize>,
}

impl Groups {
    /// A file is split only if it uses nothing but ordinary tables, and never reads the catalog.
    pub fn of(plan: &Plan, steps: &[Step]) -> Self {
        let is_ordinary = plan.objects.iter().all(|one| matches!(one.kind, Kind::Table));
        let may_gain = is_ordinary && plan.copies.len() > 1;
        may_gain.then(|| Self::split(plan, steps)).flatten().unwrap_or_default()
    }

    fn split(plan: &Plan, steps: &[Step]) -> Option<Self> {
        let names = all_names(plan, steps);
        let mut groups = Self {
            earlier: (0..plan.operations.len() + names.len()).collect(),
            names: names.into_iter().zip(plan.operations.len()..).collect(),
        };
        for one in &plan.definitions {
            groups.join_words(groups.member(&one.name)?, &ParsedSql::new(&*one.sql))?;
        }
        for (at, operation) in plan.operations.iter().enumerate() {
            groups.join_words(at, &steps[operation.step].sql)?;
            for object in objects_of(operation) {
                groups.join(at, groups.member(&plan.objects[object].name)?);
            }
        }
        Some(groups)
    }

    pub fn of_operation(&self, at: usize) -> Group {
        if self.earlier.is_empty() { Group::default() } else { Group(self.first(at)) }
    }

    /// The group of a table, an index, a view or a trigger of the plan.
    pub fn of_name(&self, name: &str) -> Group {
        self.member(name).map_or_default(|member| Group(self.first(member)))
    }

    fn member(&self, name: &str) -> Option<usize> {
        self.names.get(&name.to_ascii_lowercase()).copied()
    }

    fn first(&self, mut member: usize) -> usize {
        while self.earlier[member] != member {
            member = self.earlier[member];
        }
        member
    }

    fn join(&mut self, one: usize, other: usize) {
        let (left, right) = (self.first(one), self.first(other));
        for member in [one, other, left, right] {
            self.earlier[member] = left.min(right);
        }
    }

    /// Joins `member` with everything that `sql` names. `None` if it may use more than that.
    fn join_words(&mut self, member: usize, sql: &ParsedSql) -> Option<()> {
        let tokens = (!sql.is_malformed()).then(|| sql.tokens())?;
        for word in tokens.all().map(|at| tokens.name(at).to_ascii_lowercase()) {
            if CATALOGS.iter().any(|prefix| word.starts_with(prefix)) {
                return None;
            }
            if let Some(&named) = self.names.get(&word) {
                self.join(member, named);
            }
        }
        Some(())
    }
}

/// Every name that an object has before, during or after the file, in lower case.
fn all_names(plan: &Plan, steps: &[Step]) -> BTreeSet<String> {
    let given = steps.iter().filter_map(Step::given_name);
    let objects = plan.objects.iter().map(|one| one.name.clone());
    let former = plan.definitions.iter().map(|one| one.name.clone());
    given.chain(objects).chain(former).map(|name| name.to_ascii_lowercase()).collect()
}

fn objects_of(operation: &Operation) -> Vec<ObjectId> {
    match &operation.role {
        Role::Rows(rows) => rows.reads.union(&rows.writes).copied().collect(),
        Role::Define { object, .. }
        | Role::DropTable { object }
        | Role::StandIn { object }
        | Role::CreateIndex { object, .. }
        | Role::DropIndex { object, .. } => vec![*object],
        Role::Create(_) | Role::Drop => Vec::new(),
    }
}
