//! Finding the calls of the user's functions in a statement's text, and giving each call site a name
//! of its own. The functions are never registered under their real names, so a view, trigger,
//! index or constraint in the database cannot call them.

use super::protocol::{Numbers, Signature};
use super::{FunctionError, Functions};
use crate::db::sql_tokens::{Token, items, spelling, tokens};
use crate::text::name::SqlName;

/// A site's name is this, its number, an underscore, and the function's name.
pub(super) const PREFIX: &str = "_dotfill_call_";
/// A call of this function may follow a site's arguments. Its result, of [`ROW_BYTES`], identifies the row.
pub const ROW_FUNCTION: &str = "_dotfill_row";
pub(crate) const ROW_BYTES: usize = 16;
/// Built-in functions whose value differs each time that a query is evaluated.
const VOLATILE: [&str; 2] = ["random", "randomblob"];
/// Keywords that can stand before a parenthesis, and that a file may also use as a name.
const KEYWORDS: [&str; 14] = [
    "all", "cast", "conflict", "exists", "filter", "glob", "join", "like", "limit", "match",
    "over", "select", "set", "values",
];
/// Tokens after which a name and a parenthesis are a table or a type.
const BEFORE_OTHER_NAMES: [&str; 8] =
    ["as", "from", "join", "into", "table", "exists", "references", "."];

/// One place in a query that calls a function.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Site {
    pub number: usize,
    /// The name under which the site is registered.
    pub name: SqlName,
    /// An index into the pool's functions.
    pub function: usize,
    pub numbers: Numbers,
    /// Where its name begins in the original text.
    pub offset: usize,
    /// The first site with the same text. For one row, such sites get the same answer, so a condition tests the value
    /// that is stored. Two values are twins only if the function is deterministic.
    pub twin_of: usize,
    /// Whether it is part of a result column, or of a value that an `UPDATE` sets.
    is_value: bool,
    /// Whether equal arguments get one answer: the function is deterministic, or the site is in a join's or subquery's
    /// condition, where `SQLite` repeats a row's call for each row of the other table.
    pub repeats: bool,
    /// Whether each call is made for itself because its arguments are all constants, as in `new_id()`.
    pub is_constant: bool,
    /// Whether its last argument is a call of [`ROW_FUNCTION`], which the function does not get.
    pub has_row: bool,
    /// Under a LIMIT, the answers decide how many calls there are.
    pub limited: bool,
    /// In the recursive part of a common table expression, each call may depend on the one before.
    pub recursive: bool,
}

impl Site {
    /// Whether a later evaluation can tell which of its calls an earlier one has made.
    pub fn is_recognisable(&self) -> bool {
        self.has_row || self.repeats || self.name == "regexp"
    }
}

/// The state of one SELECT while its tokens are passed.
#[derive(Default)]
struct Scope<'t> {
    /// The depth of parentheses at which its clauses begin.
    depth: usize,
    /// The keyword of the current clause.
    clause: &'t str,
    /// Whether it has several tables, or is evaluated for each row of an outer query.
    repeats: bool,
    /// The number of sites before it.
    first_site: usize,
    /// Its name, if it is a common table expression.
    name: Option<&'t str>,
    /// The number of sites before its first UNION.
    union_at: Option<usize>,
    reads_itself: bool,
}

/// Returns `sql` with a name of its own at each site, and the sites.
pub(super) fn rewrite(
    functions: &Functions,
    sql: &str,
) -> Result<(String, Vec<Site>), FunctionError> {
    if functions.names().next().is_none() {
        return Ok((sql.to_owned(), Vec::new()));
    }
    let tokens = tokens(sql);
    let word = |at: usize| tokens.get(at).map_or("", |(token, _)| token.as_str());
    let (mut sites, mut texts) = (Vec::<Site>::new(), Vec::<Option<String>>::new());
    let mut renamed: Vec<(usize, String)> = Vec::new();
    let (mut scope, mut outer, mut depth) = (Scope::default(), Vec::new(), 0_usize);
    let mut is_in_upsert = false;
    for (at, (token, place)) in tokens.iter().enumerate() {
        let before = word(at.wrapping_sub(1));
        is_in_upsert |= before == "do" && token == "update";
        if token == "(" {
            depth += 1;
            if matches!(word(at + 1), "select" | "with" | "values") {
                let name = name_of_cte(&tokens[..at]);
                let repeats = name.is_none() && scope.clause != "from" && before != "in";
                let first_site = sites.len();
                let inner = Scope { depth, repeats, first_site, name, ..Scope::default() };
                outer.push(std::mem::replace(&mut scope, inner));
            }
        } else if token == ")" {
            if let Some(enclosing) = outer.pop_if(|_| depth == scope.depth) {
                let ended = std::mem::replace(&mut scope, enclosing);
                let recursive = ended.union_at.filter(|_| ended.reads_itself);
                sites.iter_mut().skip(recursive.unwrap_or(usize::MAX)).for_each(|site| {
                    site.recursive = true;
                });
            }
            depth = depth.saturating_sub(1);
        } else if let Some((function, signature)) = functions.find(token)
            && let Some(call) = call_at(&tokens, at, scope.clause == "from" && depth == scope.depth)
        {
            let text = call.check(signature)?;
            if is_in_upsert {
                return Err(FunctionError::Call {
                    function: signature.name.clone(),
                    problem: "ON CONFLICT .. DO UPDATE runs under the write lock, where functions \
                              are never called; call it in the SELECT and use excluded.COLUMN"
                        .to_owned(),
                });
            }
            let is_value = matches!(scope.clause, "select" | "set") && !signature.deterministic;
            let twin = find_twin(&sites, &texts, text.as_deref(), is_value);
            let is_operator = matches!(call, Call::Operator);
            // All uses of an operator call one name, so they are one site.
            if is_operator && sites.iter().any(|site| site.name == *token) {
                continue;
            }
            let number = sites.len();
            let prefix = if is_operator { String::new() } else { format!("{PREFIX}{number}_") };
            let is_quoted = sql[place.start..].starts_with(['"', '`', '[']);
            sites.push(Site {
                number,
                name: format!("{prefix}{}", signature.name.to_ascii_lowercase()).into(),
                function,
                numbers: functions.get(function).pool.source().numbers(),
                offset: place.start,
                twin_of: twin.unwrap_or(number),
                is_value,
                repeats: signature.deterministic
                    || text.is_some() && matches!(scope.clause, "on" | "where") && scope.repeats,
                is_constant: text.is_none() && !is_operator && !signature.deterministic,
                has_row: call.has_row(),
                limited: false,
                recursive: false,
            });
            renamed.push((place.start + usize::from(is_quoted), prefix));
            texts.push(text);
        } else if depth == scope.depth {
            scope.pass(before, token, &mut sites);
        }
    }
    let mut rewritten = sql.to_owned();
    for (place, prefix) in renamed.into_iter().rev() {
        rewritten.insert_str(place, &prefix);
    }
    Ok((rewritten, sites))
}

/// The earlier site whose answers a site with this `text` shares. `texts` are those of the `sites`.
fn find_twin(
    sites: &[Site],
    texts: &[Option<String>],
    text: Option<&str>,
    is_value: bool,
) -> Option<usize> {
    let first = texts.iter().position(|other| other.is_some() && other.as_deref() == text)?;
    let has_value = sites.iter().any(|site| site.twin_of == first && site.is_value);
    (!is_value || !has_value).then_some(first)
}

/// `text` with the names of functions in place of those of sites.
pub fn restore_names(text: &str) -> String {
    let mut parts = text.split(PREFIX);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |all, part| all + part.split_once('_').map_or(part, |(_, rest)| rest))
}

impl<'t> Scope<'t> {
    /// Takes note of a token that is in no parentheses within this SELECT.
    fn pass(&mut self, before: &str, token: &'t str, sites: &mut [Site]) {
        let in_from = matches!(self.clause, "from" | "on");
        match token {
            "from" if before == "distinct" => {}
            "from" if self.clause == "set" => (self.clause, self.repeats) = ("from", true),
            "select" | "set" | "from" | "on" | "where" | "group" | "having" | "order" => {
                self.clause = token;
            }
            "join" | "," if in_from => (self.clause, self.repeats) = ("from", true),
            "union" => _ = self.union_at.get_or_insert(sites.len()),
            "limit" => {
                self.clause = token;
                sites[self.first_site..].iter_mut().for_each(|site| site.limited = true);
            }
            _ => self.reads_itself |= self.clause == "from" && self.name == Some(token),
        }
    }
}

/// The name of the common table expression whose query begins after `tokens`.
fn name_of_cte(tokens: &[Token]) -> Option<&str> {
    let mut back = tokens.iter().rev().map(|(token, _)| token.as_str());
    back.find(|token| !matches!(*token, "materialized" | "not")).filter(|token| *token == "as")?;
    match back.next()? {
        ")" => back.skip_while(|token| *token != "(").nth(1),
        name => Some(name),
    }
}

enum Call<'t> {
    /// The tokens from the name on.
    Function(&'t [Token]),
    /// `a REGEXP b`, which calls `regexp(b, a)`.
    Operator,
}

/// The call that the name at `at` begins, unless the name stands for something else there.
fn call_at(tokens: &[Token], at: usize, among_tables: bool) -> Option<Call<'_>> {
    let word = |at: usize| tokens.get(at).map_or("", |(token, _)| token.as_str());
    let before = word(at.wrapping_sub(1));
    let is_comparison = before == "from" && word(at.wrapping_sub(2)) == "distinct";
    if word(at) == "regexp" {
        // Operator and function are hard to tell apart, and the name serves both.
        return Some(Call::Operator);
    }
    let is_keyword = KEYWORDS.contains(&word(at));
    if word(at + 1) != "("
        || is_keyword
        || among_tables
        || BEFORE_OTHER_NAMES.contains(&before) && !is_comparison
    {
        return None;
    }
    let after: Vec<&str> = items(&tokens[at..]).1.iter().take(2).map(|(t, _)| &**t).collect();
    let is_cte = matches!(after[..], ["as", "(" | "materialized" | "not"]);
    (!is_cte).then_some(Call::Function(&tokens[at..]))
}

impl Call<'_> {
    fn has_row(&self) -> bool {
        let Self::Function(tokens) = self else { return false };
        let first = items(tokens).0.last().and_then(|last| last.first());
        first.is_some_and(|(token, _)| token == ROW_FUNCTION)
    }

    /// Refuses a call that cannot be made. Returns its text in one spelling, unless all of its
    /// arguments are constants: each such call is made for itself, as in `new_id()`.
    fn check(&self, signature: &Signature) -> Result<Option<String>, FunctionError> {
        let refused = |problem| FunctionError::Call { function: signature.name.clone(), problem };
        if let Some(problem) = &signature.problem {
            return Err(refused(problem.clone()));
        }
        let Self::Function(tokens) = self else { return Ok(None) };
        let (mut arguments, rest) = items(tokens);
        arguments.retain(|argument| !argument.is_empty());
        let (fewest, given) = (signature.fewest, arguments.len() - usize::from(self.has_row()));
        if given < fewest || signature.most.is_some_and(|most| given > most) {
            let takes = match signature.most {
                Some(most) if most == fewest => format!("{most}"),
                Some(most) => format!("{fewest} to {most}"),
                None => format!("at least {fewest}"),
            };
            return Err(refused(format!(
                "wrong number of arguments: it takes {takes}, and the statement passes {given}"
            )));
        }
        let call = &tokens[..tokens.len() - rest.len()];
        let is_volatile = |pair: &&[Token]| VOLATILE.contains(&&*pair[0].0) && pair[1].0 == "(";
        if let Some(pair) = call.windows(2).skip(1).find(is_volatile) {
            return Err(refused(format!(
                "its arguments call {}(), which is volatile: it gives another value each time that \
                 a row is read; generate the random value inside the function",
                pair[0].0
            )));
        }
        let is_name = |pair: &[Token]| {
            let (token, next) = (pair[0].0.as_str(), pair[1].0.as_str());
            let begins_name = |c: char| c.is_alphabetic() || c == '_' || c == '"';
            token.starts_with(begins_name)
                && !token.starts_with("x'")
                && token != "null"
                && next != "("
        };
        Ok(call.windows(2).any(is_name).then(|| spelling(call)))
    }
}
