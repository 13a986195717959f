//! `CREATE TABLE` and `CREATE VIRTUAL TABLE` cut into their parts, each in the author's own text.
//!
//! Types, defaults and `NOT NULL` are left out, because `SQLite`'s pragmas report them.

use std::ops::Range;

use super::tokens::{Span, Tokens};

/// The definition of a table that lists its columns.
#[derive(Debug)]
pub struct CreateTable<'t> {
    pub name: String,
    pub columns: Vec<String>,
    /// Those of the columns and those of the table, in the order of the text.
    pub constraints: Vec<Constraint<'t>>,
    /// The list in its parentheses, and the options.
    pub body: &'t str,
    /// All text after that list.
    pub options: &'t str,
    pub is_strict: bool,
    pub is_without_rowid: bool,
    /// The byte after the definition of the last column.
    pub(crate) columns_end: usize,
}

/// A clause in the definition of a table.
#[derive(Debug)]
pub struct Constraint<'t> {
    pub kind: ConstraintKind,
    /// The number of the column in whose definition it is.
    pub column: Option<usize>,
    /// Its expression, its list of the table's columns or its collation, if it has one.
    pub argument: &'t str,
    /// From its keyword to its argument. A key includes its direction and `AUTOINCREMENT`.
    pub bytes: Range<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConstraintKind {
    PrimaryKey,
    Unique,
    Check,
    ForeignKey,
    Collate,
    Generated { is_stored: bool },
    OnConflict,
}

impl<'t> CreateTable<'t> {
    /// Returns `None` for any other text, such as `CREATE TABLE .. AS`.
    pub fn parse(sql: &'t str) -> Option<Self> {
        let tokens = Tokens::of_definition(sql);
        let (name, open) = tokens.qualified_name(tokens.created_name("table")?);
        let (close, end) = (tokens.close(open), tokens.statement_end());
        if !tokens.is(open, "(") || close == open {
            return None;
        }

        let (mut columns, mut constraints, mut columns_end) = (Vec::new(), Vec::new(), 0);
        for item in tokens.items(tokens.inside(open)) {
            let is_column = !tokens.is_any(item.start, "constraint primary unique check foreign");
            let column = is_column.then_some(columns.len());
            if is_column {
                columns.push(tokens.name(item.start).into());
                columns_end = tokens.bytes(&item).end;
            }
            constraints
                .extend(tokens.outer(item).filter_map(|at| Constraint::cut(&tokens, at, column)));
        }
        let has_option = |word| tokens.find(close + 1..end, word).is_some();
        Some(Self {
            name: name.into(),
            columns,
            constraints,
            body: tokens.text(open..end),
            options: &sql[tokens.bytes(&(close..close + 1)).end..],
            is_strict: has_option("strict"),
            is_without_rowid: has_option("without"),
            columns_end,
        })
    }

    pub fn has(&self, kind: ConstraintKind) -> bool {
        self.constraints.iter().any(|one| one.kind == kind)
    }

    /// The expressions of its `CHECK` constraints.
    pub fn checks(&self) -> impl Iterator<Item = &'t str> {
        let checks = self.constraints.iter().filter(|one| one.kind == ConstraintKind::Check);
        checks.map(|check| check.argument)
    }

    /// The clauses in the definition of column number `column`.
    pub fn constraints_of(&self, column: usize) -> impl Iterator<Item = &Constraint<'t>> {
        self.constraints.iter().filter(move |one| one.column == Some(column))
    }
}

impl<'t> Constraint<'t> {
    /// The clause that begins at token `at`. Its keyword is reserved, so a name is not mistaken for it.
    fn cut(tokens: &Tokens<'t>, at: usize, column: Option<usize>) -> Option<Self> {
        let (kind, next) = match tokens.word(at).to_ascii_lowercase().as_str() {
            "primary" => (ConstraintKind::PrimaryKey, at + 2),
            "unique" => (ConstraintKind::Unique, at + 1),
            "check" => (ConstraintKind::Check, at + 1),
            "foreign" => (ConstraintKind::ForeignKey, at + 2),
            "references" if column.is_some() => (ConstraintKind::ForeignKey, at + 1),
            "collate" => (ConstraintKind::Collate, at + 1),
            "as" => {
                let is_stored = tokens.is(tokens.close(at + 1) + 1, "stored");
                (ConstraintKind::Generated { is_stored }, at + 1)
            }
            "on" if tokens.is(at + 1, "conflict") => (ConstraintKind::OnConflict, at + 3),
            _ => return None,
        };
        let (argument, end) = match kind {
            _ if tokens.is(next, "(") => (tokens.inside(next), tokens.close(next) + 1),
            ConstraintKind::Collate => (next..next + 1, next + 1),
            ConstraintKind::PrimaryKey => {
                let words = ["asc", "desc", "autoincrement"].iter();
                (next..next, words.fold(next, |end, word| tokens.skip(end, word)))
            }
            _ => (next..next, next),
        };
        Some(Self {
            kind,
            column,
            argument: tokens.text(argument),
            bytes: tokens.bytes(&(at..end)),
        })
    }
}

/// The definition of a virtual table.
#[derive(Debug)]
pub struct CreateVirtualTable<'t> {
    /// In lower case.
    pub module: String,
    pub arguments: Vec<ModuleArgument<'t>>,
}

/// A column of a virtual table, or `option = value`.
#[derive(Debug)]
pub struct ModuleArgument<'t> {
    pub text: &'t str,
    /// Its first word, without quotes.
    pub name: String,
    /// The word after `=`, without quotes. It is empty if the argument ends there.
    pub value: Option<String>,
}

impl<'t> CreateVirtualTable<'t> {
    /// Returns `None` for any other text.
    pub fn parse(sql: &'t str) -> Option<Self> {
        let tokens = Tokens::of_definition(sql);
        let (_, using) = tokens.qualified_name(tokens.created_name("virtual table")?);
        let argument = |item: Span| ModuleArgument {
            name: tokens.name(item.start).into(),
            value: tokens.is(item.start + 1, "=").then(|| {
                if item.len() > 2 { tokens.name(item.start + 2).into() } else { String::new() }
            }),
            text: tokens.text(item),
        };
        Some(Self {
            module: tokens.name(using + 1).to_ascii_lowercase(),
            arguments: tokens.items(tokens.inside(using + 2)).into_iter().map(argument).collect(),
        })
    }

    /// The value of the option `content`, which is empty if the table keeps no content.
    pub fn content(&self) -> Option<&str> {
        self.arguments.iter().find_map(|one| {
            let name = one.name.to_ascii_lowercase();
            // FTS5 accepts any beginning of an option's name.
            let is_it = name == "content" || self.module == "fts5" && "content".starts_with(&name);
            one.value.as_deref().filter(|_| is_it)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::ConstraintKind::{Check, Collate, ForeignKey, Generated, PrimaryKey, Unique};
    use super::*;

    #[test]
    fn quoted_keywords_are_columns() {
        let sql = "CREATE TEMP TABLE IF NOT EXISTS temp.'t' (\"check\" INT PRIMARY KEY DESC, \
                   conflict TEXT COLLATE [nocase] REFERENCES p (x), 'as' INT AS (1 /* ) */) STORED, \
                   CONSTRAINT c UNIQUE (conflict) CHECK (\"check\" > 0)) strict";
        let table = CreateTable::parse(sql).expect("a table");
        assert_eq!(table.columns, ["check", "conflict", "as"]);
        let found = table.constraints.iter().map(|one| (one.kind, one.column, one.argument));
        assert_eq!(
            found.collect::<Vec<_>>(),
            [
                (PrimaryKey, Some(0), ""),
                (Collate, Some(1), "[nocase]"),
                (ForeignKey, Some(1), ""),
                (Generated { is_stored: true }, Some(2), "1"),
                (Unique, None, "conflict"),
                (Check, None, "\"check\" > 0"),
            ]
        );
        assert_eq!(&sql[table.constraints[0].bytes.clone()], "PRIMARY KEY DESC");
        assert_eq!((table.options, table.is_strict), (" strict", true));
        assert!(CreateTable::parse("CREATE TABLE t AS SELECT (1)").is_none());
    }

    #[test]
    fn the_content_option_has_several_spellings() {
        for (arguments, content) in [
            ("content, cont = [a b]", Some("a b")),
            ("a, CONTENT=''", Some("")),
            ("content, content_rowid = id", None),
        ] {
            let sql = format!("CREATE VIRTUAL TABLE f USING \"FTS5\" ({arguments})");
            assert_eq!(CreateVirtualTable::parse(&sql).expect("a table").content(), content);
        }
    }
}
