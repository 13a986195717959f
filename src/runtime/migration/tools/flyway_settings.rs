//! Flyway's settings, of the project, the environment and single scripts. Only those are accepted that
//! are known to change neither what runs nor what is recorded.

use std::path::{Path, PathBuf};

use super::flyway;
use super::folder::{self, Folder};
use super::settings::{SettingsFile, check_one_folder, unsupported_variable, variables};
use crate::text::input;

/// Settings that may have any value. The last two are judged with the migrations.
const HARMLESS: &str = "url user password driver schemas defaultSchema createSchemas \
    connectRetries connectRetriesInterval lockRetryCount jdbcProperties jarDirs environment \
    licenseKey email token loggers color outputType reportEnabled reportFilename installedBy \
    cleanDisabled failOnMissingLocations validateOnMigrate validateMigrationNaming outOfOrder \
    ignoreMigrationPatterns ignoreMissingMigrations ignoreFutureMigrations mixed group batch stream \
    executeInTransaction outputQueryResults placeholders placeholderReplacement baselineDescription \
    baselineOnMigrate baselineVersion";

/// Settings that must have their default value.
const DEFAULTS: [(&str, &str); 18] = [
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
    ("skipDefaultResolvers", "false"),
    ("cleanOnValidationError", "false"),
    ("detectEncoding", "false"),
    ("configFileEncoding", "UTF-8"),
];

/// The other settings that Flyway takes from the environment. It ignores variables that name none,
/// such as the `FLYWAY_VERSION` of a container.
const OTHERS: &str = "callbacks callbackLocations cherryPick dryrunOutput errorOverrides initSql \
    locations placeholderSeparator resolvers scriptPlaceholderPrefix scriptPlaceholderSuffix";

/// The files of settings in the project, and in the user's home.
const FILES: [&str; 6] = [
    "conf/flyway.conf",
    "conf/flyway.toml",
    "conf/flyway.user.toml",
    "flyway.conf",
    "flyway.toml",
    "flyway.user.toml",
];

/// What the project's settings change.
#[derive(Default)]
pub(super) struct Settings {
    /// With `baselineOnMigrate`, the version up to which Flyway skips the scripts on a database that has tables.
    pub baseline: Option<String>,
    /// The URL and the properties of its connection, each as `key=value`.
    pub connection: Vec<String>,
}

impl Settings {
    /// Fails for a setting that dotfill does not follow.
    pub fn read(folder: &Folder) -> Result<Self, String> {
        let mut variables = variables(folder, "FLYWAY_");
        // Each setting with its value and the problem that it is otherwise. A later one overrides.
        let mut all = Vec::new();
        for file in files(folder, variables.remove("FLYWAY_CONFIG_FILES").as_deref())? {
            for (key, value) in pairs(&file)? {
                all.push((file.unsupported(&key), key, value));
            }
        }
        let of_files = all.len();
        for (name, value) in variables {
            all.extend(setting_of(&name).map(|key| (unsupported_variable(&name), key, value)));
        }

        let mut settings = Self::default();
        let mut baselines = false;
        let mut version = "1".to_owned();
        for (at, (problem, key, value)) in all.into_iter().enumerate() {
            match key.as_str() {
                // Files may have several environments, of which any may be the one in use.
                "baselineOnMigrate" => {
                    baselines = value.eq_ignore_ascii_case("true") || baselines && at < of_files;
                }
                "locations" => check_location(folder, &value)?,
                "baselineVersion" => version = value,
                _ if key == "url" || key.starts_with("jdbcProperties") => {
                    settings.connection.push(format!("{key}={value}"));
                }
                _ if is_harmless(&key, &value) => {}
                _ => return Err(problem),
            }
        }
        Ok(Self { baseline: baselines.then_some(version), ..settings })
    }
}

/// Flyway searches subfolders, so one location above the folder may have further migrations.
fn check_location(folder: &Folder, locations: &str) -> Result<(), String> {
    const SETTING: &str = "Flyway's setting `locations`";
    check_one_folder(SETTING, locations)?;
    let named = locations.split_once(':').map_or(locations, |(_, path)| path);
    let named = Path::new(named.trim().trim_start_matches("./"));
    let real = folder.path.canonicalize().unwrap_or_default();
    let location =
        real.ancestors().find(|above| named.file_name().is_some() && above.ends_with(named));
    let all = location.map_or_default(flyway::migrations);
    match location.zip(all.iter().find(|path| !path.starts_with(&real))) {
        Some((location, other)) => Err(format!(
            "{SETTING} includes several folders, and with them {}; give dotfill all of {}",
            other.display(),
            location.display()
        )),
        None => Ok(()),
    }
}

/// The files of settings that Flyway reads, the weakest first. `named` are further ones, with commas
/// between them.
fn files(folder: &Folder, named: Option<&str>) -> Result<Vec<SettingsFile>, String> {
    let mut all = Vec::new();
    if let Some(home) = std::env::home_dir() {
        let own = FILES.iter().filter(|name| !name.contains('/')).map(|name| home.join(name));
        for path in own.filter(|path| path.is_file()) {
            all.push(SettingsFile::read(path)?);
        }
    }
    for name in FILES {
        all.extend(SettingsFile::find(folder, name)?);
    }
    for path in named.into_iter().flat_map(|named| named.split(',')) {
        let file = SettingsFile::read(PathBuf::from(path.trim()));
        all.push(file.map_err(|problem| format!("of FLYWAY_CONFIG_FILES, {problem}"))?);
    }
    Ok(all)
}

/// The setting that Flyway takes from a variable, such as `initSql` from `FLYWAY_INIT_SQL`.
fn setting_of(variable: &str) -> Option<String> {
    let name = variable.strip_prefix("FLYWAY_")?;
    if let Some(property) = name.strip_prefix("JDBC_PROPERTIES_") {
        return Some(format!("jdbcProperties.{property}"));
    }
    let name = name.replace('_', "");
    let listed = [HARMLESS, OTHERS].into_iter().flat_map(str::split_whitespace);
    let mut known = listed.chain(DEFAULTS.map(|(key, _)| key));
    known.find(|key| key.eq_ignore_ascii_case(&name)).map(str::to_owned)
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
        let first = table
            .iter()
            .filter(|(key, _)| ["initSql", "url", "jdbcProperties"].contains(&key.as_str()));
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
