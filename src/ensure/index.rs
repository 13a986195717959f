//! An index that a migration file asks for: its SQL, and reading it from the server.

use super::step::{Inspection, Work};
use super::table::{Dialect, Place};
use super::tree::{Index, Part, Tree};
use super::{Fault, cockroach, postgres};
use crate::db::index::{term_of, value_of};
use crate::db::quote;
use crate::migration::{IndexChange, Term};

/// Creates the index on an empty copy of the table, and returns how the server describes it.
pub(super) fn learn(wanted: &IndexChange, place: Place<'_>) -> Result<Index, Fault> {
    place.on_copy(|copy| {
        let create = |sql: &str| {
            place.session.run(sql, &[])?;
            let index = read(wanted, place, copy)?.pop().and_then(|mut part| part.indexes.pop());
            index.ok_or_else(|| Fault::lost("read the copy's index", "it is missing"))
        };
        let is_postgres = place.dialect == Dialect::Postgres;
        if is_postgres {
            place.session.run("SAVEPOINT empty", &[])?;
        }
        let mut index = create(&create_sql(wanted, "", copy))?;
        if index.terms.is_some_and(|terms| terms != wanted.terms.parts().len()) {
            let problem = format!("an expression is more than one: {}", index.statement);
            return Err(Fault::refused(problem));
        }
        if is_postgres {
            place.session.run("ROLLBACK TO empty", &[])?;
            index.restored_parts = create(&index.statement)?.parts;
            let texts = index.parts.iter_mut().chain(&mut index.restored_parts);
            let texts = texts.chain([&mut index.statement]);
            postgres::reword_for_table(place.session, place.table, texts)?;
        }
        Ok(index)
    })
}

pub(super) fn inspect(
    wanted: &IndexChange,
    definition: &Index,
    place: Place<'_>,
    work: Work,
) -> Result<Inspection, Fault> {
    let parts = read(wanted, place, &place.table.quoted())?;
    if parts.is_empty() {
        return Err(Fault::lost("read the indexes", "the table was dropped"));
    }
    let tree = Tree { table: place.table, dialect: place.dialect, parts, wanted, definition };
    let found = if work == Work::Build { tree.found()? } else { None };
    Ok(Inspection { found, next: tree.next(work) })
}

/// The table with this quoted name and its partitions, with their indexes.
fn read(wanted: &IndexChange, place: Place<'_>, table: &str) -> Result<Vec<Part>, Fault> {
    if place.dialect == Dialect::Postgres {
        return place.session.ask(postgres::TREE, &[table, &wanted.name]);
    }
    let mut indexes: Vec<Index> = place.session.ask(cockroach::INDEX, &[table, &wanted.name])?;
    for index in &mut indexes {
        index.parts = cockroach::parts(&index.statement);
    }
    Ok(vec![Part::whole(place.table, indexes)])
}

/// The statement that creates it on `table`, which is quoted. `how` is empty or `CONCURRENTLY `.
pub(super) fn create_sql(index: &IndexChange, how: &str, table: &str) -> String {
    let unique = if index.unique { "UNIQUE " } else { "" };
    let using = index.using.as_ref().map(|method| format!("USING {} ", quote::ident(method)));
    let terms = quote::list(index.terms.parts().iter().map(term_of));
    let include = quote::list(index.include.iter().map(|name| value_of(&Term::column(name))));
    let include = if include.is_empty() { include } else { format!(" INCLUDE ({include})") };
    let nulls = if index.nulls_distinct { "" } else { " NULLS NOT DISTINCT" };
    let filter = index.filter.as_ref().map(|text| format!(" WHERE ({text}\n)"));
    format!(
        "CREATE {unique}INDEX {how}{} ON {table} {}({terms}){include}{nulls}{}",
        quote::ident(&index.name),
        using.unwrap_or_default(),
        filter.unwrap_or_default()
    )
}

/// The query for keys that more than one row of `table` has: the terms as text, and how many
/// rows have them. Rows with a NULL among their terms are equal only if the index says so.
pub(super) fn duplicates_sql(index: &IndexChange, table: &str, limit: u32) -> String {
    let terms: Vec<String> = index.terms.parts().iter().map(value_of).collect();
    let texts = terms.iter().map(|term| format!("coalesce(({term})::text, 'NULL')"));
    let filled = terms.iter().filter(|_| index.nulls_distinct);
    let filled = filled.map(|term| format!("({term}) IS NOT NULL"));
    let filter = index.filter.iter().map(|text| format!("({text}\n)"));
    let conditions = std::iter::once("true".to_owned()).chain(filled).chain(filter);
    format!(
        "/* look for duplicate keys */ SELECT ARRAY[{}] AS key, count(*) AS rows FROM {table} \
         WHERE {} GROUP BY {} \
         HAVING count(*) > 1 ORDER BY 2 DESC, 1 LIMIT {limit}",
        quote::list(texts),
        conditions.collect::<Vec<_>>().join(" AND "),
        terms.join(", "),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ensure::wanted::Wanted;
    use crate::migration::{Change, Migration};

    fn wanted_as(keys: &str) -> IndexChange {
        let text = format!(
            "id = 'm'\n[[change]]\nkind = 'index'\nname = 'users_email'\ntable = 'users'\n{keys}"
        );
        let migration = Migration::parse(&text, "m.toml".as_ref()).expect(keys);
        let Change::Index(change) = &migration.changes[0] else { panic!("an index") };
        change.clone()
    }

    fn wanted() -> IndexChange {
        wanted_as(
            "expressions = ['\"tenant\"', 'lower(email) -- as typed']\nunique = true\n\
             where = 'gone IS NULL'",
        )
    }

    #[test]
    fn the_statement_quotes_names_and_survives_comments() {
        assert_eq!(
            create_sql(&wanted(), "", "\"app\".\"users\"").replace('\n', " "),
            "CREATE UNIQUE INDEX \"users_email\" ON \"app\".\"users\" (( \"tenant\" ), ( lower(email) \
             -- as typed )) WHERE (gone IS NULL )"
        );
        let all = "columns = ['at DESC', 'name text_pattern_ops']\nusing = 'GiST'\ninclude = ['id']\n\
                   nulls_distinct = false";
        assert_eq!(
            create_sql(&wanted_as(all), "", "t"),
            "CREATE INDEX \"users_email\" ON t USING \"gist\" (\"at\" DESC, \"name\" text_pattern_ops) \
             INCLUDE (\"id\") NULLS NOT DISTINCT"
        );
    }

    #[test]
    fn duplicates_are_looked_for_as_the_index_does() {
        let sql = duplicates_sql(&wanted(), "\"users\"", 5).replace('\n', " ");
        assert!(
            sql.contains("(( \"tenant\" )) IS NOT NULL AND (( lower(email) -- as typed )) IS NOT")
        );
        assert!(
            sql.contains(" AND (gone IS NULL ) GROUP BY ( \"tenant\" ), ( lower(email)"),
            "{sql}"
        );
        assert!(sql.ends_with("LIMIT 5"));
        let equal = wanted_as("columns = ['a']\nunique = true\nnulls_distinct = false");
        assert!(duplicates_sql(&equal, "\"users\"", 5).contains("WHERE true GROUP BY \"a\""));
    }

    #[test]
    fn another_definition_has_another_digest() {
        let other = IndexChange { unique: false, ..wanted() };
        assert_ne!(Wanted::Index(&other).digest(), Wanted::Index(&wanted()).digest());
    }

    #[test]
    fn only_postgresql_limits_the_length_of_names() {
        let check = |index: &IndexChange, dialect| Wanted::Index(index).check(dialect);
        let long = IndexChange { name: "x".repeat(64), ..wanted() };
        assert!(
            check(&long, Dialect::Postgres).is_err_and(|fault| fault.text.contains("64 bytes"))
        );
        assert!(check(&long, Dialect::Cockroach).is_ok());
        let table = format!("{}.{}", "s".repeat(40), "t".repeat(40));
        assert!(check(&IndexChange { table, ..wanted() }, Dialect::Postgres).is_ok());
    }
}
