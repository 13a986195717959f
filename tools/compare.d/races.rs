//! Jobs that are given as a whole: a migration file for dotfill, and the SQL that does the same in one go. To add a
//! job, add an entry to [`RACES`]; its table, its target and its JSON follow from that.

use crate::contestant::{Contestant, Job, SHELL};
use crate::fixture::Layout;

/// One job on the table `machines(id, app, region, note)`.
#[derive(Debug)]
pub struct Race {
    /// The heading of its table, and the name of its target.
    pub title: &'static str,
    /// The ids of the plain SQL and of dotfill, in the JSON.
    pub ids: [&'static str; 2],
    /// The id of the `sqlite3` shell, if it takes part. The target is then judged against it.
    pub shell: Option<&'static str>,
    /// SQL that prepares the database, before the clock starts.
    pub setup: &'static str,
    /// The job as plain SQL.
    pub sql: &'static str,
    /// The name and the text of the migration file: TOML, or SQL.
    pub file: (&'static str, &'static str),
    /// More flags for `dotfill run`.
    pub flags: &'static [&'static str],
    /// A query that counts what is wrong afterwards. The database as it was before `setup` is attached as `before`.
    pub wrong: &'static str,
    /// How many times as fast as the plain SQL dotfill must be; 0 if it is only reported.
    pub speed_min: f64,
}

impl Race {
    /// The plain SQL, dotfill, and the shell if it takes part.
    pub fn contestants(&'static self) -> Vec<Contestant> {
        let contestant =
            |id, name, job| Contestant { id, name, layout: Layout::Plain, value: "", job };
        let mut all = vec![
            contestant(self.ids[0], "SQL, in one go", Job::Script(self)),
            contestant(self.ids[1], "dotfill", Job::File(self)),
        ];
        all.extend(self.shell.map(|id| contestant(id, SHELL, Job::ShellScript(self))));
        all
    }
}

const IN_PLACE: &str = "UPDATE machines SET app = upper(app);";
const IN_PLACE_WRONG: &str =
    "SELECT count(*) FROM before.machines AS b LEFT JOIN main.machines AS a USING (id)
                              WHERE a.app IS NOT upper(b.app)";
const LOOKUP: &str = "ALTER TABLE machines ADD COLUMN team TEXT;
                      UPDATE machines SET team = (SELECT team FROM apps WHERE name = machines.app);";

const WHOLE: &str =
    "UPDATE machines SET app = upper(app) WHERE id + 0 IN (SELECT id + 0 FROM machines);";

macro_rules! rebuild {
    ($more:literal) => {
        concat!(
            "BEGIN;
             CREATE TABLE new_machines (id INTEGER PRIMARY KEY, app TEXT NOT NULL COLLATE NOCASE, region TEXT, note TEXT);
             INSERT INTO new_machines (id, app, region, note) SELECT id, coalesce(app, ''), region, note FROM machines;
             DROP TABLE machines;
             ALTER TABLE new_machines RENAME TO machines;",
            $more,
            "COMMIT;"
        )
    };
}
const REBUILD: &str = rebuild!("");
const REBUILD_INDEXED: &str =
    rebuild!("CREATE INDEX machines_note ON machines (substr(note, 1, 16));");
const REBUILD_WRONG: &str =
    "SELECT count(*) FROM before.machines AS b LEFT JOIN main.machines AS a USING (id)
                             WHERE (a.app, a.region) IS NOT (b.app, b.region)";

/// An update in place, which also runs beside the foreground.
const IN_PLACE_RACE: Race = Race {
    title: "A SQL file: an update in place",
    ids: ["in_place_sql", "in_place_run"],
    shell: None,
    setup: "",
    sql: IN_PLACE,
    file: ("in-place.sql", IN_PLACE),
    flags: &[],
    wrong: IN_PLACE_WRONG,
    speed_min: 0.7,
};

/// A rebuild, which also runs beside the foreground.
const REBUILD_RACE: Race = Race {
    title: "A SQL file: a rebuild",
    ids: ["rebuild_sql", "rebuild_run"],
    shell: None,
    setup: "",
    sql: REBUILD,
    file: ("rebuild.sql", REBUILD),
    flags: &[],
    wrong: REBUILD_WRONG,
    speed_min: 0.6,
};

/// All of them.
pub static RACES: &[Race] = &[
    Race {
        title: "Three columns of one table",
        ids: ["three_update", "three_derive"],
        shell: Some("three_shell"),
        setup: "",
        sql: "ALTER TABLE machines ADD COLUMN owner TEXT;
              ALTER TABLE machines ADD COLUMN app_upper TEXT;
              ALTER TABLE machines ADD COLUMN zone TEXT;
              UPDATE machines SET owner = 'u' || (12345678 + id % 1000) || '-' || (id % 97),
                app_upper = upper(app), zone = substr(region, 1, 2)",
        file: (
            "three.toml",
            r#"id = "three"
               [[change]]
               kind = "column"
               table = "machines"
               column = "owner"
               type = "TEXT"
               value = "'u' || (12345678 + id % 1000) || '-' || (id % 97)"
               [[change]]
               kind = "column"
               table = "machines"
               column = "app_upper"
               type = "TEXT"
               value = "upper(app)"
               [[change]]
               kind = "column"
               table = "machines"
               column = "zone"
               type = "TEXT"
               value = "substr(region, 1, 2)""#,
        ),
        flags: &[],
        wrong: "SELECT count(*) FROM before.machines AS b LEFT JOIN main.machines AS a USING (id)
                WHERE (a.owner, a.app_upper, a.zone) IS NOT
                  ('u' || (12345678 + b.id % 1000) || '-' || (b.id % 97), upper(b.app), substr(b.region, 1, 2))",
        speed_min: 1.4,
    },
    Race {
        title: "An index",
        ids: ["index_create", "index_run"],
        shell: Some("index_shell"),
        setup: "",
        sql: "CREATE INDEX machines_app ON machines (app)",
        file: (
            "index.toml",
            r#"id = "index"
               [[change]]
               kind = "index"
               name = "machines_app"
               table = "machines"
               columns = ["app"]"#,
        ),
        flags: &[],
        wrong: "SELECT abs((SELECT count(*) FROM before.machines)
                  - (SELECT count(*) FROM main.machines INDEXED BY machines_app WHERE app >= ''))",
        speed_min: 1.2,
    },
    IN_PLACE_RACE,
    Race {
        title: "A SQL file: an update in place, --no-undo",
        ids: ["no_undo_sql", "no_undo_run"],
        shell: None,
        setup: "",
        sql: IN_PLACE,
        file: ("in-place.sql", IN_PLACE),
        flags: &["--no-undo"],
        wrong: IN_PLACE_WRONG,
        speed_min: 1.0,
    },
    Race {
        title: "A SQL file: a lookup in another table",
        ids: ["lookup_sql", "lookup_run"],
        shell: None,
        setup: "CREATE TABLE apps (name TEXT PRIMARY KEY, team TEXT);
                WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 19999)
                INSERT INTO apps SELECT format('app-%05d', i), 'team-' || (i % 300) FROM n",
        sql: LOOKUP,
        file: ("lookup.sql", LOOKUP),
        flags: &[],
        wrong: "SELECT count(*) FROM before.machines AS b LEFT JOIN main.machines AS a USING (id)
                WHERE a.team IS NOT 'team-' || (substr(b.app, 5) % 300)",
        speed_min: 1.2,
    },
    REBUILD_RACE,
    Race {
        title: "A SQL file: a rebuild, with an index on random values",
        ids: ["rebuild_random_sql", "rebuild_random_run"],
        shell: None,
        setup: "",
        sql: REBUILD_INDEXED,
        file: ("rebuild.sql", REBUILD_INDEXED),
        flags: &[],
        wrong: REBUILD_WRONG,
        speed_min: 0.0,
    },
    Race {
        title: "A SQL file: a statement that is evaluated whole",
        ids: ["whole_sql", "whole_run"],
        shell: None,
        setup: "",
        sql: WHOLE,
        file: ("whole.sql", WHOLE),
        flags: &[],
        wrong: IN_PLACE_WRONG,
        speed_min: 0.0,
    },
];
