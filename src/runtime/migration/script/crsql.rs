//! What the text of a statement says about cr-sqlite: whether it needs the extension, and which
//! tables it makes replicated or alters.

use super::{Action, Ddl, Statement};
use crate::text::name::SqlName;
use crate::text::tokens::Span;

/// The functions of the extension that a file may call, besides those of [`Control`].
const FUNCTIONS: &str = "crsql_config_get crsql_config_set crsql_db_version crsql_get_ts \
    crsql_fract_key_between crsql_next_db_version crsql_pack_columns crsql_peek_next_db_version \
    crsql_set_ts crsql_sha crsql_site_id";

words! {
    /// A function of the extension that is called for its effect.
    pub enum Control {
        /// Makes a table replicated.
        AsCrr = "crsql_as_crr",
        /// Makes it a plain table again.
        AsTable = "crsql_as_table",
        /// Gives it the view and the triggers of a fractional index.
        AsOrdered = "crsql_fract_as_ordered",
        /// Drops its triggers.
        BeginAlter = "crsql_begin_alter",
        /// Creates them again, and goes through its clock rows.
        CommitAlter = "crsql_commit_alter",
        /// Ends the connection's use of the extension.
        Finalize = "crsql_finalize",
    }
}

/// One call of a [`Control`].
#[derive(Clone, Debug)]
pub struct ControlCall {
    pub control: Control,
    /// Empty for [`Control::Finalize`].
    pub table: SqlName,
    /// The call as it is written.
    pub sql: String,
}

impl Statement {
    /// The functions of cr-sqlite that it calls when it runs.
    pub fn crsql_functions(&self) -> Vec<&str> {
        if !matches!(self.action, Action::Rows | Action::Other) {
            return Vec::new();
        }

        let is_known = |name: &&str| {
            name.starts_with("crsql_")
                && (Control::named(name).is_some() || FUNCTIONS.split(' ').any(|one| one == *name))
        };
        self.text.calls().iter().map(|call| call.name.as_str()).filter(is_known).collect()
    }

    /// Whether it reads or writes the virtual table `crsql_changes`.
    pub fn uses_crsql_changes(&self) -> bool {
        let tokens = self.text.tokens();
        let names_it = |at: usize| {
            tokens.is_any(at, "from join into")
                && tokens.qualified_name(at + 1).0 == "crsql_changes"
        };
        matches!(self.action, Action::Rows | Action::Other) && tokens.all().any(names_it)
    }

    /// Whether only a connection with cr-sqlite's extension can run it.
    pub fn needs_crsqlite(&self) -> bool {
        !self.crsql_functions().is_empty() || self.uses_crsql_changes()
    }

    /// Its calls if it has the form `SELECT control('table'), ..`; otherwise none.
    pub fn control_calls(&self) -> Vec<ControlCall> {
        let tokens = self.text.tokens();
        if self.action != Action::Other || !tokens.is(0, "select") {
            return Vec::new();
        }

        let read = |item: Span| {
            let control = Control::named(&tokens.call(item.start)?)?;
            let end = tokens.close(item.start + 1) + 1;
            let arguments = tokens.items(tokens.inside(item.start + 1));
            let is_plain = (end == item.end || tokens.is(end, "as") && end + 2 == item.end)
                && arguments.iter().all(|one| one.len() == 1 && tokens.is_literal(one.start));
            let names_schema = arguments.len() > 1 && control != Control::AsOrdered;
            let table = match arguments.get(usize::from(names_schema)) {
                Some(argument) => tokens.name(argument.start),
                None => (control == Control::Finalize).then(SqlName::default)?,
            };
            let sql = tokens.text(item.start..end).to_owned();
            is_plain.then_some(ControlCall { control, table, sql })
        };
        let items = tokens.items(1..tokens.all().end);
        items.into_iter().map(read).collect::<Option<_>>().unwrap_or_default()
    }

    /// Of an `ADD COLUMN`, the column's definition, which begins with its name.
    pub fn added_column(&self) -> Option<&str> {
        let Action::Schema(Ddl::AddColumn { .. }) = self.action else { return None };
        let tokens = self.text.tokens();
        let start = tokens.skip(tokens.qualified_name(2).1 + 1, "column");
        Some(tokens.text(start..tokens.all().end))
    }
}
