//! Finds the letters beyond ASCII that `lower()`, `upper()` and `LIKE` get. A build with ICU converts their case, and ours
//! does not. `job::letter_case` looks for evidence of such a build.

use rusqlite::Connection;

use super::definition::word;
use super::origins::{Names, list_names, take_after};
use super::values::{Values, list_matchings};
use crate::db::quote::ident;
use crate::db::sql_tokens::{Token, as_token};
use crate::db::{self, DbError};

const WHAT: &str = "look for letters beyond ASCII";

/// One call whose result can depend on ICU.
pub struct Folding<'s> {
    /// `lower`, `upper` or `like`.
    pub function: &'static str,
    operands: Vec<&'s [Token]>,
}

impl<'s> Folding<'s> {
    pub fn list(sql: &'s [Token]) -> Vec<Self> {
        let mut found = Vec::new();
        for at in (0..sql.len()).filter(|at| word(sql, at + 1) == "(") {
            let function = ["lower", "upper"].into_iter().find(|name| *name == word(sql, at));
            found.extend(
                function
                    .map(|function| Self { function, operands: vec![take_after(sql, at + 1, "")] }),
            );
        }
        for matching in list_matchings(sql).filter(|one| one.operator == "LIKE") {
            let like = Self { function: "like", operands: matching.operands.to_vec() };
            if matching.pattern.is_none_or(|pattern| like.converts(&pattern)) {
                found.push(like);
            }
        }
        found
    }

    /// The words and quoted names in its operands.
    pub fn names(&self) -> impl Iterator<Item = &'s str> {
        self.operands.iter().copied().flat_map(list_names)
    }

    /// Whether ICU would convert a letter of `text` that we leave as it is.
    fn converts(&self, text: &str) -> bool {
        text.chars().filter(|letter| !letter.is_ascii()).any(|letter| {
            self.function != "upper" && !letter.to_lowercase().eq([letter])
                || self.function != "lower" && !letter.to_uppercase().eq([letter])
        })
    }

    /// Finds up to `count` rows of `table` with such a letter in `column`. Returns their values of `key`.
    pub fn find_rows(
        &self,
        conn: &Connection,
        (table, column): (&str, &str),
        key: &[String],
        count: usize,
    ) -> Result<Vec<Vec<db::Datum>>, DbError> {
        self.find_among(conn, (&format!("main.{} NOT INDEXED", ident(table)), column), key, count)
    }

    /// The same among the `rows` of a `FROM` clause.
    fn find_among(
        &self,
        conn: &Connection,
        (rows, column): (&str, &str),
        key: &[String],
        count: usize,
    ) -> Result<Vec<Vec<db::Datum>>, DbError> {
        let selected = [&[format!("{} AS _dotfill_text", ident(column))], key].concat().join(", ");
        let sql = format!(
            "SELECT * FROM (SELECT {selected} FROM {rows}) \
             WHERE octet_length(_dotfill_text) > length(_dotfill_text)"
        );
        let mut found = Vec::new();
        db::each_row(conn, (WHAT, &sql), [], &mut |row| {
            if row.get_ref(0)?.as_str().is_ok_and(|text| self.converts(text)) {
                found.push(db::cells(row)?.split_off(1));
            }
            Ok(found.len() < count)
        })?;
        Ok(found)
    }
}

impl Values<'_> {
    /// Names a function in `sql` that may get such a letter from `table`, or from a table that `sql` names.
    pub fn find_folded_letter(
        &self,
        sql: &[Token],
        table: &str,
    ) -> Result<Option<String>, DbError> {
        let mut foldings = Folding::list(sql);
        foldings.retain(|folding| !self.replaced.iter().any(|name| name == folding.function));
        if foldings.is_empty() || self.skips_letters {
            return Ok(None);
        }
        let table = as_token(table);
        let names: Names<'_> = list_names(sql).chain([table.as_str()]).collect();
        for folding in foldings {
            let function = folding.function;
            let search = |(table, column): (&str, &str), _: &[&[Token]]| {
                self.search_once(&format!("{function}\0{table}\0{column}"), || {
                    let rows = self.unindexed_rows_sql(table);
                    Ok(!folding.find_among(self.live, (&rows, column), &[], 1)?.is_empty())
                })
            };
            for operand in &folding.operands {
                if self.search_sources(function, operand, &names, search)? {
                    let is_like = function == "like";
                    return Ok(Some(if is_like {
                        "LIKE".to_owned()
                    } else {
                        format!("{function}()")
                    }));
                }
            }
        }
        Ok(None)
    }
}
