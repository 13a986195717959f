//! `CREATE TABLE .. AS` as two statements, so that its rows can be written like those of any `INSERT`.

use crate::db::quote::ident;
use crate::migration::script::ParsedSql;
use crate::text::clauses::{Body, Clauses};
use crate::text::name::SqlName;

pub struct Creation {
    pub(crate) table: SqlName,
    /// Creates the table without rows.
    pub create: String,
    /// Inserts its rows.
    pub fill: ParsedSql,
}

impl Creation {
    /// Splits `sql`, which writes rows. `None` unless it creates a table.
    pub fn of(sql: &ParsedSql) -> Option<Self> {
        let tokens = Some(sql.tokens()).filter(|tokens| tokens.is(0, "create"))?;
        let Clauses { table, body: Body::Insert { select, create: Some(head), .. }, .. } =
            sql.clauses()
        else {
            return None;
        };
        let name = tokens.skip(2, "if not exists");
        let is_temporary = tokens.is_any(1, "temp temporary")
            || tokens.is(name + 1, ".") && tokens.name(name) == "temp";
        let schema = if is_temporary { "temp" } else { "main" };
        Some(Self {
            table: table.clone(),
            create: format!("{head} SELECT * FROM ({select}) LIMIT 0"),
            fill: ParsedSql::new(format!("INSERT INTO {schema}.{} {select}", ident(table))),
        })
    }
}
