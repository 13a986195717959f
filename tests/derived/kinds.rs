//! One table that every kind of change can work on, for what must hold of all of them.

use std::path::Path;

use dotfill::migration::Migration;
use rusqlite::types::Value;

use crate::common::{Client, extension};
use crate::job::{Job, assert_none, assert_sound, column, migration, objects};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// With this strategy.
    Column(&'static str),
    Set,
    Index,
}

pub const DERIVED: Kind = Kind::Column("derive");

/// A kind of change over a kind of table.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    pub kind: Kind,
    pub crsqlite: bool,
    /// The type of the key.
    pub key: &'static str,
}

/// Makes a test of a function of a [`Case`], for each of these kinds, on a plain and on a replicated table.
/// After a kind, `=> slow` marks both of its tests as slow, and `=> slow_if_replicated` only the second.
macro_rules! for_kinds {
    (@tests $test:ident, $kind:expr, slow) => {
        $crate::kinds::for_kinds!(@tests $test, $kind, [#[ignore = "slow"]] [#[ignore = "slow"]]);
    };
    (@tests $test:ident, $kind:expr, slow_if_replicated) => {
        $crate::kinds::for_kinds!(@tests $test, $kind, [] [#[ignore = "slow"]]);
    };
    (@tests $test:ident, $kind:expr, $([$(#[$plain:meta])?] [$(#[$replicated:meta])?])?) => {
        #[test]
        $($(#[$plain])?)?
        fn on_a_plain_table() {
            $test(Case::new($kind, false));
        }

        #[test]
        $($(#[$replicated])?)?
        fn on_a_replicated_table() {
            $test(Case::new($kind, true));
        }
    };
    ($test:ident: $($name:ident = $kind:expr $(=> $slow:ident)?),+) => {
        mod $test {
            $(mod $name {
                use super::super::*;

                $crate::kinds::for_kinds!(@tests $test, $kind, $($slow)?);
            })+
        }
    };
    ($test:ident: values) => { for_kinds!($test: column = DERIVED, set = Kind::Set); };
    ($test:ident: all) => { for_kinds!($test: column = DERIVED, set = Kind::Set, index = Kind::Index); };
}
pub(crate) use for_kinds;

impl Case {
    pub fn new(kind: Kind, crsqlite: bool) -> Self {
        Self { kind, crsqlite, key: if kind == Kind::Set { "INTEGER" } else { "TEXT" } }
    }

    /// The one of three that is for this kind.
    pub fn pick<T>(self, column: T, set: T, index: T) -> T {
        match self.kind {
            Kind::Column(_) => column,
            Kind::Set => set,
            Kind::Index => index,
        }
    }

    /// The migration of these tables.
    pub fn migration(self, tables: &[&str]) -> Migration {
        let change = |t: &&str| match self.kind {
            Kind::Column(strategy) => column(
                t,
                "target",
                "TEXT",
                "'v-' || json(src)",
                &format!("strategy = '{strategy}'"),
            ),
            Kind::Set => format!(
                "[[change]]\nkind = 'or_set'\ntable = '{t}'\nsource = 'src'\nformat = 'json'\n\
                 adds = '{t}_adds'\nremoves = '{t}_removes'\nview = '{t}_visible'\n"
            ),
            Kind::Index => format!(
                "[[change]]\nkind = 'index'\nname = '{t}_i'\ntable = '{t}'\n\
                 expressions = ['lower(src)', 'n']\nwhere = 'n > 3'\nunique = {}\n",
                !self.crsqlite
            ),
        };
        migration(&format!("id = 'm'\n{}", tables.iter().map(change).collect::<String>()))
    }

    /// The job over table `t`.
    pub fn job(self, db: &Path) -> Job {
        let mut job = Job::new(db, self.migration(&["t"]));
        if self.kind == Kind::Set {
            job.options.crsqlite = self.crsqlite.then(|| extension().to_owned());
            // So that the order of commits is always the same.
            job.options.tuning.threads = 1;
        }
        job
    }

    /// Makes a table with rows. `more` are its columns besides `id` and `n`; a `src` among them has values.
    pub fn table_with(self, db: &Path, name: &str, more: &str, rows: u32) -> Client {
        let (client, key) = (Client::open(db), self.key);
        client
            .run(&format!("CREATE TABLE {name} (id {key} NOT NULL PRIMARY KEY, n INT{more})"), []);
        if self.crsqlite {
            client.run("SELECT crsql_as_crr(?1)", [name]);
        }
        let (src, value) = if more.contains("src") {
            (", src", ", json_array('a', 'b' || i % 3, i)")
        } else {
            ("", "")
        };
        let insert = format!(
            "WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i WHERE i < {rows})
             INSERT INTO {name} (id, n{src}) SELECT i, i{value} FROM i"
        );
        client.run(&insert, []);
        client
    }

    /// Makes table `t`.
    pub fn table(self, db: &Path, rows: u32) -> Client {
        self.table_with(db, "t", ", src TEXT", rows)
    }

    /// What users write into `t`, before and behind where a fill may have stopped.
    pub fn write(self, client: &Client) {
        let own = self.pick(
            "INSERT INTO t (id, src, target) VALUES (30001, '[]', 'user');
             UPDATE t SET target = 'user' WHERE n IN (4, 34, 59);
             UPDATE t SET src = '[5]', target = 'user' WHERE n IN (5, 35);
             UPDATE t SET target = NULL WHERE n = 36;",
            "INSERT INTO t_adds VALUES (9, 'mine', x'0102');
             INSERT INTO t_removes SELECT dot FROM t_adds WHERE id IN (2, 20) AND element = 'a';",
            "",
        );
        let all = r#"INSERT INTO t (id, src) VALUES (30000, '["new"]');
            UPDATE t SET src = '["a", "changed"]' WHERE n IN (3, 12, 24, 33, 58, 95, 140);
            UPDATE t SET src = NULL WHERE n IN (6, 66, 133);
            UPDATE t SET id = 40000 + n WHERE n IN (4, 7, 13, 37, 120);
            DELETE FROM t WHERE n IN (8, 14, 38);"#;
        client.execute_batch(&format!("{own}{all}")).unwrap();
    }

    /// What is the same however often a job was interrupted: the schema, all rows of the application,
    /// their clock rows without their places, phases, and what `more` selects.
    pub fn dump(self, db: &Path, more: &[&str]) -> Vec<Vec<Value>> {
        let client = Client::open(db);
        assert_sound(&client);
        let ours = [
            "SELECT type, name, sql FROM sqlite_schema",
            "SELECT phase FROM _dotfill_migrations",
            "SELECT n, phase, seeded, filled, rows_total FROM _dotfill_changes",
            self.pick(
                "SELECT 1",
                "SELECT * FROM _dotfill_sets",
                "SELECT name, made FROM _dotfill_indexes",
            ),
        ];
        let mut queries: Vec<String> = ours.iter().chain(more).map(ToString::to_string).collect();
        for name in objects(&client, "%") {
            if let Some(table) = name.strip_suffix("__crsql_clock") {
                assert_places_are_sound(&client, &name);
                queries.push(format!(
                    "SELECT p.*, col_name, col_version, length(site_id) FROM {name}
                     LEFT JOIN {table}__crsql_pks AS p ON key = __crsql_key"
                ));
            } else if name == "_dotfill_dirty_1"
                || ["", "_adds", "_removes", "_visible"].contains(&&name[1..])
            {
                queries.push(format!("SELECT * FROM {name}"));
            }
        }
        let sorted = |sql: &String| {
            let mut rows = client.rows(sql, []);
            rows.sort_by_cached_key(|row| format!("{row:?}"));
            rows
        };
        queries.iter().flat_map(sorted).collect()
    }
}

/// No two records at one place, no more published in a transaction than it may have, and none ahead of the
/// version of its site. Nobody asks for what has version 0 of a site.
fn assert_places_are_sound(client: &Client, clock: &str) {
    for wrong in [
        "WHERE db_version > 0 GROUP BY site_id, db_version, seq HAVING count(*) > 1",
        "WHERE col_version = 0 AND db_version > 0 AND site_id > 0
         GROUP BY site_id, db_version HAVING count(*) > 7",
        "JOIN crsql_site_id AS s ON s.ordinal = c.site_id
         LEFT JOIN crsql_db_versions AS v ON v.site_id = s.site_id
         WHERE c.db_version > coalesce(v.db_version, 0)",
    ] {
        assert_none(client, &format!("SELECT count(*) FROM (SELECT 1 FROM {clock} AS c {wrong})"));
    }
}

/// Selects who has the lease.
pub const LEASE: &str = "SELECT host, pid FROM _dotfill_lease";
