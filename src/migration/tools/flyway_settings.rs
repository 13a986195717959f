//! Flyway's settings, of the project and of single scripts. Only those are accepted that are known to change neither
//! what runs nor what is recorded.

use std::path::Path;

use super::folder::{self, Folder};
use super::settings::{SettingsFile, check_variable};
use crate::migration::input;

/// Settings that may have any value. The last two are judged with the migrations.
const HARMLESS: &str = "url user password driver locations schemas defaultSchema createSchemas \
    connectRetries connectRetriesInterval lockRetryCount jdbcProperties jarDirs environment \
    licenseKey email token loggers color outputType reportEnabled reportFilename installedBy \
    cleanDisabled failOnMissingLocations validateOnMigrate validateMigrationNaming outOfOrder \
    ignoreMigrationPatterns ignoreMissingMigrations ignoreFutureMigrations mixed group batch stream \
    executeInTransaction outputQueryResults placeholders placeholderReplacement baselineDescription \
    baselineOnMigrate baselineVersion";

/// Settings that must have their default value.
const DEFAULTS: [(&str, &str); 14] = [
    ("table", "flyway_schema_history"),
    ("target", "latest"),
    ("encoding", "UTF-8"),
    ("encoding", "utf-8"),
    ("sqlMigrationPrefix", "V"),
    ("repeatableSqlMigrationPrefix", "R"),
    ("undoSqlMigrationPrefix", "U"),
    ("baselineMigrationPrefix", "B"),
    ("sqlMigrationSeparator", "__"),
    ("sqlMigrationSuffixes", ".sql"),
    ("placeholderPrefix", "${"),
    ("placeholderSuffix", "}"),
    ("skipExecutingMigrations", "false"),
    ("skipDefaultCallbacks", "false"),
];

/// What the project's settings change.
#[derive(Default)]
pub(super) struct Settings {
    /// With `baselineOnMigrate`, the version up to which Flyway skips the scripts on a database that has tables.
    pub baseline: Option<String>,
}

impl Settings {
    /// Fails for a setting that dotfill does not follow.
    pub fn read(folder: &Folder) -> Result<Self, String> {
        check_variable(folder, "FLYWAY_TABLE", "flyway_schema_history")?;
        check_variable(folder, "FLYWAY_TARGET", "latest")?;
        let (mut baselines, mut version) = (false, "1".to_owned());
        for name in ["flyway.conf", "flyway.toml", "conf/flyway.conf", "conf/flyway.toml"] {
            let Some(file) = SettingsFile::find(folder, name)? else { continue };
            for (key, value) in pairs(&file)? {
                match key.as_str() {
                    "baselineOnMigrate" => baselines |= value.eq_ignore_ascii_case("true"),
                    "baselineVersion" => version = value,
                    _ if is_harmless(&key, &value) => {}
                    _ => return Err(file.unsupported(&key)),
                }
            }
        }
        Ok(Self { baseline: baselines.then_some(version) })
    }
}

/// Why the `.conf` file beside a script leaves that script to Flyway, if it does.
pub(super) fn obstacle(script: &Path) -> Option<String> {
    let path = script.with_added_extension("conf");
    path.symlink_metadata().ok()?;
    let Ok(bytes) = folder::read(&path) else {
        return Some(format!("{} cannot be read", path.display()));
    };
    let text = String::from_utf8_lossy(input::without_bom(&bytes)).into_owned();
    let file = SettingsFile { path, text };
    let (key, _) = file.pairs().find(|(key, value)| !is_harmless(key, value))?;
    Some(file.unsupported(key))
}

fn is_harmless(key: &str, value: &str) -> bool {
    let group = key.split('.').next().unwrap_or(key);
    HARMLESS.split_whitespace().any(|known| known == group) || DEFAULTS.contains(&(key, value))
}

/// The settings of a file, without the prefix `flyway.`; in TOML, those of every environment too.
fn pairs(file: &SettingsFile) -> Result<Vec<(String, String)>, String> {
    if !folder::has_extension(&file.path, "toml") {
        let short = |key: &str| key.strip_prefix("flyway.").unwrap_or(key).to_owned();
        return Ok(file.pairs().map(|(key, value)| (short(key), value.to_owned())).collect());
    }
    let all = file.toml()?;
    let environments = all.get("environments").and_then(toml::Value::as_table);
    let environments = environments.into_iter().flat_map(toml::Table::values);
    let mut found = Vec::new();
    for table in environments.filter_map(toml::Value::as_table).chain([&all]) {
        let own = table.get("flyway").and_then(toml::Value::as_table).into_iter().flatten();
        let first = table.iter().filter(|(key, _)| *key == "initSql");
        found.extend(own.chain(first).map(|(key, value)| (key.clone(), plain(value))));
    }
    Ok(found)
}

/// A value as a `.conf` file would have it.
fn plain(value: &toml::Value) -> String {
    match value {
        toml::Value::String(text) => text.clone(),
        toml::Value::Array(items) => items.iter().map(plain).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}
