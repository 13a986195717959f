//! Finds the indexes and constraints in a SQL file. Reads only what each one is called and which tables it
//! concerns. The rest stays text, which the server parses.

use std::collections::HashMap;
use std::path::Path;

use super::Fault;
use super::constraint::{Check, Key, Rule};
use super::index::IndexText;
use super::table::TableName;
use super::tokens::{Placed, Token, placed};
use super::wanted::{Kind, Wanted};
use crate::migration::{FILE_BYTES_MAX, OnFailure};

/// The most indexes and constraints of one file.
const CHANGES_MAX: usize = 1000;

/// What to do about other statements and actions, by their first words.
const REMEDIES: [(&[&str], &str); 5] = [
    (
        &["begin", "start", "commit", "end"],
        "remove it: a concurrent build cannot be part of a transaction",
    ),
    (&["set", "reset"], "remove it: ensure sets its own timeouts, and --url the search path"),
    (&["validate"], "remove it: ensure validates every constraint that the file adds"),
    (&["alter index"], "remove it: ensure builds and attaches the indexes of partitions itself"),
    (&["do"], "write CREATE INDEX or ADD CONSTRAINT without the block: ensure skips what exists"),
];

/// A problem, and the byte at which it is.
type Problem = (usize, String);

/// The changes in the `text` of the file at `path`.
pub(super) fn read(path: &Path, text: &str) -> Result<Vec<Wanted>, Fault> {
    let file = path.display();
    if text.len() > FILE_BYTES_MAX {
        let problem = format!("a migration file has at most {FILE_BYTES_MAX} bytes; split it up");
        return Err(Fault::refused(format!("{file}: {problem}")));
    }
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    let line_ends: Vec<_> = text.match_indices(['\n', '\r']).map(|(at, _)| at).collect();
    let at = |byte: usize| format!("{file}:{}", 1 + line_ends.partition_point(|end| *end < byte));
    changes(&text, &at)
        .map_err(|(byte, problem)| Fault::refused(format!("{}: {problem}", at(byte))))
}

fn changes(text: &str, at: &dyn Fn(usize) -> String) -> Result<Vec<Wanted>, Problem> {
    if let Some(byte) = text.find('\0') {
        return Err((byte, "the file has a NUL byte; save it as UTF-8".to_owned()));
    }
    let tokens = placed(text);
    if let Some(last) = tokens.last().filter(|last| last.token == Token::Unclosed) {
        let problem = "this quote or comment is never closed; close it";
        return Err((last.bytes.start, problem.to_owned()));
    }
    let (mut all, mut names) = (Vec::new(), HashMap::new());
    for tokens in tokens.split(|one| one.token == Token::Mark(';')).filter(|one| !one.is_empty()) {
        let whole = Cursor::new(text, tokens);
        let mut statement = Some(whole.rest().to_owned());
        for (byte, name, table, kind) in whole.changes()? {
            let is_index = matches!(kind, Kind::Index(_));
            // The name of an index is unique in its schema, and that of a constraint in its table.
            let scope = table.parts()[..table.parts().len() - usize::from(is_index)].to_vec();
            if let Some(other) = names.insert((is_index, scope, name.clone()), byte) {
                let problem =
                    format!("{name:?} is also created at {}; remove or rename one", at(other));
                return Err((byte, problem));
            } else if all.len() == CHANGES_MAX {
                let problem = format!("a file has at most {CHANGES_MAX} indexes and constraints");
                return Err((byte, format!("{problem}; split it up")));
            }
            let (on_failure, statement) = (OnFailure::default(), statement.take());
            all.push(Wanted { at: at(byte), name, table, kind, on_failure, statement });
        }
    }
    if all.is_empty() {
        let remedy = "write CREATE INDEX or ALTER TABLE .. ADD CONSTRAINT";
        return Err((0, format!("the file has no statement; {remedy}")));
    }
    Ok(all)
}

/// The tokens of a statement, or of a part of one, that are still to be read.
#[derive(Clone, Copy)]
struct Cursor<'a> {
    text: &'a str,
    tokens: &'a [Placed],
    /// The byte at which the statement or part begins.
    start: usize,
}

impl<'a> Cursor<'a> {
    fn new(text: &'a str, tokens: &'a [Placed]) -> Self {
        Self { text, tokens, start: tokens.first().map_or(0, |first| first.bytes.start) }
    }

    /// What the statement creates: where each object is, its name, its table and its definition.
    fn changes(mut self) -> Result<Vec<(usize, String, TableName, Kind)>, Problem> {
        let unique = self.skip("create unique index");
        if unique || self.skip("create index") {
            self.skip("concurrently");
            self.skip("if not exists");
            let name = self.own_name(&["on"], "CREATE INDEX name ON")?;
            self.require("on")?;
            // Success needs a valid index, so the partitions get theirs in spite of `ONLY`.
            let (table, _) = self.relation()?;
            let text = IndexText { unique, tail: self.rest().to_owned(), keys: None };
            return Ok(vec![(self.start, name, table, Kind::Index(text))]);
        }
        let whole = self;
        if !self.skip("alter table") || self.starts_with("all in") {
            return Err(whole.refuse(whole));
        }
        self.skip("if exists");
        let (table, is_only) = self.relation()?;
        let actions = self.tokens.split(|one| one.depth == 0 && one.token == Token::Mark(','));
        let change = |(n, tokens): (usize, &'a [Placed])| {
            let mut action = Cursor::new(self.text, tokens);
            if n == 0 || tokens.is_empty() {
                action.start = self.start;
            }
            let (name, rule) = action.constraint(whole, is_only)?;
            Ok((action.start, name, table.clone(), Kind::Constraint(rule)))
        };
        actions.enumerate().map(change).collect()
    }

    /// Reads an action of `statement`, which is an `ALTER TABLE`.
    fn constraint(mut self, statement: Self, is_only: bool) -> Result<(String, Rule), Problem> {
        let action = self;
        let is_unnamed = self.starts_with("add check") || self.starts_with("add foreign key");
        if !self.skip(if is_unnamed { "add" } else { "add constraint" }) {
            return Err(statement.refuse(action));
        }
        let name = self.own_name(&["check", "foreign"], "ADD CONSTRAINT name")?;
        let rule = if self.skip("check") {
            let condition = self.parenthesised()?.rest().to_owned();
            Rule::Check(Check { condition, options: self.options()?, is_only })
        } else if self.skip("foreign key") {
            let columns = self.parenthesised()?.names()?;
            self.require("references")?;
            let (references, _) = self.relation()?;
            let has_list = self.tokens.first().is_some_and(|next| next.token == Token::Mark('('));
            let referenced_columns = if has_list { self.parenthesised()?.names()? } else { vec![] };
            let options = self.options()?;
            Rule::Key(Key { columns, references, referenced_columns, options, is_only })
        } else if self.starts_with("unique") {
            let problem = "ensure adds no UNIQUE constraint; write CREATE UNIQUE INDEX instead";
            return Err((self.start, problem.to_owned()));
        } else {
            return Err(statement.refuse(action));
        };
        Ok((name, rule))
    }

    /// The rest of a constraint, without `NOT VALID`: it is validated in any case.
    fn options(mut self) -> Result<String, Problem> {
        let mut options = Vec::new();
        while let Some((first, rest)) = self.tokens.split_first() {
            if self.starts_with("not enforced") {
                let problem =
                    "a constraint that is NOT ENFORCED is never valid; remove these words";
                return Err((first.bytes.start, problem.to_owned()));
            } else if !self.skip("not valid") {
                options.push(&self.text[first.bytes.clone()]);
                self.tokens = rest;
            }
        }
        Ok(options.join(" "))
    }

    /// Refuses this statement because of `part`, which is itself or one of its actions.
    fn refuse(self, part: Self) -> Problem {
        let is_meant = |starts: &[&str]| starts.iter().any(|words| part.starts_with(words));
        let is_action = part.tokens.len() < self.tokens.len();
        // `SET` as an action changes the table.
        let remedy = REMEDIES.iter().find(|(starts, _)| is_meant(starts));
        let remedy = remedy.filter(|_| !is_action || part.starts_with("validate"));
        let remedy = remedy.map_or("move it to a file that your migration tool runs", |one| one.1);
        let words = part.rest().split_whitespace().collect::<Vec<_>>().join(" ");
        let cut = words.floor_char_boundary(60);
        let shown = format!("{}{}", &words[..cut], if cut < words.len() { " .." } else { "" });
        let problem = format!(
            "ensure does not run {}`{shown}`; from a SQL or TOML file it only builds indexes (CREATE \
             INDEX), checks and foreign keys (ALTER TABLE .. ADD CONSTRAINT); {remedy}",
            if is_action { "ALTER TABLE with " } else { "" }
        );
        (part.start, problem)
    }

    /// The name of the object to create, which none of the keywords `sequels` may replace.
    fn own_name(&mut self, sequels: &[&str], example: &str) -> Result<String, Problem> {
        if sequels.iter().any(|keyword| self.starts_with(keyword)) {
            let problem = "callers find an index or constraint by its name, and this one has none";
            return Err((self.start, format!("{problem}; write {example}")));
        }
        self.name()
    }

    /// Reads `[ONLY] schema.table [*]`, and says whether it has `ONLY`.
    fn relation(&mut self) -> Result<(TableName, bool), Problem> {
        let is_only = self.skip("only");
        let is_enclosed = is_only && self.skip_mark('(');
        let mut parts = vec![self.name()?];
        while self.skip_mark('.') {
            parts.push(self.name()?);
        }
        self.skip_mark(if is_enclosed { ')' } else { '*' });
        Ok((TableName::exact(parts), is_only))
    }

    /// Reads all of a list of names.
    fn names(mut self) -> Result<Vec<String>, Problem> {
        let mut names = vec![self.name()?];
        while self.skip_mark(',') {
            names.push(self.name()?);
        }
        if self.tokens.is_empty() { Ok(names) } else { Err(self.expected("a list of columns")) }
    }

    fn name(&mut self) -> Result<String, Problem> {
        let has_escapes = self.tokens.get(1).is_some_and(|next| next.token == Token::Mark('&'));
        let name = self.tokens.first().and_then(|first| first.token.folded());
        let name = name.filter(|name| !name.is_empty() && !has_escapes);
        let name = name.ok_or_else(|| self.expected("a plain or double-quoted name"))?;
        self.tokens = &self.tokens[1..];
        Ok(name)
    }

    /// Reads a pair of parentheses, and returns what they enclose.
    fn parenthesised(&mut self) -> Result<Self, Problem> {
        let depth = self.tokens.first().map(|first| first.depth);
        if !self.skip_mark('(') {
            return Err(self.expected("("));
        }
        let end = self.tokens.iter().position(|one| Some(one.depth) == depth);
        let end = end.ok_or_else(|| Self { tokens: &[], ..*self }.expected(")"))?;
        let inner = Self { tokens: &self.tokens[..end], ..*self };
        self.tokens = &self.tokens[end + 1..];
        Ok(inner)
    }

    /// The text from the next token to the last one.
    fn rest(self) -> &'a str {
        let ends = self.tokens.first().zip(self.tokens.last());
        ends.map_or("", |(first, last)| &self.text[first.bytes.start..last.bytes.end])
    }

    fn starts_with(mut self, keywords: &str) -> bool {
        self.skip(keywords)
    }

    /// Skips all of `keywords`, or none.
    fn skip(&mut self, keywords: &str) -> bool {
        let mut tokens = self.tokens.iter();
        let mut is_next = |word| tokens.next().is_some_and(|next| next.token.is_in_any_case(word));
        let is_there = keywords.split(' ').all(&mut is_next);
        if is_there {
            self.tokens = tokens.as_slice();
        }
        is_there
    }

    fn skip_mark(&mut self, mark: char) -> bool {
        let is_there = self.tokens.first().is_some_and(|first| first.token == Token::Mark(mark));
        self.tokens = &self.tokens[usize::from(is_there)..];
        is_there
    }

    fn require(&mut self, keyword: &str) -> Result<(), Problem> {
        if self.skip(keyword) { Ok(()) } else { Err(self.expected(&keyword.to_uppercase())) }
    }

    fn expected(self, what: &str) -> Problem {
        let (byte, found) =
            self.tokens.first().map_or((self.start, "nothing".to_owned()), |first| {
                (first.bytes.start, format!("`{:.60}`", &self.text[first.bytes.clone()]))
            });
        (byte, format!("expected {what}, and found {found}; correct the statement"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "\u{feff}/* a /* nested; */ comment */ create unique index concurrently if not \
        exists \"A;b\"\r\n ON ONLY Shop.\"U.s\" USING gin ((a::text || $x$;$x$)) WHERE b = E'\\';' -- c\r\n;;\
        ALTER TABLE IF EXISTS t ADD CONSTRAINT c CHECK (a IN (1, 2)) NOT VALID NO INHERIT,\r\n\
        ADD CONSTRAINT \u{e9} FOREIGN KEY (A, \"B\") REFERENCES s.p ON DELETE SET NULL (a)";

    #[test]
    fn names_are_read_and_the_rest_stays_text() {
        let described = |wanted: &Wanted| {
            let text = match &wanted.kind {
                Kind::Index(text) => text.tail.clone(),
                Kind::Constraint(rule) => rule.clause(),
            };
            format!("{} {} {:?} {text}", wanted.at, wanted.name, wanted.table.parts())
        };
        let all = read(Path::new("m.sql"), FILE).expect("a valid file");
        assert_eq!(
            all.iter().map(described).collect::<Vec<_>>(),
            [
                "m.sql:1 A;b [\"shop\", \"U.s\"] USING gin ((a::text || $x$;$x$)) WHERE b = E'\\';'",
                "m.sql:3 c [\"t\"] CHECK (a IN (1, 2)\n) NO INHERIT",
                "m.sql:4 \u{e9} [\"t\"] FOREIGN KEY (\"a\", \"B\") REFERENCES \"s.p\" ON DELETE SET NULL ( a )",
            ]
        );
    }

    #[test]
    fn a_file_may_end_anywhere() {
        for (end, _) in FILE.char_indices() {
            match read(Path::new("m.sql"), &FILE[..end]) {
                Ok(all) => assert!((1..=3).contains(&all.len())),
                Err(fault) => assert!(fault.text.starts_with("m.sql:"), "{fault}"),
            }
        }
    }

    #[test]
    fn other_statements_are_refused_with_their_line_and_a_remedy() {
        for (statement, words) in [
            ("UPDATE t SET a = b::text", "your migration tool"),
            ("ALTER TABLE t ADD COLUMN a int", "ALTER TABLE with `ADD COLUMN a int`"),
            ("ALTER TABLE t ADD CONSTRAINT c CHECK (a), SET UNLOGGED", "your migration tool"),
            ("ALTER TABLE t ADD CONSTRAINT c PRIMARY KEY (a)", "your migration tool"),
            ("ALTER TABLE t ADD CONSTRAINT c UNIQUE (a)", "CREATE UNIQUE INDEX"),
            ("ALTER TABLE t VALIDATE CONSTRAINT c", "validates every constraint"),
            ("ALTER TABLE t ADD CHECK (a)", "ADD CONSTRAINT name"),
            ("ALTER TABLE t ADD CONSTRAINT c CHECK (a) NOT ENFORCED", "never valid"),
            ("ALTER TABLE t ADD CONSTRAINT c CHECK ((a)", "expected )"),
            ("BEGIN", "part of a transaction"),
            ("CREATE INDEX CONCURRENTLY ON t (a)", "CREATE INDEX name ON"),
            ("CREATE INDEX U&\"\\0061\" ON t (a)", "double-quoted name"),
            ("CREATE INDEX I ON u (b)", "also created at m.sql:1"),
            ("/* CREATE INDEX j ON t (b);", "never closed"),
        ] {
            let text = format!("CREATE INDEX i ON t (a);\n{statement};");
            let problem = read(Path::new("m.sql"), &text).err().expect(statement).text;
            assert!(problem.starts_with("m.sql:2: ") && problem.contains(words), "{problem}");
        }
    }
}
