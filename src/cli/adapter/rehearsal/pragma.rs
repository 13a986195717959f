//! Which pragmas a rehearsal holds, answers, or lets the framework's connection run.

use super::{Kind, Objection, Rehearsal, direct};
use crate::cli::adapter::connection::{Needs, SETTINGS};
use crate::cli::adapter::protocol::{Answer, Offer};
use crate::migration::script::tokens::Tokens;

pub(super) const SCHEMA_PRAGMAS: &str =
    "table_info table_xinfo table_list index_list index_info index_xinfo foreign_key_list";
/// Pragmas whose value no held statement changes.
const INDEPENDENT_PRAGMAS: &str = "busy_timeout collation_list compile_options database_list encoding function_list \
    journal_mode page_size read_uncommitted synchronous";
/// Pragmas that only tune the framework's connection.
const TUNING_PRAGMAS: &str = "busy_timeout cache_size mmap_size";

impl Rehearsal {
    pub(super) fn pragma(
        &mut self,
        offer: &Offer,
        tokens: &Tokens<'_>,
        end: usize,
    ) -> Result<Answer, Objection> {
        let (name, next) = tokens.qualified_name(1);
        let (name, text) = (name.to_ascii_lowercase(), tokens.text(0..end));
        let (is_set, is_one_of) =
            (next < end, |names: &str| names.split(' ').any(|one| one == name));
        if let Some(setting) = SETTINGS.into_iter().find(|setting| *setting == name) {
            if !is_set {
                let value = u8::from(self.settings.contains(setting));
                return Ok(self.scratch.rows(&format!("SELECT {value} AS {setting}"))?);
            }
            // SQLite ignores the first inside a transaction, and resets the second outside of one.
            if setting == if offer.in_transaction { "foreign_keys" } else { "defer_foreign_keys" } {
                return Ok(Answer::Held);
            }
            let value = tokens.name(next + 1).to_ascii_lowercase();
            let is_on = match value.as_str() {
                "1" | "on" | "yes" | "true" => true,
                "0" | "off" | "no" | "false" => false,
                _ => return direct(&format!("gives PRAGMA {name} an unusual value")),
            };
            self.scratch.conn.pragma_update(None, setting, is_on)?;
            self.settings.remove(setting);
            self.settings.extend(is_on.then(|| setting.to_owned()));
            return self.hold(
                offer,
                Kind::Setting(setting, is_on),
                text.to_owned(),
                Needs::default(),
            );
        }
        let is_header = is_one_of("user_version application_id");
        match () {
            () if is_one_of(SCHEMA_PRAGMAS) && self.sees_everything() => {
                Ok(self.scratch.rows(text)?)
            }
            () if is_header && is_set && next == 2 => {
                self.hold(offer, Kind::Other, text.to_owned(), Needs::default())
            }
            () if is_one_of(TUNING_PRAGMAS) || !is_set && is_one_of(INDEPENDENT_PRAGMAS) => {
                Ok(Answer::Run { reads_rows: false })
            }
            () if (is_one_of(SCHEMA_PRAGMAS) || is_header && !is_set) && !self.has_work() => {
                self.check_earlier(None)?;
                Ok(Answer::Run { reads_rows: false })
            }
            () => direct(&format!("runs PRAGMA {name}")),
        }
    }
}
