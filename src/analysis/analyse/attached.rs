//! The other database files that a file attaches. They are opened read-only, and only the locked way reads them.
//!
//! `SQLite` cannot detach a database that the open transaction has read. So each stays attached until the file ends,
//! in the rehearsal as in the run, and the rehearsal refuses to read one after its `DETACH`.
//!
//! Each name may stand for only one database, which must be in UTF-8. Checks such as
//! `PRAGMA integrity_check` do not cover it. `plan` tries the statements that read one only with
//! `--exact`; otherwise it assumes that they take all rows, and does not count their bytes.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rusqlite::Connection;

use super::Refusal;
use crate::db::explain::bytecode;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql};
use crate::job::options::RunOptions;
use crate::migration::script::{Action, Attachment, Statement, Upkeep};
use crate::text::name::SqlName;

/// The most databases that `SQLite` attaches to one connection.
const ATTACHED_MAX: usize = 10;

pub fn attach(conn: &Connection, attachment: &Attachment) -> Result<(), DbError> {
    let uri = db::file_uri(&attachment.path, "mode=ro");
    conn.execute("ATTACH ?1 AS ?2", (uri, &attachment.schema)).doing("attach a database").map(drop)
}

/// Detaches what a file has attached, outside of a transaction.
pub fn detach_all(conn: &Connection) -> Result<(), DbError> {
    let what = "detach a database";
    let sql = "SELECT name FROM pragma_database_list WHERE seq > 1 AND name NOT GLOB '_dotfill*'";
    let names: Vec<String> = conn.all(what, sql, [], |row| row.get(0))?;
    names.iter().try_for_each(|name| conn.execute("DETACH ?1", [name]).map(drop)).doing(what)
}

/// Refuses to attach the database of `conn`: it would not show what the file's transaction has written.
pub fn check_is_other(conn: &Connection, statement: &Statement) -> Option<Refusal> {
    let Action::Attach(attachment) = &statement.action else { return None };
    let identity = |path: &Path| std::fs::metadata(path).ok().map(|meta| (meta.dev(), meta.ino()));
    (identity(&attachment.path)? == identity(Path::new(conn.path()?))?).then(|| {
        Refusal("this is the database that is being migrated; call its tables main.NAME".to_owned())
    })
}

/// The names that a rehearsal has attached, each with whether the file has detached it.
#[derive(Default)]
pub(super) struct Attached(Vec<(String, bool)>);

impl Attached {
    /// Follows `statement` on `scratch`, before it is rehearsed. Returns whether it reads an attached database.
    pub fn follow(
        &mut self,
        scratch: &Connection,
        statement: &Statement,
        options: &RunOptions,
    ) -> Result<bool, Refusal> {
        match &statement.action {
            Action::Attach(attachment) => self.add(scratch, attachment, options).map(|()| false),
            Action::Detach(schema) => {
                let found = self.0.iter_mut().find(|(name, is_gone)| name == schema && !is_gone);
                let unknown = || format!("no such database: {}; correct the name", ident(schema));
                found.ok_or_else(|| Refusal(unknown()))?.1 = true;
                Ok(false)
            }
            _ if self.0.is_empty() => Ok(false),
            // SQLite acts on some pragmas while it compiles them.
            Action::Header(_) | Action::Afterwards(_) => {
                self.check_upkeep(scratch, statement).map(|()| false)
            }
            _ => self.check_accesses(scratch, statement),
        }
    }

    fn add(
        &mut self,
        scratch: &Connection,
        attachment: &Attachment,
        options: &RunOptions,
    ) -> Result<(), Refusal> {
        let (path, schema) = (attachment.path.display().to_string(), &attachment.schema);
        let problem = if !options.sql.allow_attach {
            "ATTACH reads another file, which this program has not allowed; set the option allow_attach".to_owned()
        } else if schema.starts_with("_dotfill") || self.0.iter().any(|(name, _)| name == schema) {
            format!("the name {} is in use until the file ends; choose another", ident(schema))
        } else if !attachment.path.is_file() {
            format!(
                "there is no file {path:?}; correct the path, which is relative to the working directory"
            )
        } else if self.0.len() == ATTACHED_MAX {
            format!(
                "a file can attach at most {ATTACHED_MAX} databases, even one after the other; split it"
            )
        } else {
            let Err(error) = attach(scratch, attachment) else {
                self.0.push((schema.clone(), false));
                return Ok(());
            };
            let DbError::Sql { source, .. } = &error else { return Err(error.into()) };
            let cause = db::expr::plain(source);
            format!(
                "{path:?} cannot be attached: {cause}; name a readable SQLite database in UTF-8"
            )
        };
        Err(Refusal(problem))
    }

    /// Refuses a pragma or maintenance that names an attached database, or a table or an index that only such a one has.
    fn check_upkeep(&self, scratch: &Connection, statement: &Statement) -> Result<(), Refusal> {
        let tokens = statement.text.tokens();
        let (object, is_check) = match statement.action {
            Action::Afterwards(Upkeep::Analyze | Upkeep::Reindex) => (tokens.name(1), false),
            Action::Afterwards(Upkeep::CheckForeignKeys | Upkeep::CheckIntegrity) => {
                (tokens.name(3), true)
            }
            _ => (SqlName::default(), false),
        };
        let has_object =
            |schema: &str| Objects::in_database(scratch, schema).named(&object).exists();
        let is_own = tokens.is(2, ".") || has_object("main")? || has_object("temp")?;
        for (schema, _) in &self.0 {
            if tokens.name(1) == schema || !is_own && has_object(schema)? {
                let unchecked = format!(
                    "this check runs after the file, when database {} is no longer attached; run it with sqlite3 instead",
                    ident(schema)
                );
                return Err(if is_check { Refusal(unchecked) } else { read_only(schema) });
            }
        }
        Ok(())
    }

    /// A compiled statement begins a transaction on each database that it uses, whether it names that or not.
    fn check_accesses(&self, scratch: &Connection, statement: &Statement) -> Result<bool, Refusal> {
        // The rehearsal reports what does not compile.
        let Ok(program) = bytecode(scratch, &statement.text) else { return Ok(false) };
        let mut reads = false;
        for instruction in program.iter().filter(|one| one.opcode == "Transaction") {
            // The main and the temporary database come first.
            let at = usize::try_from(instruction.p1 - 2).ok();
            let Some((schema, is_detached)) = at.and_then(|at| self.0.get(at)) else { continue };
            if instruction.p2 != 0 {
                return Err(read_only(schema));
            }
            // `IF EXISTS` looks into every database.
            if matches!(statement.action, Action::Schema(_)) {
                continue;
            }
            if *is_detached {
                return Err(Refusal(format!(
                    "this reads database {}, which the file has detached; move the DETACH, or write the right database before the table's name",
                    ident(schema)
                )));
            }
            reads = true;
        }
        Ok(reads)
    }
}

fn read_only(schema: &str) -> Refusal {
    Refusal(format!(
        "the attached database {} can only be read, because a write to it could not commit together with this database; \
         move the statement into a file that runs on that database",
        ident(schema)
    ))
}
