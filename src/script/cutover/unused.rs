//! The columns that slices need not load: those that nothing names, of a table that the file only reads.
//!
//! Counting the children of a row then reads an index, and not each child. The choice goes by the words of the SQL alone,
//! and loads all columns wherever a statement can read one without naming it. That includes the order of an index, which
//! decides the result of `group_concat` or `LIMIT 1` without `ORDER BY`.

use std::collections::BTreeSet;

use super::lineage::{Operation, Role, SHARED_ROWS_MAX, Shape, Source, Use};
use super::plan::Plan;
use crate::db::{Affinity, KeyKind};
use crate::migration::script::tokens::Tokens;

/// For each source, the numbers of its unused columns.
pub(super) fn columns(plan: &Plan) -> Vec<BTreeSet<usize>> {
    let names = Names::of(plan);
    let of_source = |(at, source): (usize, &Source)| {
        let object = plan.objects.iter().position(|one| one.source == Some(at))?;
        let writes =
            |role: &Role| matches!(role, Role::Rows(rows) if rows.writes.contains(&object));
        let is_only_read = !plan.computed.contains(&object)
            && source.rows > SHARED_ROWS_MAX
            && !plan.objects[object].is_altered
            && !plan.operations.iter().any(|one| writes(&one.role));
        Some(
            names
                .as_ref()
                .filter(|_| is_only_read)?
                .unused(source, plan.objects[object].shape.as_ref()?),
        )
    };
    plan.sources.iter().enumerate().map(|source| of_source(source).unwrap_or_default()).collect()
}

/// What a slice stores in an unused column: a value that its constraints accept.
pub(super) fn filler(source: &Source, column: usize) -> &str {
    if source.columns[column].is_not_null { &source.table.scan.terms[0].sql } else { "NULL" }
}

/// The words, in lower case, of all that a slice can run.
#[derive(Default)]
struct Names {
    /// Those that follow no dot.
    words: BTreeSet<String>,
    /// The others, each after the word before its dot.
    qualified: BTreeSet<(String, String)>,
    /// Each word with what follows it, which may be its alias. A closing bracket counts as a word.
    aliases: BTreeSet<(String, String)>,
    /// The tables to which foreign keys refer.
    parents: BTreeSet<String>,
    /// The words of each index that is not unique.
    indexes: Vec<BTreeSet<String>>,
}

impl Names {
    /// `None` if something can read columns that it does not name.
    fn of(plan: &Plan) -> Option<Self> {
        let of_rows = plan.operations.iter().filter_map(|one| match &one.role {
            Role::Rows(rows) => Some(&rows.uses),
            _ => None,
        });
        let uses: BTreeSet<&Use> =
            plan.objects.iter().map(|one| &one.uses).chain(of_rows).flatten().collect();
        let mut names = Self::default();
        let runs =
            |one: &&Operation| !matches!(&one.role, Role::Create(used) if !uses.contains(used));
        for operation in plan.operations.iter().filter(runs) {
            let tokens = Tokens::new(&operation.sql).ok()?;
            names.add(&tokens, tokens.all())?;
        }
        for one in &plan.definitions {
            let (tokens, name) = (Tokens::new(&one.sql).ok()?, one.name.to_ascii_lowercase());
            match one.kind.as_str() {
                "table" => {
                    let items = tokens.items(tokens.inside(tokens.find(tokens.all(), "(")?));
                    let mut keys = items
                        .into_iter()
                        .filter(|item| tokens.find(item.clone(), "references").is_some());
                    keys.try_for_each(|item| names.add(&tokens, item))?;
                }
                "index" if !tokens.is(1, "unique") => {
                    let terms = tokens.find(tokens.all(), "(")?..tokens.all().end;
                    let mut words: BTreeSet<_> =
                        terms.map(|at| tokens.name(at).to_ascii_lowercase()).collect();
                    words.insert(one.table.to_ascii_lowercase());
                    names.indexes.push(words);
                }
                "view" if !uses.contains(&Use::View(name.clone())) => {}
                "trigger" if !uses.contains(&Use::Trigger(name)) => {}
                _ => names.add(&tokens, tokens.all())?,
            }
        }
        Some(names)
    }

    fn add(&mut self, tokens: &Tokens<'_>, span: std::ops::Range<usize>) -> Option<()> {
        for at in span {
            let is_all =
                tokens.is(at + 1, "*") && tokens.is_any(at, "select distinct all returning , .");
            let is_whole_table = tokens.is(at, "in") && !tokens.is(at + 1, "(");
            if is_all || is_whole_table || tokens.is_any(at, "natural indexed") {
                return None;
            }
            self.parents.extend(
                tokens.is(at, "references").then(|| tokens.name(at + 1).to_ascii_lowercase()),
            );
            let name = |at: usize| tokens.name(at).to_ascii_lowercase();
            self.aliases.insert((name(at), name(tokens.skip(at + 1, "as"))));
            if at >= 2 && tokens.is(at - 1, ".") {
                self.qualified.insert((name(at - 2), name(at)));
            } else {
                self.words.insert(name(at));
            }
        }
        Some(())
    }

    /// Whether a word may stand for this column of this table.
    fn has(&self, table: &str, column: &str) -> bool {
        let (table, column) = (table.to_ascii_lowercase(), column.to_ascii_lowercase());
        let is_table = |name: &String| {
            [&table, "new", "old"].contains(&name.as_str())
                || [&table, ")"]
                    .iter()
                    .any(|it| self.aliases.contains(&((*it).to_owned(), name.clone())))
        };
        self.words.contains(&column)
            || self.qualified.iter().any(|(before, word)| *word == column && is_table(before))
    }

    fn unused(&self, source: &Source, shape: &Shape) -> BTreeSet<usize> {
        let table = &source.table;
        if table.columns.iter().any(|column| column.generated) {
            return BTreeSet::new();
        }
        let needs_key = table.key_kind != KeyKind::Rowid
            || self.parents.contains(&table.name.to_ascii_lowercase());
        let is_unused = |at: &usize| {
            // A hidden rowid is always loaded.
            let Some(declared) = table.columns.get(*at) else { return false };
            let column = &source.columns[*at];
            let takes_rowid = match column.affinity {
                Affinity::Blob => !table.strict,
                // Two large rowids can be the same REAL.
                Affinity::Real => !shape.plain_unique_keys().any(|key| key.contains(at)),
                _ => true,
            };
            let has_filler =
                !column.is_not_null || table.key_kind != KeyKind::WithoutRowid && takes_rowid;
            let is_needed =
                needs_key && declared.key_position > 0 || self.has(&table.name, &column.name);
            has_filler && !is_needed
        };
        let name = |at: usize| table.columns[at].name.to_ascii_lowercase();
        let own =
            self.indexes.iter().filter(|words| words.contains(&table.name.to_ascii_lowercase()));
        let columns = |words: &BTreeSet<String>| {
            (0..table.columns.len()).filter(|at| words.contains(&name(*at))).collect::<Vec<_>>()
        };
        let mut unused: BTreeSet<usize> = (0..table.columns.len()).filter(is_unused).collect();
        for index in own.map(columns).chain(shape.plain_unique_keys()) {
            // Any index has the rowid, so a query that wants only the first row may take any.
            if self.words.contains("limit") || !index.iter().all(is_unused) {
                unused.retain(|at| !index.contains(at));
            }
        }
        unused
    }
}
