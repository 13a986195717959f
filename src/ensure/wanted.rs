//! The index that a migration file asks for, as SQL. Asks no server.

use crate::db::index::{term_of, value_of};
use crate::db::quote;
use crate::migration::{IndexChange, Term};

/// The longest name that `PostgreSQL` keeps, in bytes; it cuts off the rest without an error.
pub(super) const NAME_BYTES_MAX: usize = 63;

impl IndexChange {
    /// Why no server could make this index under this name.
    pub(super) fn problem(&self) -> Option<String> {
        let mut names = std::iter::once(self.name.as_str()).chain(self.table.split('.'));
        let long = names.find(|name| name.len() > NAME_BYTES_MAX)?;
        Some(format!(
            "the name {long:?} has {} bytes, and PostgreSQL keeps {NAME_BYTES_MAX}; choose a \
             shorter one",
            long.len()
        ))
    }

    /// The table that is meant, quoted: the text as one name, or as `schema.table`.
    pub(super) fn tables(&self) -> [String; 2] {
        let whole = quote::ident(&self.table);
        let parts = self.table.split_once('.');
        let parts = parts.map(|(schema, table)| quote::ident(schema) + "." + &quote::ident(table));
        [whole.clone(), parts.unwrap_or(whole)]
    }

    /// The statement that makes it on `table`, which is quoted.
    pub(super) fn create(&self, table: &str) -> String {
        let unique = if self.unique { "UNIQUE " } else { "" };
        let using = self.using.as_ref().map(|method| format!("USING {} ", quote::ident(method)));
        let terms = quote::list(self.terms.parts().iter().map(term_of));
        let include = quote::list(self.include.iter().map(|name| value_of(&Term::column(name))));
        let include = if include.is_empty() { include } else { format!(" INCLUDE ({include})") };
        let nulls = if self.nulls_distinct { "" } else { " NULLS NOT DISTINCT" };
        let filter = self.filter.as_ref().map(|text| format!(" WHERE ({text}\n)"));
        format!(
            "CREATE {unique}INDEX {} ON {table} {}({terms}){include}{nulls}{}",
            quote::ident(&self.name),
            using.unwrap_or_default(),
            filter.unwrap_or_default()
        )
    }

    /// The question for keys that more than one row of `table` has: the terms as text, and how many
    /// rows have them. Rows with a NULL among their terms are equal only if the index says so.
    pub(super) fn duplicates(&self, table: &str, limit: u32) -> String {
        let terms: Vec<String> = self.terms.parts().iter().map(value_of).collect();
        let texts = terms.iter().map(|term| format!("coalesce(({term})::text, 'NULL')"));
        let filled = terms.iter().filter(|_| self.nulls_distinct);
        let filled = filled.map(|term| format!("({term}) IS NOT NULL"));
        let filter = self.filter.iter().map(|text| format!("({text}\n)"));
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

    /// Names what is wanted, so that what was said of another definition is not believed of this
    /// one: 32 hexadecimal digits of the BLAKE3 of the statement.
    pub(super) fn digest(&self) -> String {
        let statement = self.create(&quote::ident(&self.table));
        blake3::hash(statement.as_bytes()).to_hex()[..32].to_owned()
    }
}

#[cfg(test)]
mod tests {

    use super::*;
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
            wanted().create("\"app\".\"users\"").replace('\n', " "),
            "CREATE UNIQUE INDEX \"users_email\" ON \"app\".\"users\" (( \"tenant\" ), ( lower(email) \
             -- as typed )) WHERE (gone IS NULL )"
        );
        let all = "columns = ['at DESC', 'name text_pattern_ops']\nusing = 'GiST'\ninclude = ['id']\n\
                   nulls_distinct = false";
        assert_eq!(
            wanted_as(all).create("t"),
            "CREATE INDEX \"users_email\" ON t USING \"gist\" (\"at\" DESC, \"name\" text_pattern_ops) \
             INCLUDE (\"id\") NULLS NOT DISTINCT"
        );
    }

    #[test]
    fn duplicates_are_looked_for_as_the_index_does() {
        let sql = wanted().duplicates("\"users\"", 5).replace('\n', " ");
        assert!(
            sql.contains("(( \"tenant\" )) IS NOT NULL AND (( lower(email) -- as typed )) IS NOT")
        );
        assert!(
            sql.contains(" AND (gone IS NULL ) GROUP BY ( \"tenant\" ), ( lower(email)"),
            "{sql}"
        );
        assert!(sql.ends_with("LIMIT 5"));
        let equal = wanted_as("columns = ['a']\nunique = true\nnulls_distinct = false");
        assert!(equal.duplicates("\"users\"", 5).contains("WHERE true GROUP BY \"a\""));
    }

    #[test]
    fn another_definition_has_another_digest() {
        let other = IndexChange { unique: false, ..wanted() };
        assert_ne!(other.digest(), wanted().digest());
    }

    #[test]
    fn a_name_that_would_be_cut_off_is_a_problem() {
        assert_eq!(wanted().problem(), None);
        let long = IndexChange { name: "x".repeat(64), ..wanted() };
        assert!(long.problem().is_some_and(|text| text.contains("64 bytes")));
        let qualified = format!("{}.{}", "s".repeat(40), "t".repeat(40));
        assert_eq!(IndexChange { table: qualified, ..wanted() }.problem(), None);
    }
}
