//! `migrator sqlx|diesel up|down DATABASE FOLDER` calls the migrator of that library, as its own command does.

use std::error::Error;
use std::path::Path;

use diesel::Connection as _;
use diesel_migrations::{FileBasedMigrations, MigrationHarness};
use sqlx_core::connection::Connection as _;
use sqlx_core::migrate::{Migrate, Migrator};

type Result = std::result::Result<(), Box<dyn Error + Send + Sync>>;

fn main() -> Result {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["sqlx", way, db, folder] => {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(run_sqlx(*way == "up", db, folder))
        }
        ["diesel", way, db, folder] => run_diesel(*way == "up", db, folder),
        _ => Err("usage: migrator sqlx|diesel up|down DATABASE FOLDER".into()),
    }
}

async fn run_sqlx(goes_up: bool, db: &str, folder: &str) -> Result {
    let migrator = Migrator::new(Path::new(folder)).await?;
    let mut conn = sqlx_sqlite::SqliteConnection::connect(&format!("sqlite:{db}")).await?;
    if goes_up {
        migrator.run(&mut conn).await?;
    } else {
        conn.ensure_migrations_table("_sqlx_migrations").await?;
        let applied = conn.list_applied_migrations("_sqlx_migrations").await?;
        let target = applied.iter().rev().nth(1).map_or(0, |previous| previous.version);
        migrator.undo(&mut conn, target).await?;
    }
    Ok(conn.close().await?)
}

fn run_diesel(goes_up: bool, db: &str, folder: &str) -> Result {
    let source = FileBasedMigrations::from_path(folder)?;
    let mut conn = diesel::SqliteConnection::establish(db)?;
    if goes_up {
        conn.run_pending_migrations(source)?;
    } else {
        conn.revert_last_migration(source)?;
    }
    Ok(())
}
