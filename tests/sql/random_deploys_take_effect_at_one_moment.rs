//! Random files, cut into several migrations. The deploy is killed at random commits, the application
//! writes in between, and some deploys end with a migration that fails. The model gets the same
//! writes, and then each migration in one transaction.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use dotfill::{Migration, Options};

use crate::common::{cores, is_long_run, kill};
use crate::random_files_end_as_in_one_go::Dice;
use crate::random_files_take_effect_at_one_moment::{file, random_write, schema, seeds, visible};
use crate::sql_file::{AfterCommit, connect};

/// The migrations that drop these tables depend on the first, so all between them are one group.
const FIRST: &str = "CREATE TABLE early AS SELECT k FROM a; CREATE TABLE late AS SELECT k FROM a;";
const FAILING: &str = "INSERT INTO switched SELECT json('x' || k) FROM late; DROP TABLE late;";

struct Deploy {
    schema: String,
    pragma: String,
    files: Vec<String>,
    is_together: bool,
}

impl Deploy {
    fn new(seed: u64) -> Self {
        let mut dice = Dice(seed);
        let schema = schema(&mut dice);
        let whole = file(&mut dice, &schema);
        let (pragma, statements) = whole.split_once('\n').unwrap();

        let mut files = vec![FIRST.to_owned(), String::new()];
        for line in statements.lines() {
            files.last_mut().unwrap().push_str(line);
            files.extend((dice.below(3) > 0).then(String::new));
        }
        files.last_mut().unwrap().push_str("DROP TABLE early;");
        files.extend(seed.is_multiple_of(3).then(|| FAILING.to_owned()));
        Self { schema, pragma: pragma.to_owned(), files, is_together: seed % 2 == 1 }
    }

    fn run(&self, folder: &Path, options: Options) -> Result<(), dotfill::Error> {
        let parse = |(at, sql): (usize, &String)| {
            Migration::parse(&format!("{}{sql}", self.pragma), format!("{at}.sql").as_ref())
                .unwrap()
        };
        let files: Vec<Migration> = self.files.iter().enumerate().map(parse).collect();
        let options = options.together(self.is_together).batch_rows_max(40);
        dotfill::run_all(folder.join("live.db"), &files, &options).map(drop)
    }

    /// Runs the files without dotfill. Returns the index of the one that fails.
    fn run_plain(&self, db: &Path) -> Option<usize> {
        let fails = |sql: &String| {
            connect(db).execute_batch(&format!("{} BEGIN; {sql}; COMMIT", self.pragma)).is_err()
        };
        self.files.iter().position(fails)
    }
}

/// Returns how often the deploy was killed before it took effect.
fn check(seed: u64) -> u64 {
    let (deploy, mut dice) = (Deploy::new(seed), Dice(!seed));
    let about = format!("seed {seed}:\n{}\n{:#?}", deploy.schema, deploy.files);
    let folder = crate::common::folder_in_memory();
    let [live, model] = ["live.db", "model.db"].map(|name| folder.path().join(name));
    connect(&live).execute_batch(&deploy.schema).unwrap();
    std::fs::copy(&live, &model).unwrap();
    std::fs::write(folder.path().join("seed"), seed.to_string()).unwrap();

    let mut kills = 0;
    while kills < 4
        && kill::killed_with(&cores(seed), 1 + dice.below(14), folder.path())
        && connect(&live).prepare("SELECT * FROM late").is_err()
    {
        kills += 1;
        for write in (0..15).map(|_| random_write(&mut dice)) {
            let [got, wanted] = [&live, &model].map(|db| connect(db).execute(&write, []).ok());
            assert_eq!(got, wanted, "{write}: {about}");
        }
    }

    let (ran, before) = (deploy.run(folder.path(), Options::new()), visible(&model));
    let failed = deploy.run_plain(&model);
    let blamed =
        ran.as_ref().err().map(|error| error.to_string().split('.').next().unwrap().to_owned());
    assert_eq!(blamed, failed.map(|at| at.to_string()), "{ran:?}: {about}");

    let is_undone = deploy.is_together && failed.is_some();
    assert_eq!(visible(&live), if is_undone { before } else { visible(&model) }, "{about}");
    let applied = dotfill::status(&live).unwrap().iter().filter(|one| one.is_verified()).count();
    let wanted = if is_undone { 0 } else { failed.unwrap_or(deploy.files.len()) };
    assert_eq!(applied, wanted, "{about}");
    kills
}

fn killed_after(mut commits: u64) -> Options {
    let killer = AfterCommit(parking_lot::Mutex::new(move || {
        commits -= 1;
        if commits == 0 {
            std::process::abort();
        }
    }));
    Options::new().monitor(Arc::new(killer))
}

#[test]
#[ignore = "slow"]
fn with_kills_and_a_failing_member() {
    if let Some((_, commits, folder)) = kill::orders() {
        let seed = std::fs::read_to_string(folder.join("seed")).unwrap().parse().unwrap();
        // The parent repeats the deploy, and judges its result.
        let _ = Deploy::new(seed).run(&folder, killed_after(commits));
        return;
    }

    let kills: u64 = seeds(if is_long_run() { 30 } else { 18 }).map(check).sum();
    assert!(kills > 0, "premise: some deploys are killed before their switch");
}

/// Kills the process at the first commit of its `nth` rollback.
fn killed_in_rollback(db: &Path, nth: usize) -> Options {
    let (db, mut seen) = (db.to_owned(), BTreeSet::new());
    let killer = AfterCommit(parking_lot::Mutex::new(move || {
        seen.extend(rolling_back(&db));
        if seen.len() == nth {
            std::process::abort();
        }
    }));
    Options::new().monitor(Arc::new(killer))
}

fn rolling_back(db: &Path) -> Option<String> {
    let sql = "SELECT id FROM _dotfill_migrations WHERE phase GLOB 'rolling?back'";
    connect(db).query_row(sql, [], |row| row.get(0)).ok()
}

/// The deploy first discards a member that was prepared alone, and later the group that fails.
#[test]
#[ignore = "slow"]
fn a_kill_at_any_commit_of_a_failing_deploy_is_resumed() {
    /// The number of commits depends on the machine's speed, so counting them can miss a short rollback.
    const IN_ROLLBACK: [u64; 2] = [1001, 1002];

    let deploy = Deploy {
        schema: "CREATE TABLE a (k INTEGER PRIMARY KEY); INSERT INTO a
            WITH n(k) AS (SELECT 1 UNION ALL SELECT k + 1 FROM n LIMIT 110) SELECT k FROM n"
            .to_owned(),
        pragma: String::new(),
        files: [FIRST, "CREATE TABLE switched (x); DROP TABLE early", FAILING]
            .map(str::to_owned)
            .into(),
        is_together: false,
    };
    if let Some((_, point, folder)) = kill::orders() {
        let options = match IN_ROLLBACK.iter().position(|own| *own == point) {
            Some(at) => killed_in_rollback(&folder.join("live.db"), at + 1),
            None => killed_after(point),
        };
        let _ = deploy.run(&folder, options);
        return;
    }

    let mut interrupted = BTreeSet::new();
    for point in IN_ROLLBACK.into_iter().chain(1..200) {
        let folder = crate::common::folder_in_memory();
        let [live, model] = ["live.db", "model.db"].map(|name| folder.path().join(name));
        connect(&live).execute_batch(&deploy.schema).unwrap();
        std::fs::copy(&live, &model).unwrap();
        let first = Migration::parse(FIRST, "0.sql".as_ref()).unwrap();
        let _prepared = dotfill::run(&live, &first, &Options::new().prepare(true));
        if !kill::killed(point, folder.path()) {
            break;
        }
        interrupted.extend(rolling_back(&live));

        let error = deploy.run(folder.path(), Options::new()).unwrap_err().to_string();
        assert!(error.starts_with("2.sql"), "killed at {point}: {error}");
        assert_eq!(deploy.run_plain(&model), Some(2));
        assert_eq!(visible(&live), visible(&model), "killed at {point}");
    }
    assert_eq!(interrupted.len(), 2, "premise: both rollbacks are killed: {interrupted:?}");
}
