//! Replicas of a table of projects whose tags become an observed-remove set, and the fleet's folder.

use crate::common::{Output, Replica, Scene, dotfill, extension, merge_both_ways};

/// The table of most scenarios.
pub const PROJECTS: &str =
    "CREATE TABLE projects(id TEXT NOT NULL PRIMARY KEY, name TEXT, tags TEXT)";

/// The refusal of a closed epoch.
pub const REFUSAL: &str =
    "old tags write rejected: projects is in epoch tags-v2; upgrade to 4.8.0 and resync";

/// The migration file, with a policy for old writes.
pub fn tags(old_writes: &str) -> String {
    format!(
        "id = \"tags-or-set\"\nepoch = \"tags-v2\"\nminimum_client = \"4.8.0\"\n\n[[change]]\n\
         kind = \"or_set\"\ntable = \"projects\"\nsource = \"tags\"\nformat = \"json\"\n\
         adds = \"project_tag_adds\"\nremoves = \"project_tag_removes\"\n\
         view = \"project_tags_visible\"\nold_writes = \"{old_writes}\"\n"
    )
}

/// A replica with the table `projects`.
pub fn projects() -> Replica {
    Replica::with_tables(PROJECTS, &["projects"])
}

/// A migration, and the folder in which its fleet meets.
pub struct SetMigration {
    pub migration: String,
    pub fleet: String,
    pub folder: Scene,
}

impl SetMigration {
    /// A migration file whose fleet requires these replicas.
    pub fn new(toml: &str, required: &[&Replica]) -> Self {
        let folder = Scene::new();
        let migration = folder.migration_file(toml);
        let list: String =
            required.iter().map(|r| format!("[[replica]]\nid = \"{}\"\n", site(r))).collect();
        folder.write("fleet/fleet.toml", list);
        let fleet = folder.arg("fleet");
        Self { migration, fleet, folder }
    }

    /// `dotfill COMMAND MIGRATION --db DB --json ..`. No replica joins later, so `forget` needs no
    /// publication.
    pub fn command(&self, name: &str, replica: &Replica, more: &[&str]) -> Output {
        let mut args = vec![name, &self.migration, "--db", replica.db(), "--json"];
        args.extend((name == "forget").then_some("--anyway"));
        args.extend(more);
        dotfill(&args)
    }

    /// Fills and proves, with the extension, which makes the tables where they are absent.
    #[track_caller]
    pub fn run(&self, replica: &Replica) -> Output {
        let extension = extension().display().to_string();
        self.command("run", replica, &["--crsqlite", &extension]).expect_complete()
    }

    #[track_caller]
    pub fn ack(&self, replica: &Replica) {
        self.command("ack", replica, &["--fleet", &self.fleet, "--oldest-client", "4.8.0"])
            .expect(0);
    }

    pub fn advance(&self, replica: &Replica, to: &str, more: &[&str]) -> Output {
        let mut args = vec!["--to", to, "--fleet", &self.fleet];
        args.extend(more);
        self.command("advance", replica, &args)
    }

    /// Takes all replicas from where they are to the next mode.
    #[track_caller]
    pub fn advance_all(&self, replicas: &[&Replica], to: &str) {
        for replica in replicas {
            self.ack(replica);
        }
        for replica in replicas {
            let output = self.advance(replica, to, &[]).expect(0);
            assert_eq!(output.json["mode"], to, "{}", output.json);
        }
    }

    /// Fills all replicas and takes them to `read-new-write-both`.
    #[track_caller]
    pub fn write_both(&self, replicas: &[&Replica]) {
        for replica in replicas {
            self.run(replica);
        }
        self.advance_all(replicas, "read-new-write-old");
        self.advance_all(replicas, "read-new-write-both");
    }

    /// Merges and runs until two replicas have each other's decisions.
    #[track_caller]
    pub fn settle(&self, a: &Replica, b: &Replica) {
        for _ in 0..2 {
            merge_both_ways(a, b);
            self.run(a);
            self.run(b);
        }
    }

    /// Acknowledges with the five statements that compaction needs.
    #[track_caller]
    pub fn ack_ready(&self, replica: &Replica) {
        let mut more = vec!["--fleet", &self.fleet, "--oldest-client", "4.8.0"];
        more.extend(["--writers-on-new-form", "--old-clients-blocked", "--repair-tools-moved"]);
        more.extend(["--snapshots-moved", "--dashboards-moved"]);
        self.command("ack", replica, &more).expect(0);
    }

    #[track_caller]
    pub fn compact(&self, replicas: &[&Replica]) {
        for replica in replicas {
            self.ack_ready(replica);
        }
        for replica in replicas {
            self.advance(replica, "compact-old", &["--no-export"]).expect(0);
        }
    }

    /// Exports the deltas of a replica to a new folder, and returns its path.
    #[track_caller]
    pub fn export(&self, replica: &Replica, name: &str) -> String {
        let deltas = self.folder.arg(name);
        self.command("export", replica, &["--deltas", &deltas]).expect(0);
        deltas
    }

    /// Fills all replicas and closes their epoch.
    #[track_caller]
    pub fn close_epoch(&self, replicas: &[&Replica]) {
        self.write_both(replicas);
        self.advance_all(replicas, "read-new-write-new");
        // Who was first finds out that all the others have followed.
        self.run(replicas[0]);
    }

    /// What is in quarantine, as its command lists it: reason and detail.
    #[allow(clippy::unused_self, reason = "reads like the other commands")]
    pub fn quarantine(&self, replica: &Replica) -> Vec<(String, serde_json::Value)> {
        let args = ["quarantine", "list", "--all", "--db", replica.db(), "--json"];
        let listed = dotfill(&args).expect(0).json;
        let rows = listed["rows"].as_array().unwrap();
        assert_eq!(listed["rows_total"], rows.len(), "{listed}");
        let reason = |row: &serde_json::Value| row["reason"].as_str().unwrap().to_owned();
        rows.iter().map(|row| (reason(row), row["detail"].clone())).collect()
    }
}

/// The replica's site id, in hexadecimal digits.
pub fn site(replica: &Replica) -> String {
    replica.site_id().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// What the view shows of one project, in order.
pub fn shown(replica: &Replica, id: &str) -> Vec<String> {
    let mut statement = replica
        .prepare("SELECT element FROM project_tags_visible WHERE id = ?1 ORDER BY element")
        .unwrap();
    statement.query_map([id], |row| row.get(0)).unwrap().map(Result::unwrap).collect()
}

/// A new client removes a tag: all dots that it sees.
pub fn remove(replica: &Replica, id: &str, tag: &str) {
    replica.run(
        "INSERT INTO project_tag_removes(dot) SELECT dot FROM project_tag_adds
         WHERE id = ?1 AND element = ?2",
        [id, tag],
    );
}

/// A new client adds a tag, with a dot of its own.
pub fn add(replica: &Replica, id: &str, tag: &str) {
    replica.run(
        "INSERT INTO project_tag_adds(id, element, dot) VALUES (?1, ?2, randomblob(16))",
        [id, tag],
    );
}

/// Replicas that all have project P1 with the tags `p` and `q`.
pub fn with_one_project<const N: usize>() -> [Replica; N] {
    let all: [Replica; N] = std::array::from_fn(|_| projects());
    all[0].run(r#"INSERT INTO projects VALUES ('P1', 'one', '["p","q"]')"#, []);
    for other in &all[1..] {
        merge_both_ways(&all[0], other);
    }
    all
}

#[track_caller]
pub fn feed(replica: &Replica, deltas: &str) -> Output {
    let extension = extension().display().to_string();
    dotfill(&["apply", deltas, "--db", replica.db(), "--crsqlite", &extension, "--json"]).expect(0)
}
