//! The tables that the file has used so far, and the schema at the statement that is being traced.

use std::collections::BTreeSet;
use std::rc::Rc;

use rusqlite::Connection;
use rusqlite::config::DbConfig;
use sqlite3_parser::ast::{Cmd, Stmt};
use sqlite3_parser::lexer::sql::Parser;
use sqlite3_parser::{Bump, FallibleIterator};
use typed_index_collections::TiVec;

use super::super::error::{Opaque, TraceError};
use super::super::model::{
    Binding, Class, IdOf, Kind, Object, Part, Probe, Scalars, Scope, Source, Sources, TableShape,
    Value,
};
use super::super::seed::Seed;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Sql};
use crate::lineage::facts::{DriverChoice, Facts};
use crate::lineage::index_types::{ObjectId, SourceId};
use crate::migration::script::ParsedSql;

/// Rows are counted up to this number.
const COUNTED_MAX: u64 = 100_000;

pub(crate) struct Catalog<'a> {
    /// Holds the syntax trees.
    pub arena: &'a Bump,
    /// The application's database, which is only read.
    pub live: &'a Connection,
    /// An empty database on which the file's changes of the schema are replayed.
    pub scratch: Connection,
    pub scalars: Rc<Scalars>,
    /// What has been learnt from `live`. It is stored, so that a later run makes the same plan.
    pub facts: &'a mut Facts,
    pub sources: Sources,
    pub objects: TiVec<ObjectId, Object>,
    /// The sources of which a query has read only the first or the last row, as `max(id)` does.
    pub sought: BTreeSet<SourceId>,
    /// The choices that would give a join another driving table.
    pub other_drivers: Vec<DriverChoice>,
    pub probes: Vec<Probe>,
    /// Set if all slices are to agree on random values.
    pub seed: Option<Seed>,
    /// Whether a table that becomes an object brings the parents of its foreign keys with it. This decides the ids of the
    /// objects, which are part of the plan's digest.
    pub adds_parents: bool,
}

pub(crate) struct StoredTrigger {
    /// In lower case.
    pub name: String,
    pub sql: ParsedSql,
}

impl<'a> Catalog<'a> {
    /// The object that has this name now. A table that no statement has named so far becomes a source.
    pub fn find_object(&mut self, name: &str) -> Result<Option<ObjectId>, DbError> {
        let is_named = |one: &Object| !one.is_dropped && one.name == name;
        if let Some(at) = self.objects.position(is_named) {
            return Ok(Some(at));
        }
        let is_internal = name.get(..7).is_some_and(|head| head.eq_ignore_ascii_case("sqlite_"));
        let mut object = match db::relation(&self.scratch, name)? {
            _ if is_internal => Object::new(name, Kind::Internal, None),
            None => return Ok(None),
            Some([kind, ..]) if kind == "view" => return Ok(None),
            Some([_, name, _]) => match TableShape::read(&self.scratch, &name) {
                Err(DbError::Unusable { .. }) => Object::new(&name, Kind::Foreign, None),
                shape => self.add_source(shape?)?,
            },
        };
        object.former_name = Some(object.name.clone());
        let at = self.objects.push_and_get_key(object);
        self.add_parents(at)?;
        Ok(Some(at))
    }

    /// The objects of those `names` that are tables.
    pub fn find_objects(
        &mut self,
        names: &BTreeSet<String>,
    ) -> Result<BTreeSet<ObjectId>, DbError> {
        names.iter().filter_map(|name| self.find_object(name).transpose()).collect()
    }

    /// The object of that name and its definition, if its rows can be traced.
    pub fn find_table(&mut self, name: &str) -> Result<(ObjectId, TableShape), TraceError> {
        let found =
            self.find_object(name)?.and_then(|at| Some((at, self.objects[at].shape.clone()?)));
        found.ok_or(Opaque("it uses a view or a virtual table"))
    }

    /// Makes objects of the tables that `object` refers to: a statement on it does not compile without them.
    pub fn add_parents(&mut self, object: ObjectId) -> Result<(), DbError> {
        let sql = "SELECT DISTINCT \"table\" FROM pragma_foreign_key_list(?1)";
        if self.objects[object].shape.is_none() || !self.adds_parents {
            return Ok(());
        }
        let name = &self.objects[object].name;
        let parents: Vec<String> =
            self.scratch.all("list foreign keys", sql, [name], |row| row.get(0))?;
        parents.iter().try_for_each(|parent| self.find_object(parent).map(drop))
    }

    /// Counts the rows of an existing table, and registers it as a source. Returns its object, which has all of those rows.
    fn add_source(&mut self, shape: TableShape) -> Result<Object, DbError> {
        let TableShape { table, columns, unique_keys } = shape.clone();
        let rows = match self.facts.sizes.get(table.name.as_str()) {
            Some(rows) => *rows,
            // An earlier file of the same plan would create it.
            None if db::relation(self.live, &table.name)?.is_none() => 0,
            None => table.count_rows_up_to(self.live, COUNTED_MAX)?,
        };
        self.facts.sizes.insert(table.name.to_string(), rows);
        let expressions = "SELECT 1 FROM pragma_index_list(?1, 'main') AS i, pragma_index_info(i.name, 'main') \
                           WHERE cid = -2 AND i.name NOT GLOB '_dotfill*'";
        let has_expression_index = self.live.has("list indexes", expressions, [&table.name])?;
        let source = Source { table, columns, unique_keys, has_expression_index, rows };
        let value = |(at, column)| Value::of_source(column, source.column_sql(at));
        let part = Part::of_source(
            self.sources.next_key(),
            source.columns.iter().enumerate().map(value).collect(),
        );
        let object = Object {
            source: Some(self.sources.next_key()),
            origins: (0..source.columns.len()).map(Some).collect(),
            parts: vec![part],
            ..Object::new(&source.table.name, Kind::Table, Some(shape))
        };
        self.sources.push(source);
        Ok(object)
    }

    /// The mark of the values that are read from a column now, if each of them leads back to its own row alone. Only a file
    /// with a seed needs marks: its random ids have no lineage by which their rows could be found again.
    pub fn unique_id(&self, object: ObjectId, column: usize) -> Option<IdOf> {
        let one = &self.objects[object];
        let shape = one.shape.as_ref().filter(|_| self.seed.is_some())?;
        let own = shape.columns.get(column).filter(|own| own.collation == "BINARY")?;
        let (class, version) = (Class::of(own.affinity), one.uses.len());
        let is_unique = shape.unique_keys.contains(&Some(vec![(column, "BINARY".to_owned())]));
        // A table whose new ids are read comes to depend on all of its rows, without a write.
        let are_apart = one.parts.iter().all(|part| part.root().is_some() || part.nodes.is_empty());
        (is_unique && are_apart).then_some(IdOf::Unique { object, column, class, version })
    }

    /// The scope of an expression that can name these tables.
    pub fn scope(&self, bindings: Vec<Binding>) -> Scope<'static> {
        Scope { bindings, scalars: Some(Rc::clone(&self.scalars)), ..Scope::default() }
    }

    /// The scope of an index's expressions, for a row with these `values`.
    pub fn scope_of_row(&self, shape: &TableShape, values: &[Value]) -> Scope<'static> {
        let names = shape.table.columns.iter().map(|column| column.name.clone()).collect();
        self.scope(vec![Binding { names, values: values.to_vec(), ..Binding::default() }])
    }

    /// The number of rows of the largest source that `parts` use.
    pub fn largest_source(&self, parts: &[Part]) -> u64 {
        let nodes = parts.iter().flat_map(|part| &part.nodes);
        nodes.map(|node| self.sources[node.source].rows).max().unwrap_or(0)
    }

    /// The `CREATE` statement of a table, index, view or trigger, as the earlier statements have left it.
    pub fn definition(&self, kind: &str, name: &str) -> Result<Option<ParsedSql>, DbError> {
        Ok(db::definition(&self.scratch, kind, name)?.map(ParsedSql::new))
    }

    /// The triggers of a table or a view; none if the file runs without triggers.
    pub fn stored_triggers(&self, table: &str) -> Result<Vec<StoredTrigger>, DbError> {
        if !self.scratch.db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER).unwrap_or(true) {
            return Ok(Vec::new());
        }
        let all = Objects::triggers(&self.scratch).on_table(table).named_definitions()?;
        let parse = |(name, sql): (String, String)| StoredTrigger {
            name: name.to_ascii_lowercase(),
            sql: ParsedSql::new(sql),
        };
        Ok(all.into_iter().map(parse).collect())
    }

    /// The syntax tree of one statement.
    pub fn parse(&self, sql: &str) -> Result<&'a Stmt<'a>, TraceError> {
        let arena = self.arena;
        match Parser::new(arena, arena.alloc_str(sql).as_bytes()).next() {
            Ok(Some(Cmd::Stmt(statement))) => Ok(arena.alloc(statement)),
            _ => Err(Opaque("its syntax is not understood")),
        }
    }
}
