//! From text to [`Migration`]: which keys there are, in the order in which the digest has them (see
//! `section.rs`), and the rules between them.

use std::path::Path;

use super::section::{Said, Section, TomlFile, bytes, count, number, sql};
use super::text::{plain_type, quoted};
use super::{
    Budget, Change, ColumnChange, FILE_BYTES_MAX, IndexChange, IndexTerms, Malformed, Migration,
    MigrationError, MigrationId, OldWrites, OnError, OnFailure, OrSetChange, SetFormat, SetSource,
    Strategy,
};
use crate::text::name::SqlName;

/// Parses and validates `text`.
pub(super) fn migration(text: &str, path: &Path) -> Result<Migration, MigrationError> {
    let source = TomlFile { text, path };
    if text.len() > FILE_BYTES_MAX {
        let problem =
            format!("a migration file has at most {FILE_BYTES_MAX} bytes; is this the right file?");
        return Err(source.error(None, problem));
    }
    let table = source.parse()?;
    let mut top = Section::new(source, "at the top of the file", table.get_ref(), 0);
    let id = top.read("id", "1 to 64 characters of a-z, 0-9 and - in quotes", |value| {
        value.as_str().filter(|id| MigrationId::new(id).is_ok())
    });
    let id = top.required("id", "id = \"a-name-of-your-choice\"", id);
    top.say_text("id", id);
    let (epoch, minimum_client) = (label(&mut top, "epoch"), label(&mut top, "minimum_client"));
    let budget = top
        .read("budget", "a section: write [budget] on a line of its own", |value| value.as_table());
    let budget_at = top.offset("budget");
    let want = "1 to 64 sections: write [[change]] above each, and more of them into another file";
    let sections = top.read("change", want, |value| {
        let sections = value.as_array().filter(|sections| (1..=64).contains(&sections.len()))?;
        sections.iter().map(|s| Some((s.span().start, s.get_ref().as_table()?))).collect()
    });
    let example = "[[change]] with kind, table, column and type";
    let sections: Vec<_> = top.required("change", example, sections);
    let mut said = vec![top.finish()?];
    let budget = match budget {
        Some(table) => read_budget(Section::new(source, "in [budget]", table, budget_at))?,
        None => Budget::default(),
    };
    let (mut changes, mut names) = (Vec::new(), Vec::new());
    for (header, table) in sections {
        let mut section = Section::new(source, "in [[change]]", table, header);
        let change = change(&mut section)?;
        check_names(&mut section, &mut names, &change);
        changes.push(change);
        said.push(section.finish()?);
    }
    let encoded = |sections: &[Vec<Said>]| -> Vec<u8> {
        sections.iter().flatten().flat_map(|said| said.bytes.clone()).collect()
    };
    let encoded = [encoded(&said[..1]), count(changes.len()), encoded(&said[1..])].concat();
    Ok(Migration {
        id: MigrationId(id.to_owned()),
        epoch,
        minimum_client,
        budget,
        changes,
        path: path.to_owned(),
        text: text.to_owned(),
        digest: blake3::derive_key("dotfill 2026-11 migration digest v1", &encoded),
        said,
        script: None,
    })
}

/// A name that rejections quote.
fn label(top: &mut Section<'_>, key: &'static str) -> Option<String> {
    top.option(key, "a name in quotes, of at most 255 bytes and without control characters", |t| {
        let fits = !t.trim().is_empty() && t.len() <= 255 && !t.chars().any(char::is_control);
        fits.then_some(t)
    })
}

fn read_budget(mut budget: Section<'_>) -> Result<Budget, MigrationError> {
    let records = "a decimal number such as 1.0, 0 or more";
    let read = Budget {
        change_records_per_row_max: budget.read("change_records_per_row_max", records, number),
        wire_bytes_max: budget.read("wire_bytes_max", "a size such as \"64MiB\"", bytes),
    };
    budget.finish().map(|_| read)
}

fn change(s: &mut Section<'_>) -> Result<Change, MigrationError> {
    let there = s.get("kind").map(drop);
    s.required("kind", "kind = \"column\"", there);
    let kind = s.word("kind", &["column", "or_set", "index", "constraint"]);
    // Which keys are known depends on it.
    s.check()?;
    Ok(match kind {
        "or_set" => Change::OrSet(or_set(s)),
        "index" => Change::Index(index(s)),
        "constraint" => Change::Constraint(super::constraint::read(s)),
        _ => Change::Column(column(s)),
    })
}

fn column(s: &mut Section<'_>) -> ColumnChange {
    let change = ColumnChange {
        table: s.name("table", "the table to change"),
        column: s.name("column", "the column to fill"),
        type_name: type_name(s),
        value: s.sql("value"),
        filter: s.sql("where"),
        strategy: s.renamed_word("strategy", &Strategy::ALL, &crate::compat::file::STRATEGY),
        fill_null: s.flag("fill_null", true),
        writable: s.flag("writable", true),
        on_error: s.word("on_error", &OnError::ALL),
        on_failure: s.word("on_failure", &OnFailure::ALL),
        fill_default: s.flag("fill_default", true),
        overwrite: s.flag("overwrite", false),
    };
    column_constraints(s, &change);
    if let Some((key, problem)) = conflict(&change) {
        s.refuse(key, problem);
    }
    change
}

/// Reads what [`Migration::column_constraints`] returns.
fn column_constraints(s: &mut Section<'_>, change: &ColumnChange) {
    let want = "a literal DEFAULT, NOT NULL with that default, or one of SQLite's collations";
    let sql = s.read("constraints", want, |value| {
        value.as_str().map(str::trim).filter(|sql| super::translated::are_safe_constraints(sql))
    });
    s.say_text("constraints", sql.unwrap_or_default());

    // The other strategies write the column's definition themselves.
    let only_adds = change.strategy == Strategy::Default && change.value.is_none();
    if sql.is_some() && change.strategy != Strategy::Derive && !only_adds {
        s.refuse("constraints", "needs strategy = \"derive\"; add that");
    }
}

fn type_name(s: &mut Section<'_>) -> String {
    let want = "a plain type such as \"TEXT\" or \"DECIMAL(10,2)\"; leave out constraints, which can make \
                a merge fail and which rows break until they are filled, and give the key value what the \
                column is to hold";
    let plain = s.read("type", want, |value| plain_type(value.as_str()?));
    let plain = s.required("type", "type = \"TEXT\" or another plain type", plain);
    s.say_text("type", &plain);
    plain
}

/// Two keys of a column that contradict each other: one of them, and what is wrong.
fn conflict(change: &ColumnChange) -> Option<(&'static str, &'static str)> {
    let no_value = change.value.is_none();
    Some(match change.strategy {
        Strategy::Generated | Strategy::Default if change.overwrite => (
            "overwrite",
            "recomputes every row, and this strategy writes no rows; use strategy = \"derive\" or \
             \"auto\", or remove overwrite",
        ),
        _ if change.overwrite && no_value => (
            "overwrite",
            "has no \"value\" to recompute cells from; add value = \"an SQL expression\", or remove \
             overwrite",
        ),
        Strategy::Generated if change.writable => (
            "strategy",
            "creates a read-only column; add writable = false, or use strategy = \"derive\"",
        ),
        Strategy::Generated if no_value => {
            ("strategy", "has no \"value\" to compute; add value = \"an SQL expression\"")
        }
        Strategy::Default if change.filter.is_some() => (
            "where",
            "cannot choose among rows, because strategy = \"default\" writes none; remove where, or use \
             strategy = \"derive\"",
        ),
        Strategy::Default | Strategy::Derive | Strategy::Replicate if !change.writable => (
            "writable",
            "can only be false if the column is generated; use strategy = \"generated\" or \"auto\", or \
             remove writable",
        ),
        _ => return None,
    })
}

fn or_set(s: &mut Section<'_>) -> OrSetChange {
    OrSetChange {
        table: s.name("table", "the table of the objects"),
        source: set_source(s),
        adds: s.name("adds", "a name for the table of adds"),
        removes: s.name("removes", "a name for the table of removes"),
        view: s.name("view", "a name for the view of what is visible"),
        old_writes: s.word("old_writes", &OldWrites::ALL),
        malformed: s.word("malformed", &Malformed::ALL),
        on_failure: s.word("on_failure", &OnFailure::ALL),
    }
}

fn set_source(s: &mut Section<'_>) -> SetSource {
    let mut first = |keys: [&'static str; 2]| {
        keys.map(|key| s.get(key).map(|_| key)).into_iter().flatten().next()
    };
    let (of_column, of_rows) = (first(["source", "format"]), first(["element", "source_key"]));
    if s.get("source_table").is_some() {
        if let Some(key) = of_column {
            s.refuse(
                key,
                "names a column, and \"source_table\" a child table; keep one of the two",
            );
        }
        s.say_text("source", "table");
        return SetSource::Table {
            table: s.name("source_table", "a table with a row for each element"),
            element: s.name("element", "its column that holds the element"),
            key: s.columns("source_key"),
        };
    }
    if let Some(key) = of_rows {
        s.refuse(key, "needs \"source_table\", which is absent; add that, or remove this");
    }
    s.say_text("source", "column");
    let column = s.name(
        "source",
        "the column that holds the old form\", or source_table = \"a table with a row for each element",
    );
    let format = s.get("format").map(drop);
    s.required("format", "format = \"json\", \"csv\" or \"lines\"", format);
    SetSource::Column { column, format: s.word("format", &SetFormat::ALL) }
}

fn index(s: &mut Section<'_>) -> IndexChange {
    let change = IndexChange {
        name: s.name("name", "a name for the index"),
        table: s.name("table", "the table to index"),
        terms: terms(s),
        filter: s.sql("where"),
        unique: s.flag("unique", false),
        on_failure: s.word("on_failure", &OnFailure::ALL),
        using: using(s),
        include: s.columns("include").unwrap_or_default(),
        nulls_distinct: s.flag("nulls_distinct", true),
    };
    // `Migration::owns_index` returns it, because that public struct cannot get a field.
    s.flag("owned", false);
    change
}

fn terms(s: &mut Section<'_>) -> IndexTerms {
    let has_columns = s.get("columns").is_some();
    if s.get("expressions").is_none() {
        s.say_text("terms", "columns");
        let (example, columns) = (
            "columns = [\"a column\"], or expressions = [\"an SQL expression\"]",
            s.columns("columns"),
        );
        return IndexTerms::Columns(s.required("columns", example, columns));
    }
    if has_columns {
        s.refuse(
            "expressions",
            "and \"columns\" both say what is indexed; keep one; in expressions, write a column as its \
             quoted name",
        );
    }
    s.say_text("terms", "expressions");
    let want = "a list of SQL expressions in quotes, such as [\"lower(name)\"]";
    IndexTerms::Expressions(s.list("expressions", want, sql).unwrap_or_default())
}

/// The access method; `None` for the default one.
fn using(s: &mut Section<'_>) -> Option<String> {
    let want = "the name of an access method, such as \"btree\" or \"gin\"";
    let method = s.read("using", want, |value| {
        let method = value.as_str()?.trim().to_ascii_lowercase();
        let is_name = |text: &str| text.chars().all(|c| c.is_alphanumeric() || c == '_');
        Some(method).filter(|method| !method.is_empty() && is_name(method))
    });
    s.say_text("using", method.as_deref().unwrap_or("btree"));
    method.filter(|method| method != "btree")
}

/// What a section names: the line, the key, the name, and whether the change makes or fills it. A column is
/// named with its table before a NUL.
type Name = (usize, &'static str, SqlName, bool);

/// Nothing is made or filled twice, and what one change makes or fills no other one works on. `SQLite` keeps
/// tables, views and indexes in one space of names, without regard to ASCII case.
fn check_names(s: &mut Section<'_>, names: &mut Vec<Name>, change: &Change) {
    let column = |table: &str, column: &str| format!("{table}\0{column}");
    let used = match change {
        Change::Column(c) => {
            vec![("table", c.table.clone(), false), ("column", column(&c.table, &c.column), true)]
        }
        Change::Index(i) => vec![("table", i.table.clone(), false), ("name", i.name.clone(), true)],
        Change::Constraint(c) => {
            vec![("name", format!("{}\0constraint\0{}", c.table, c.name), true)]
        }
        Change::OrSet(set) => vec![
            ("table", set.table.clone(), false),
            match &set.source {
                SetSource::Column { column: c, .. } => ("source", column(&set.table, c), false),
                SetSource::Table { table, .. } => ("source_table", table.clone(), false),
            },
            ("adds", set.adds.clone(), true),
            ("removes", set.removes.clone(), true),
            ("view", set.view.clone(), true),
        ],
    };
    for (key, name, made) in used {
        let clash =
            names.iter().find(|(_, _, other, other_made)| (made || *other_made) && *other == name);
        if let Some((line, other, ..)) = clash {
            let name = quoted(name.rsplit('\0').next().unwrap_or_default());
            s.refuse(
                key,
                format!(
                    "is {name}, which {other:?} in line {line} names too; choose another name, or merge \
                     the changes or move one to another migration"
                ),
            );
        }
        names.push((s.line(key), key, name.into(), made));
    }
}
