//! `CREATE TRIGGER` cut into its parts, each in the author's own text.
//!
//! This is the form of one trigger. `db::effects` asks `SQLite` what a statement does through all that it fires.

use super::parsed::ParsedSql;
use super::tokens::Tokens;
use crate::text::name::SqlName;

/// The definition of a trigger.
#[derive(Debug)]
pub struct CreateTrigger {
    pub event: Event,
    pub table: SqlName,
    /// The condition after `WHEN`.
    pub when: Option<ParsedSql>,
    pub statements: Vec<ParsedSql>,
}

/// What fires a trigger.
#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    Insert,
    /// With the columns after `OF`. If there are none, every update fires it.
    Update(Vec<SqlName>),
    Delete,
}

impl CreateTrigger {
    /// Returns `None` for any other text.
    pub fn parse(sql: &str) -> Option<Self> {
        let tokens = Tokens::of_definition(sql);
        let (_, after_name) = tokens.qualified_name(tokens.created_name("trigger")?);
        let end = tokens.all().rfind(|at| tokens.is(*at, "end"))?;
        let verb = tokens.find(after_name..end, "insert update delete")?;
        let on = tokens.find(verb..end, "on")?;
        let (table, after_table) = tokens.qualified_name(on + 1);

        // `begin` is also a valid name, but no statement follows a name.
        let begin = tokens.outer(after_table..end).find(|at| {
            tokens.is(*at, "begin")
                && tokens.is_any(at + 1, "select values with insert replace update delete")
        })?;
        let event = match tokens.word(verb).to_ascii_lowercase().as_str() {
            "insert" => Event::Insert,
            "delete" => Event::Delete,
            _ => Event::Update(
                tokens.items(verb + 2..on).iter().map(|item| tokens.name(item.start)).collect(),
            ),
        };
        let part = |span| ParsedSql::new(tokens.text(span));
        Some(Self {
            event,
            table,
            when: tokens.find(after_table..begin, "when").map(|when| part(when + 1..begin)),
            statements: tokens.separated(begin + 1..end, ";").into_iter().map(part).collect(),
        })
    }

    /// Its statements that write rows.
    pub fn writes(&self) -> impl Iterator<Item = &ParsedSql> {
        let is_write = |sql: &&ParsedSql| sql.tokens().is_any(0, "insert replace update delete");
        self.statements.iter().filter(is_write)
    }

    /// Its statements that write rows of `table`.
    pub fn writes_to(&self, table: &str) -> impl Iterator<Item = &ParsedSql> {
        self.writes().filter(move |sql| sql.clauses().table == table)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keywords_that_are_names_end_no_part() {
        let sql = "create temp trigger if not exists begin after update of begin, 'end' on main.[begin] \
                   for each row when new.begin > old.end begin select 1; \
                   update or ignore 'u' set (a, \"b\") = (1, case when 1 then 2 end); end";
        let trigger = CreateTrigger::parse(sql).expect("a trigger");
        assert_eq!(trigger.event, Event::Update(vec!["begin".into(), "end".into()]));
        assert_eq!(trigger.table, "begin");
        assert_eq!(trigger.when.as_deref(), Some("new.begin > old.end"));
        assert_eq!(trigger.statements.len(), 2);
        let sets = trigger.writes_to("U").flat_map(ParsedSql::assignments);
        assert_eq!(sets.flat_map(|set| set.columns).collect::<Vec<_>>(), ["a", "b"]);
    }

    #[test]
    fn other_text_is_no_trigger() {
        for sql in ["", "CREATE TABLE trigger (a)", "CREATE TRIGGER x DELETE ON t BEGIN", "'"] {
            assert!(CreateTrigger::parse(sql).is_none(), "{sql}");
        }
    }
}
