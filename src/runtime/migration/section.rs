//! One section of a TOML file, read key by key. A key is declared once, if it is read: that makes it
//! known, checks it, and adds what it says to the digest, by which runs and replicas tell that they follow
//! the same migration.
//!
//! # The digest, version 1
//! BLAKE3 in key derivation mode with the context `dotfill 2026-11 migration digest v1`, over what
//! `parse.rs` reads, in the order in which it does:
//!
//! | read | bytes |
//! |---|---|
//! | a name, type, word or access method | `field(s)`: the length of `s` in bytes as u64 little-endian, then the UTF-8 bytes |
//! | an optional text (`value`, `where`, `epoch`, `minimum_client`) | one byte 0 when absent; else one byte 1 and `field(s)` |
//! | a flag | one byte, 0 or 1 |
//! | a list | the number of its texts as u64 little-endian, and a `field` for each |
//!
//! Between the top of the file and the changes stands their number as u64 little-endian. Defaults are encoded
//! as if they had been written. Keys that are younger than the digests that replicas have recorded
//! ([`YOUNG`]) add nothing if they have their default; else the `field` of their name, and their
//! value unless it is a flag. `type`, `value`, `where` and `expressions` are taken without needless white space.
//! Budget and path are left out: they limit and locate the work, they do not say what it is.
//!
//! The encoding is prefix-free, so two different migrations never encode to the same bytes. A change of the
//! encoding takes a new context.

use std::collections::HashSet;
use std::fmt::Display;
use std::path::Path;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::text::{is_free_name, quoted};
use super::{MigrationError, Term, nearest, parse_bytes, place};
use crate::compat::file::Renamed;

const NAME: &str = "a name of 1 to 255 bytes that does not begin with sqlite_, _dotfill, crsql_ \
                    or __corro, or contain __crsql_: these belong to SQLite, dotfill, cr-sqlite \
                    and Corrosion";

/// The keys that are younger than recorded digests, and their defaults.
const YOUNG: [(&str, &str); 8] = [
    ("constraints", ""),
    ("on_failure", "revert"),
    ("fill_default", "true"),
    ("overwrite", "false"),
    ("using", "btree"),
    ("include", "[]"),
    ("nulls_distinct", "true"),
    ("owned", "false"),
];

/// A TOML file.
#[derive(Clone, Copy)]
pub(super) struct TomlFile<'a> {
    pub text: &'a str,
    /// As the caller named it; for messages.
    pub path: &'a Path,
}

impl<'a> TomlFile<'a> {
    /// The line of the byte at `offset`, from 1.
    fn line(self, offset: usize) -> usize {
        self.text.get(..offset).unwrap_or_default().matches('\n').count() + 1
    }

    /// What is wrong at `offset`; with the file as a whole if there is none.
    pub fn error(self, offset: Option<usize>, problem: String) -> MigrationError {
        MigrationError { at: place(self.path, offset.map(|offset| self.line(offset))), problem }
    }

    pub fn parse(self) -> Result<Spanned<DeTable<'a>>, MigrationError> {
        DeTable::parse(self.text).map_err(|error| {
            let span = error.span();
            let problem = match span.clone().and_then(|span| self.text.get(span)) {
                Some(key) if error.message() == "duplicate key" => format!(
                    "{} is given twice; remove one of the two, or write [[{key}]] if it is a section \
                     that may repeat",
                    quoted(key)
                ),
                _ => format!("not valid TOML: {}; correct this line", error.message()),
            };
            self.error(span.map(|span| span.start), problem)
        })
    }
}

/// What one key says.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Said {
    pub key: &'static str,
    /// The line of the key; of the section's header if it is absent.
    pub line: usize,
    pub value: Option<String>,
    /// What it adds to the digest.
    pub bytes: Vec<u8>,
}

impl Said {
    /// Its value, for people.
    pub fn shown(&self) -> String {
        self.value.as_deref().map_or("absent".to_owned(), quoted)
    }
}

/// A section that is being read. The first mistake is kept, so that reading goes on to the last key:
/// only then it is certain which ones are unknown.
pub(super) struct Section<'a> {
    source: TomlFile<'a>,
    /// `in [budget]`.
    name: &'static str,
    table: &'a DeTable<'a>,
    header: usize,
    known: Vec<&'static str>,
    said: Vec<Said>,
    error: Option<MigrationError>,
}

impl<'a> Section<'a> {
    /// `header` is the offset of the section's beginning.
    pub fn new(
        source: TomlFile<'a>,
        name: &'static str,
        table: &'a DeTable<'a>,
        header: usize,
    ) -> Self {
        Self { source, name, table, header, known: Vec::new(), said: Vec::new(), error: None }
    }

    /// The offset of `key`, or of the header if it is absent.
    pub fn offset(&self, key: &str) -> usize {
        self.table.get_key_value(key).map_or(self.header, |(key, _)| key.span().start)
    }

    /// The line of `key`, or of the header.
    pub fn line(&self, key: &str) -> usize {
        self.source.line(self.offset(key))
    }

    /// Refuses the file because of `key`, unless something else was wrong before.
    pub fn refuse(&mut self, key: &str, problem: impl Display) {
        let at = Some(self.offset(key));
        self.error.get_or_insert_with(|| self.source.error(at, format!("{key:?} {problem}")));
    }

    /// Fails with the first mistake, if there was one.
    pub fn check(&mut self) -> Result<(), MigrationError> {
        self.error.take().map_or(Ok(()), Err)
    }

    /// The value of `key`, which is known from now on.
    pub fn get(&mut self, key: &'static str) -> Option<&'a Spanned<DeValue<'a>>> {
        if !self.known.contains(&key) {
            self.known.push(key);
        }
        self.table.get(key)
    }

    /// What `read` makes of the value of `key`, if there is one; `None` from `read` means that it is not
    /// `want`.
    pub fn read<T>(
        &mut self,
        key: &'static str,
        want: &str,
        read: impl FnOnce(&'a DeValue<'a>) -> Option<T>,
    ) -> Option<T> {
        let value = self.get(key)?;
        let found = read(value.get_ref());
        if found.is_none() {
            let raw = self.source.text.get(value.span()).and_then(|raw| raw.lines().next());
            let raw: String = raw.unwrap_or_default().chars().take(80).collect();
            self.refuse(key, format!("must be {want}; it is {raw}"));
        }
        found
    }

    /// What was read of `key`, which must be there; `example` is how it is written.
    pub fn required<T: Default>(&mut self, key: &str, example: &str, found: Option<T>) -> T {
        if found.is_none() {
            self.refuse(key, format!("is missing {}; add {example}", self.name));
        }
        found.unwrap_or_default()
    }

    /// Adds what `key` says to the digest.
    fn say(&mut self, key: &'static str, value: Option<String>, mut bytes: Vec<u8>) {
        if let Some((_, default)) = YOUNG.iter().find(|(young, _)| *young == key) {
            let is_flag = bytes.len() == 1;
            bytes = match value.as_deref() {
                Some(value) if value == *default => Vec::new(),
                _ if is_flag => field(key),
                _ => [field(key), bytes].concat(),
            };
        }
        self.said.push(Said { key, line: self.line(key), value, bytes });
    }

    pub fn say_text(&mut self, key: &'static str, text: &str) {
        self.say(key, Some(text.to_owned()), field(text));
    }

    /// The name that `key` must give.
    pub fn name(&mut self, key: &'static str, what: &str) -> String {
        let name = self.read(key, NAME, |value| value.as_str().filter(|name| is_free_name(name)));
        let name = self.required(key, &format!("{key} = \"{what}\""), name);
        self.say_text(key, name);
        name.to_owned()
    }

    /// A text that `read` accepts, if it is there.
    pub fn option(
        &mut self,
        key: &'static str,
        want: &str,
        read: impl FnOnce(&'a str) -> Option<&'a str>,
    ) -> Option<String> {
        let text = self.read(key, want, |value| value.as_str().and_then(read)).map(str::to_owned);
        let bytes = text.as_ref().map_or(vec![0], |text| [vec![1], field(text)].concat());
        self.say(key, text.clone(), bytes);
        text
    }

    /// An SQL expression, which only `SQLite` can judge, without outer white space.
    pub fn sql(&mut self, key: &'static str) -> Option<String> {
        self.option(key, "SQL in quotes, such as \"lower(name)\" or \"'a text'\"", sql)
    }

    /// Whether `key` is true; `default` if it is absent.
    pub fn flag(&mut self, key: &'static str, default: bool) -> bool {
        let flag = self.read(key, "true or false", DeValue::as_bool).unwrap_or(default);
        self.say(key, Some(flag.to_string()), vec![u8::from(flag)]);
        flag
    }

    /// One of the words `all`; the default one if the key is absent.
    pub fn word<T: Copy + Default + Display>(&mut self, key: &'static str, all: &[T]) -> T {
        let got = self.read(key, "a word in quotes", DeValue::as_str);
        let found = all.iter().find(|word| got.is_some_and(|got| word.to_string() == got));
        if let (Some(got), None) = (got, found) {
            let words: Vec<String> = all.iter().map(T::to_string).collect();
            let hint = near(got, &words).unwrap_or(format!("write one of {}", words.join(", ")));
            self.refuse(key, format!("cannot be {}; {hint}", quoted(got)));
        }
        let word = found.copied().unwrap_or_default();
        self.say_text(key, &word.to_string());
        word
    }

    /// As [`Self::word`], for a key that the file may also have under an earlier name.
    pub fn renamed_word<T: Copy + Default + Display>(
        &mut self,
        key: &'static str,
        all: &[T],
        earlier: &Renamed,
    ) -> T {
        if self.table.get(earlier.key).is_none() {
            return self.word(key, all);
        }
        if self.get(key).is_some() {
            self.refuse(
                earlier.key,
                format!("is the former name of {key:?}; remove one of the two"),
            );
        }
        let words: Vec<&str> = earlier.words.iter().map(|(word, _)| *word).collect();
        let given = self.table.get(earlier.key).and_then(|value| value.get_ref().as_str());
        self.word(earlier.key, &words);
        // Messages about the setting, and its line, use today's key.
        self.said.last_mut().into_iter().for_each(|said| said.key = key);
        let now = earlier.words.iter().find(|(word, _)| Some(*word) == given);
        let found = all.iter().find(|word| now.is_some_and(|(_, now)| word.to_string() == *now));
        found.copied().unwrap_or_default()
    }

    /// A list of texts that `read` accepts, if it is there.
    pub fn list(
        &mut self,
        key: &'static str,
        want: &str,
        read: impl Fn(&'a str) -> Option<&'a str>,
    ) -> Option<Vec<String>> {
        let list: Option<Vec<String>> = self.read(key, want, |value| {
            let items = value.as_array().filter(|items| !items.is_empty())?.iter();
            items.map(|item| item.get_ref().as_str().and_then(&read).map(str::to_owned)).collect()
        });
        let texts = list.as_deref().unwrap_or_default();
        let bytes = [count(texts.len()), texts.iter().flat_map(|text| field(text)).collect()];
        self.say(key, Some(format!("[{}]", texts.join(", "))), bytes.concat());
        list
    }

    /// A list of columns, each once.
    pub fn columns(&mut self, key: &'static str) -> Option<Vec<String>> {
        let want = "a list of names in quotes, such as [\"a column\"], each once and none that belongs \
                    to SQLite, dotfill, cr-sqlite or Corrosion";
        let mut seen = HashSet::new();
        let column = |text: &'a str| {
            Term::column(text).column.filter(|name| is_free_name(name)).map(|_| text)
        };
        let columns = self.list(key, want, column);
        let again = columns.iter().flatten().find(|name| !seen.insert(name.to_ascii_lowercase()));
        if let Some(name) = again {
            self.refuse(key, format!("names {} twice; remove one of the two", quoted(name)));
        }
        columns
    }

    /// What the section says; or what is wrong with it, an unknown key first.
    pub fn finish(self) -> Result<Vec<Said>, MigrationError> {
        let unknown = self.table.keys().filter(|key| !self.known.contains(&key.get_ref().as_ref()));
        let Some(key) = unknown.min_by_key(|key| key.span().start) else {
            return self.error.map_or(Ok(self.said), Err);
        };
        let hint = near(key.get_ref(), &self.known).unwrap_or_else(|| {
            let known = self.known.join(", ");
            format!("the keys here are {known}; top-level keys go before the first [header]")
        });
        let problem = format!("unknown key {} {}; {hint}", quoted(key.get_ref()), self.name);
        Err(self.source.error(Some(key.span().start), problem))
    }
}

/// The word that a typing mistake meant, as a question.
fn near<S: AsRef<str>>(word: &str, candidates: &[S]) -> Option<String> {
    let candidates: Vec<&str> = candidates.iter().map(AsRef::as_ref).collect();
    nearest(word, &candidates).map(|near| format!("did you mean {near:?}?"))
}

/// `text` as an SQL expression, unless it is empty or `SQLite` would not see its end.
pub(super) fn sql(text: &str) -> Option<&str> {
    Some(text.trim()).filter(|text| !text.is_empty() && !text.contains('\0'))
}

/// A size: a whole number, or a text such as `64MiB`.
pub(super) fn bytes(value: &DeValue<'_>) -> Option<u64> {
    match value {
        DeValue::Integer(whole) => u64::from_str_radix(whole.as_str(), whole.radix()).ok(),
        value => parse_bytes(value.as_str()?).ok(),
    }
}

/// A finite decimal number, 0 or more.
pub(super) fn number(value: &DeValue<'_>) -> Option<f64> {
    let digits = match value {
        DeValue::Float(float) => float.as_str(),
        DeValue::Integer(integer) if integer.radix() == 10 => integer.as_str(),
        _ => return None,
    };
    digits.parse().ok().filter(|number: &f64| number.is_finite() && *number >= 0.0)
}

pub(super) fn count(count: usize) -> Vec<u8> {
    (count as u64).to_le_bytes().to_vec()
}

fn field(text: &str) -> Vec<u8> {
    [&count(text.len()), text.as_bytes()].concat()
}
