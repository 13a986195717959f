//! Finds the text and the JSON that older versions of `SQLite` read differently, among the values that a function gets.
//! Such a value counts unless [`super::results`] shows that it changes no result.
//!
//! - Before 3.42: NULL in `json_valid()`, unless the result is a plain condition; in an index,
//!   JSON5 such as `NaN` in the other JSON functions.
//! - Before 3.45: `\u0000`, and an escape in a key that the path names.
//! - Before 3.45 or 3.47: `->` and `->>` with `'a.b'`, `'0'` or `-1`, and a path with a backslash.
//! - Before 3.54: U+FFFE and U+FFFF in `unicode()`, `LIKE` and `GLOB`, and in UTF-16 in every
//!   function that returns text; stray continuation bytes in `length()` and `substr()`.

use super::SqliteVersion;
use super::characters::{self, is_counted_differently};
use super::definition::{is_in, word};
use super::origins::{Names, list_names, take_after, take_before};
use super::results::{Comparison, Imitation, Source};
use super::values::{OPERAND_ENDS, Values, list_matchings};
use crate::db::quote::ident;
use crate::db::sql_tokens::{Token, as_token, items, spelling};
use crate::db::{self, DbError, Sql};

const WHAT: &str = "look for text that versions of SQLite read differently";

/// Functions that read a BLOB as text, and return text.
const CONVERTING: &str =
    "|| cast concat concat_ws format lower ltrim printf replace rtrim trim upper";
/// Those that look into a JSON document. Their second operand is a path.
pub(super) const JSON_READERS: &str = "-> ->> json_array_length json_each json_extract json_insert json_patch json_remove \
    json_replace json_set json_tree json_type";

/// Further operators that bind less tightly than `->`.
const WEAKER_OPERATORS: &str = "+ * / % < <= > >= & | << >>";

/// Something that older versions read differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    /// See [`characters`].
    StrayBytes,
    /// U+FFFE and U+FFFF became U+FFFD whenever UTF-8 was decoded.
    Noncharacter,
    /// A key was compared without decoding its escapes.
    JsonEscape,
    /// `\u0000` ended a string.
    JsonNul,
    /// It was an error, so the application could no longer write a row whose index entry needs it.
    Json5,
    /// `json_valid(NULL)` was 0.
    JsonNull,
    /// The operand of `->` or `->>` was a path without its `$.`, and could not count from the end.
    JsonPath,
}

impl Reading {
    pub fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::StrayBytes => (
                "text that is not valid UTF-8",
                "have the application repair that text, or store it as a BLOB",
            ),
            Self::Noncharacter => {
                ("the character U+FFFE or U+FFFF", "have the application replace that character")
            }
            Self::JsonEscape | Self::JsonNul => (
                "JSON with an escape in that key, or with \\u0000",
                "have the application store the JSON without those escapes",
            ),
            Self::Json5 => (
                "JSON5, such as NaN or a key without quotes",
                "have the application store standard JSON, or test the value with json_valid() first",
            ),
            Self::JsonNull => ("NULL", "write coalesce(json_valid(..), 0)"),
            Self::JsonPath => (
                "a path that is abbreviated or has an escape",
                "write the whole path, such as '$.a.b', '$[0]' or '$[#-1]'",
            ),
        }
    }

    /// The condition for a `column` that may have such a value. A BLOB counts only if it `is_converted` to text.
    fn condition_sql(self, column: &str, is_converted: bool) -> String {
        match self {
            Self::JsonNull => format!("{column} IS NULL"),
            Self::JsonNul => format!(r"instr(replace({column}, '\\', ''), '\u0000')"),
            Self::JsonEscape => format!(r"instr({column}, '\')"),
            Self::Json5 => format!("NOT json_valid({column}) AND json_valid({column}, 2)"),
            _ if is_converted => format!("typeof({column}) IN ('text', 'blob')"),
            _ => format!("typeof({column}) = 'text'"),
        }
    }

    /// Whether a value that meets the condition has it. `path` is what the call looks up.
    fn is_in_value(self, text: &[u8], path: &[Token]) -> bool {
        match self {
            Self::StrayBytes => is_counted_differently(text),
            Self::Noncharacter => {
                !text.is_ascii()
                    && text.windows(3).any(|it| matches!(it, [0xef, 0xbf, 0xbe | 0xbf]))
            }
            Self::JsonEscape => has_escaped_key(text, path),
            Self::Json5 | Self::JsonNul | Self::JsonNull | Self::JsonPath => true,
        }
    }
}

/// A call of a function, or a use of an operator.
struct Call<'s> {
    name: &'s str,
    /// All of its tokens.
    whole: &'s [Token],
    /// The tokens that give its values.
    input: &'s [Token],
    /// Its second operand.
    path: &'s [Token],
    /// Whether its result is only tested for truth, so that NULL and 0 are the same.
    is_condition: bool,
}

impl<'s> Call<'s> {
    fn list(sql: &'s [Token]) -> Vec<Self> {
        let has_negation = sql.windows(2).any(|pair| pair[0].0 == "not" && pair[1].0 == "(");
        let mut found = Vec::new();
        for at in 0..sql.len() {
            let name = word(sql, at).trim_matches('"');
            let before = |distance: usize| word(sql, at.wrapping_sub(distance));
            if is_in("-> ->>", name) {
                let signs = usize::from(word(sql, at + 1) == "-");
                let path = sql.get(at + 1..=at + 1 + signs).unwrap_or_default();
                let input = take_before(sql, at, &format!("{OPERAND_ENDS} {WEAKER_OPERATORS}"));
                let whole = &sql[at - input.len()..=at + path.len()];
                found.push(Self { name, whole, input, path, is_condition: false });
            } else if word(sql, at + 1) == "(" && name.starts_with(char::is_alphabetic) {
                let (operands, rest) = items(&sql[at..]);
                let is_json = name.starts_with("json") && !is_in("json_array json_object", name);
                let first = operands.first().copied().filter(|_| is_json);
                let takes_zero = is_in("coalesce ifnull", before(2)) && word(rest, 1) == "0";
                let begins_condition = is_in("where when and or", before(1))
                    || before(1) == "(" && (is_in("if iif", before(2)) || takes_zero);
                found.push(Self {
                    name,
                    whole: &sql[at..sql.len() - rest.len()],
                    input: first.unwrap_or_else(|| take_after(sql, at + 1, "")),
                    path: operands.get(1).copied().unwrap_or_default(),
                    is_condition: begins_condition
                        && !has_negation
                        && !is_in("= != < <= > >= is in not isnull notnull", word(rest, 0)),
                });
            }
        }
        let matchings = list_matchings(sql);
        for matching in matchings.filter(|one| one.pattern.as_ref().is_none_or(|it| !it.is_ascii()))
        {
            let name = if matching.operator == "LIKE" { "like" } else { "glob" };
            let call = |input| Self { name, whole: input, input, path: &[], is_condition: false };
            found.extend(matching.operands.map(call));
        }
        found
    }

    /// How our version gives the result of an older one for this `reading`, if it can.
    fn imitate(&self, reading: Reading) -> Option<Imitation<'s>> {
        let decoded = "replace(replace(v, char(65535), char(65533)), char(65534), char(65533))";
        let (part, older) = match reading {
            Reading::Noncharacter if self.name == "unicode" => (self.input, decoded),
            Reading::Noncharacter => (self.whole, decoded),
            Reading::JsonEscape => {
                (self.input, r#"replace(replace(replace(v, '\\', '?'), '\"', '?'), '\', '?')"#)
            }
            Reading::JsonNul => (self.whole, "iif(typeof(v) = 'text', printf('%s', v), v)"),
            Reading::Json5 => (self.input, "iif(json_valid(v), v, 'malformed' || v)"),
            Reading::JsonNull => (self.whole, "coalesce(v, 0)"),
            Reading::JsonPath if !spelling(self.path).contains('\\') => {
                (self.path, "iif(v GLOB '[0-9]*', '$[' || v || ']', '$.' || v)")
            }
            Reading::JsonPath | Reading::StrayBytes => return None,
        };
        Some(Imitation { call: self.whole, part, older })
    }

    /// The first version that reads its path as ours does, if older ones may not.
    fn find_path_version(&self) -> Option<u32> {
        let is_arrow = self.name.starts_with('-');
        match self.path {
            [(sign, _), _] if is_arrow && sign == "-" => Some(47),
            [(literal, _)] if is_in(JSON_READERS, self.name) => {
                let path = literal.strip_prefix('\'')?;
                let is_label = is_arrow && !path.starts_with(['$', '[']);
                if self.name != "json_patch" && path.contains('\\')
                    || is_label && path.starts_with(|c: char| c.is_ascii_digit())
                {
                    return Some(47);
                }
                (is_label && path.contains(['.', '['])).then_some(45)
            }
            _ => None,
        }
    }
}

impl Values<'_> {
    /// Names a function in `sql` that may get such a value from `table`, or from a table that `sql` names.
    /// `is_indexed` says that the application will compute the result again, so that an error matters too.
    pub fn find_reading(
        &self,
        sql: &[Token],
        table: &str,
        is_indexed: bool,
    ) -> Result<Option<(String, Reading)>, DbError> {
        if self.versions.oldest >= characters::SINCE {
            return Ok(None);
        }
        let is_utf16 = self
            .search_once("encoding", || Ok(self.live.setting::<String>("encoding")? != "UTF-8"))?;
        let is_before = |minor: u32| self.versions.oldest < SqliteVersion::minor(minor);
        let token = as_token(table);
        let names: Names<'_> = list_names(sql).chain([token.as_str()]).collect();
        let calls = Call::list(sql);
        let mut found = Vec::new();
        for call in &calls {
            let name = call.name;
            let (is_json, is_part) = (is_in(JSON_READERS, name), is_in("substr substring", name));
            // A function returns UTF-8, which is decoded for a database in UTF-16.
            let returns_text = name != "cast" && is_in(CONVERTING, name)
                || is_part
                || is_json
                || is_in("json json_array json_object json_quote quote", name);
            let is_counted = (is_part || name == "length") && self.imitated >= characters::SINCE;
            let is_decoded = is_in("unicode like glob", name) || is_utf16 && returns_text;
            let possible = [
                (Reading::JsonPath, call.find_path_version().is_some_and(is_before)),
                (Reading::StrayBytes, is_counted && !is_utf16),
                (Reading::Noncharacter, is_decoded),
                (Reading::JsonEscape, is_json && is_before(45)),
                (
                    Reading::JsonNul,
                    is_in("->> json_extract json_each json_tree", name) && is_before(45),
                ),
                (Reading::Json5, is_json && is_indexed && is_before(42)),
                (Reading::JsonNull, name == "json_valid" && !call.is_condition && is_before(42)),
            ];
            for (reading, _) in possible.into_iter().filter(|(_, is_possible)| *is_possible) {
                if !self.replaced.iter().any(|one| one == name)
                    && (reading == Reading::JsonPath || self.gives(reading, call, &names, None)?)
                {
                    found.push((call, reading));
                }
            }
        }
        let all: Option<Vec<_>> = found.iter().map(|(call, it)| call.imitate(*it)).collect();
        for (at, &(call, reading)) in found.iter().enumerate() {
            let differs = match all.as_deref().map(|all| Comparison::new(sql, table, all, at)) {
                None => true,
                Some(results) if reading == Reading::JsonPath => results.may_differ(self, None)?,
                Some(results) => self.gives(reading, call, &names, Some(&results))?,
            };
            if differs {
                let name = call.name;
                let is_operator = name.starts_with('-') || is_in("like glob", name);
                let title = if is_operator { name.to_uppercase() } else { format!("{name}()") };
                return Ok(Some((title, reading)));
            }
        }
        Ok(None)
    }

    /// Whether a literal or a column from which `call` may take a value has what `reading` describes.
    /// With `results`, a column counts only if those may differ.
    fn gives(
        &self,
        reading: Reading,
        call: &Call<'_>,
        names: &Names<'_>,
        results: Option<&Comparison<'_>>,
    ) -> Result<bool, DbError> {
        let path = if reading == Reading::JsonEscape { call.path } else { &[] };
        let key = format!("{reading:?} {}", spelling(path));
        let is_converted = is_in(CONVERTING, call.name);
        let has_literal = |(token, _): &Token| {
            reading == Reading::Noncharacter && reading.is_in_value(token.as_bytes(), path)
        };
        if call.input.iter().any(has_literal) {
            return Ok(true);
        }
        let joins = call.input.iter().any(|(token, _)| token == "||");
        let kind = format!("{key} {is_converted} {joins} {results:?}");
        self.search_sources(&kind, call.input, names, |(table, column), expressions| {
            let mut passed = expressions.iter().copied().flatten();
            let is_converted = is_converted || passed.any(|(token, _)| is_in(CONVERTING, token));
            let condition = &reading.condition_sql(&ident(column), is_converted);
            let sql = format!(
                "SELECT CAST({} AS TEXT) FROM {} WHERE {condition}",
                ident(column),
                self.rows_sql(table)
            );
            let is_found = self.search_once(&format!("{key} {sql}"), || {
                let mut is_found = false;
                db::each_row(self.live, (WHAT, &sql), [], &mut |row| {
                    let text = row.get_ref(0)?.as_bytes().unwrap_or_default();
                    is_found = reading.is_in_value(text, path);
                    Ok(!is_found)
                })?;
                Ok(is_found)
            })?;
            let are_alike = matches!(reading, Reading::JsonNull | Reading::Json5);
            let source = Source { table, column, condition, are_alike };
            Ok(is_found && results.map_or(Ok(true), |it| it.may_differ(self, Some(&source)))?)
        })
    }
}

/// Whether `json` has a key with an escape that `path` may name.
fn has_escaped_key(json: &[u8], path: &[Token]) -> bool {
    let is_named = |key: &str| match path {
        [] => false,
        [(literal, _)] if literal.starts_with('\'') && !literal.starts_with("'{") => {
            // `SQLite` accepts half of a surrogate pair, and `serde_json` does not.
            let key: String = serde_json::from_str(&format!("\"{key}\"")).unwrap_or(key.into());
            literal.replace("''", "'").contains(key.split('\0').next().unwrap_or_default())
        }
        _ => true,
    };
    let json = String::from_utf8_lossy(json).replace(r"\\", r"\u005c").replace("\\\"", r"\u0022");
    let parts: Vec<&str> = json.split('"').skip(1).collect();
    parts.as_chunks().0.iter().any(|[string, after]| {
        string.contains('\\') && after.trim_start().starts_with(':') && is_named(string)
    })
}
