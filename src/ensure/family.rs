//! A table on `PostgreSQL` with its partitions, or with the tables that inherit from it.

use std::collections::HashMap;

use serde::Deserialize;

use super::locks::{Blocks, Claim, oids};
use super::postgres::literal;
use super::table::{Dialect, Place, Table, TableName};
use super::{Fault, Session};
use crate::db::quote;

/// Whether the row `i` of `pg_inherits` counts. The server skips a partition that is being detached; the column
/// exists since 14.
const IS_ATTACHED: &str = "(to_jsonb(i) ->> 'inhdetachpending') IS DISTINCT FROM 'true'";

/// The table `$1` and those below it, parents first. Unlike `pg_partition_tree`, this takes no lock.
const MEMBERS: &str = "/* read the partitions */ WITH RECURSIVE tree(oid, parent, level) AS (
    SELECT $1::oid, NULL::oid, 0 UNION SELECT i.inhrelid, i.inhparent, level + 1
    FROM tree t JOIN pg_inherits i ON i.inhparent = t.oid WHERE {is_attached})
  SELECT t.oid::text, t.parent::text, c.relkind::text AS kind, n.nspname AS schema, c.relname AS name,
    pg_get_partkeydef(c.oid) AS partitioned_by
  FROM tree t JOIN pg_class c ON c.oid = t.oid JOIN pg_namespace n ON n.oid = c.relnamespace
  WHERE c.relpersistence <> 't' ORDER BY level, 4, 5";

/// A table or a partition.
#[derive(Deserialize)]
pub(super) struct Member {
    pub oid: String,
    parent: Option<String>,
    /// `pg_class.relkind`.
    kind: String,
    pub schema: String,
    pub name: String,
    /// Such as `RANGE (at)`.
    pub partitioned_by: Option<String>,
    /// The positions of the members directly below it.
    #[serde(skip)]
    pub children: Vec<usize>,
}

/// The table has position 0, and every member comes before its children.
pub(super) struct Family {
    pub members: Vec<Member>,
}

impl Member {
    pub fn is_partitioned(&self) -> bool {
        self.kind == "p"
    }

    pub fn is_foreign(&self) -> bool {
        self.kind == "f"
    }

    /// The quoted name of something in its schema.
    pub fn path(&self, name: &str) -> String {
        format!("{}.{}", quote::ident(&self.schema), quote::ident(name))
    }

    pub fn quoted(&self) -> String {
        self.path(&self.name)
    }

    /// The SQL condition that it still has its name, and is a partition.
    pub fn is_still_partition(&self) -> String {
        let (oid, name) = (&self.oid, literal(&self.quoted()));
        format!(
            "(SELECT relispartition FROM pg_class WHERE oid = {oid} AND oid = to_regclass({name}))"
        )
    }
}

impl Family {
    /// `table` and its partitions.
    pub fn partitions(session: &Session, table: &Table) -> Result<Self, Fault> {
        if table.partitioned_by.is_some() {
            Self::read(session, table)
        } else {
            Ok(Self::alone(table))
        }
    }

    /// The tables that a check of this table reaches.
    pub fn heirs(place: Place<'_>) -> Result<Self, Fault> {
        match place.dialect {
            Dialect::Postgres => Self::read(place.session, place.table),
            Dialect::Cockroach => Ok(Self::alone(place.table)),
        }
    }

    pub fn alone(table: &Table) -> Self {
        let Table { oid, schema, name, .. } = table.clone();
        let (kind, children) = ("r".to_owned(), Vec::new());
        let member =
            Member { oid, parent: None, kind, schema, name, partitioned_by: None, children };
        Self { members: vec![member] }
    }

    fn read(session: &Session, table: &Table) -> Result<Self, Fault> {
        let sql = MEMBERS.replace("{is_attached}", IS_ATTACHED);
        let (mut members, mut positions) = (Vec::<Member>::new(), HashMap::<String, usize>::new());
        for member in session.ask::<Member>(&sql, &[&table.oid])? {
            // A table may inherit from several members.
            if positions.contains_key(&member.oid) {
                continue;
            }
            let position = members.len();
            if let Some(parent) = member.parent.as_ref().and_then(|oid| positions.get(oid)) {
                members[*parent].children.push(position);
            }
            positions.insert(member.oid.clone(), position);
            members.push(member);
        }
        if members.is_empty() {
            return Err(Fault::lost("read the partitions", "the table was dropped"));
        }
        Ok(Self { members })
    }

    /// The member at `n` and all below it, parents first.
    pub fn subtree(&self, n: usize) -> Vec<&Member> {
        let (mut all, mut next) = (vec![&self.members[n]], 0);
        while let Some(member) = all.get(next).copied() {
            all.extend(member.children.iter().map(|child| &self.members[*child]));
            next += 1;
        }
        all
    }

    /// For each of these names, whether it means a member other than the table itself.
    pub fn has_partitions(
        &self,
        session: &Session,
        names: &[&TableName],
    ) -> Result<Vec<bool>, Fault> {
        if self.members.len() == 1 || names.is_empty() {
            return Ok(vec![false; names.len()]);
        }
        let tables = quote::list(names.iter().map(|name| format!("{}::oid", name.oid_sql())));
        let sql = format!("/* look for partitions */ SELECT ARRAY[{tables}]::text[] AS oids");
        let tables: Vec<Option<String>> = session.value(&sql, &[])?.unwrap_or_default();
        let is_below = |oid: &String| self.members[1..].iter().any(|member| member.oid == *oid);
        Ok(tables.iter().map(|oid| oid.as_ref().is_some_and(is_below)).collect())
    }

    /// The locks of a statement that reaches the member at `n` and all below it.
    pub fn claims(&self, n: usize, blocks: Blocks) -> Vec<Claim> {
        self.subtree(n).into_iter().map(|member| Claim(member.oid.clone(), blocks)).collect()
    }

    /// The SQL condition that no partition was added at or below the member at `n`.
    pub fn has_no_new_partition(&self, n: usize) -> String {
        let known = oids(self.subtree(n).into_iter().map(|member| member.oid.as_str()));
        format!(
            "NOT EXISTS (SELECT FROM pg_inherits i WHERE inhparent = ANY ({known})
               AND inhrelid NOT IN (SELECT unnest({known})) AND {IS_ATTACHED})"
        )
    }

    /// Refuses something that `PostgreSQL` cannot create on a table with a foreign partition.
    pub fn refuse_foreign(&self, what: &str) -> Result<(), Fault> {
        self.members.iter().find(|member| member.is_foreign()).map_or(Ok(()), |member| {
            Err(Fault::refused(format!(
                "partition {} is a foreign table, and PostgreSQL allows no {what} on a table that has \
                 one; name the other partitions instead",
                member.quoted()
            )))
        })
    }
}
