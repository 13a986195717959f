//! Refuses a mixed file if it is uncertain which table it means.
//!
//! `ensure` repeats a plain `SET search_path`, but runs no block and no function. If one of those may have changed
//! the path, a name without a schema is certain only while the database has no other table of that name.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::Range;

use serde::Deserialize;

use super::postgres::literal;
use super::sql_file::Code;
use super::table::{Dialect, TableName};
use super::wanted::Wanted;
use super::{Fault, Session};
use crate::db::quote;

/// What a statement or a function may do.
#[derive(Clone, Default)]
pub(super) struct Effect {
    pub changes_path: bool,
    pub calls: Vec<String>,
}

/// A statement that is left to the migration tool.
pub(super) struct Statement {
    /// Its `FILE:LINE`.
    pub at: String,
    pub summary: String,
    pub effect: Effect,
    /// The positions of the objects for which its change of the path would count.
    pub objects: Range<usize>,
}

/// The parts of a file that may change the search path unseen.
#[derive(Default)]
pub(super) struct Unfollowed {
    pub statements: Vec<Statement>,
    /// The functions that the file defines, which it may also drop.
    pub functions: HashMap<String, Vec<Effect>>,
}

impl From<&Code> for Effect {
    fn from(code: &Code) -> Self {
        Self { changes_path: code.may_change_path(), calls: code.calls() }
    }
}

impl Unfollowed {
    /// Notes that the file sets the path plainly before the object at `position`.
    pub fn end_at(&mut self, position: usize) {
        let open = self.statements.iter_mut().rev();
        open.take_while(|one| one.objects.end == usize::MAX)
            .for_each(|one| one.objects.end = position);
    }

    /// Whether [`Self::check`] has anything to ask about the objects `all`.
    pub fn concerns(&self, all: &[Wanted]) -> bool {
        self.statements.iter().any(|one| one.bare_names(all).next().is_some())
    }

    /// `session` has the settings of the file.
    pub fn check(&self, all: &[Wanted], session: &Session, dialect: Dialect) -> Result<(), Fault> {
        let names: BTreeSet<_> =
            all.iter().flat_map(Wanted::tables).filter_map(bare_name).collect();
        let certain = only_tables(session, &names)?;
        if certain.len() == names.len() {
            return Ok(());
        }
        let changers = self.functions_that_change(session, dialect)?;
        let changes = |one: &&Statement| {
            one.effect.changes_path || one.effect.calls.iter().any(|name| changers.contains(name))
        };
        for one in self.statements.iter().filter(changes) {
            if let Some(name) = one.bare_names(all).find(|name| !certain.contains(*name)) {
                return Err(Fault::refused(format!(
                    "{}: `{}` may change the search path in a way that ensure cannot follow, so it is \
                     uncertain which table {name:?} the file means; write its schema before that name, \
                     or a plain SET search_path after this statement",
                    one.at, one.summary
                )));
            }
        }
        Ok(())
    }

    /// The names of the functions that the statements may reach, and that may change the path.
    fn functions_that_change(
        &self,
        session: &Session,
        dialect: Dialect,
    ) -> Result<HashSet<String>, Fault> {
        let calls = self.statements.iter().flat_map(|one| one.effect.calls.clone());
        let mut open: BTreeSet<String> = calls.collect();
        let (mut asked, mut changers) = (HashSet::new(), Vec::new());
        let mut callers = HashMap::<String, Vec<String>>::new();
        while !open.is_empty() {
            let mut found =
                if dialect == Dialect::Postgres { functions(session, &open)? } else { Vec::new() };
            for name in std::mem::take(&mut open) {
                let own = self.functions.get(&name).into_iter().flatten();
                found.extend(own.map(|effect| (name.clone(), effect.clone())));
                asked.insert(name);
            }
            for (name, Effect { changes_path, calls }) in found {
                changers.extend(changes_path.then(|| name.clone()));
                for called in calls {
                    open.extend((!asked.contains(&called)).then(|| called.clone()));
                    callers.entry(called).or_default().push(name.clone());
                }
            }
        }
        let mut all = HashSet::new();
        while let Some(name) = changers.pop() {
            changers.extend(callers.remove(&name).unwrap_or_default());
            all.insert(name);
        }
        Ok(all)
    }
}

impl Statement {
    /// The tables without a schema whose meaning it may change.
    fn bare_names<'a>(&self, all: &'a [Wanted]) -> impl Iterator<Item = &'a str> + use<'a> {
        let objects = all.iter().take(self.objects.end).skip(self.objects.start);
        objects.flat_map(Wanted::tables).filter_map(bare_name)
    }
}

fn bare_name(table: &TableName) -> Option<&str> {
    if let [name] = table.parts() { Some(name) } else { None }
}

/// Those of `names` that only one table of the database has, which is on the search path.
fn only_tables(session: &Session, names: &BTreeSet<&str>) -> Result<HashSet<String>, Fault> {
    #[derive(Deserialize)]
    struct Row {
        name: String,
    }
    let sql = format!(
        "/* look for tables of one name */ SELECT relname AS name FROM pg_class
         WHERE relname IN ({}) AND relkind IN ('r', 'p', 'm') AND relpersistence <> 't'
         GROUP BY relname HAVING count(*) = 1 AND bool_and(pg_table_is_visible(oid))",
        quote::list(names.iter().map(|name| literal(name)))
    );
    Ok(session.ask::<Row>(&sql, &[])?.into_iter().map(|row| row.name).collect())
}

/// The server's functions and procedures with these names, in any schema, except built-in and compiled ones.
fn functions(session: &Session, names: &BTreeSet<String>) -> Result<Vec<(String, Effect)>, Fault> {
    #[derive(Deserialize)]
    struct Row {
        name: String,
        body: Option<String>,
    }
    let sql = format!(
        "/* read the functions that the file calls */ SELECT proname AS name,
           CASE WHEN prosrc = '' THEN pg_get_functiondef(p.oid) ELSE prosrc END AS body
         FROM pg_proc p JOIN pg_language l ON l.oid = prolang
         WHERE proname = ANY (ARRAY[{}]::name[]) AND lanname NOT IN ('internal', 'c')
           AND pronamespace <> 'pg_catalog'::regnamespace",
        quote::list(names.iter().map(|name| literal(name)))
    );
    let effect = |row: Row| (row.name, Effect::from(&Code::new(&row.body.unwrap_or_default())));
    Ok(session.ask(&sql, &[])?.into_iter().map(effect).collect())
}
