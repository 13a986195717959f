// The hooks in Knex's migrator. knex.d.cts documents them.
//
// A migration source alone would not do: Knex drops it if a call names a directory, and never tells it which migrations run.
"use strict";

const { createRequire } = require("node:module");
const { resolve } = require("node:path");

const { Batch } = require("./knex-batch.cjs");
const { Transaction, identifier } = require("./knex-connection.cjs");
const { each } = require("./knex-each.cjs");
const { withImmediate } = require("./knex-immediate.cjs");
const { folders } = require("./knex-source.cjs");
const { inTurn } = require("./knex-turn.cjs");
const { Session } = require("./session.cjs");

const MIGRATOR_FILE = /[\\/]lib[\\/]migrations[\\/]migrate[\\/]Migrator\.js$/;
/** The migrator's methods that apply or undo migrations. */
const COMMANDS = ["latest", "up", "to", "before", "down", "rollback"];

/** The prototypes that have the hooks. @type {Set<object>} */
const hooked = new Set();

/** @param {any} value */
const isConfiguration = (value) => Boolean(value?.client ?? value?.dialect);

/**
 * Applies `change` to each configuration for SQLite, in any form that a knexfile may export.
 * @param {string} caller
 * @param {any} config
 * @param {(config: any) => any} change
 * @returns {any}
 */
function mapConfigurations(caller, config, change) {
  const map = (/** @type {unknown} */ inner) => mapConfigurations(caller, inner, change);
  if (typeof config === "function") return (/** @type {unknown[]} */ ...values) => map(config(...values));
  if (config instanceof Promise) return config.then(map);
  if (isConfiguration(config)) {
    const client = config.client ?? config.dialect;
    return String(client.prototype?.dialect ?? client).includes("sqlite") ? change(config) : config;
  }
  const environments = Object.entries(config ?? {}).filter(([, one]) => isConfiguration(one));
  if (environments.length === 0) {
    throw new TypeError(`dotfill: ${caller}() found no \`client\`; pass Knex's configuration, or one for each environment`);
  }
  return { ...config, ...Object.fromEntries(environments.map(([name, one]) => [name, map(one)])) };
}

/** @param {any} config */
const immediate = (config) => mapConfigurations("immediate", config, withImmediate);

/**
 * @param {any} config
 * @param {import("./index.cjs").Flags} flags
 */
function online(config, flags = {}) {
  return mapConfigurations("online", config, (environment) => {
    // `knex migrate:make` needs the setting `directory`, and runs nothing.
    if (process.argv.includes("migrate:make")) return environment;
    // Any of these three makes Knex ignore a migration source.
    const { directory, sortDirsSeparately, loadExtensions, ...settings } = environment.migrations ?? {};
    const source = settings.migrationSource ?? folders({ directory, sortDirsSeparately, loadExtensions });
    const migrationSource = {
      dotfill: flags,
      folderSettings: Object.entries({ directory, sortDirsSeparately, loadExtensions }).filter(([, value]) => value),
      getMigrations(/** @type {unknown} */ extensions) {
        hookAll();
        return source.getMigrations(extensions);
      },
      getMigrationName: (/** @type {unknown} */ migration) => source.getMigrationName(migration),
      getMigration: (/** @type {unknown} */ migration) => source.getMigration(migration),
    };
    const migrations = {
      ...settings,
      migrationSource,
      // Each migrator reads this when it is created, and keeps it if a call replaces the source.
      get dotfill() {
        hookAll();
        return flags;
      },
    };
    return { ...environment, migrations };
  });
}

function hookAll() {
  findMigrators().forEach(hook);
  if (hooked.size === 0) console.warn("dotfill: migrations cannot run online, because Knex was not found; install it beside dotfill");
}

/** The migrator's prototype in each copy of Knex that is loaded, or else in one that can be found. */
function findMigrators() {
  const files = Object.keys(require.cache ?? {}).filter((file) => MIGRATOR_FILE.test(file));
  if (files.length > 0) return files.map((file) => require.cache[file]?.exports.Migrator?.prototype);

  // @ts-expect-error Knex is the application's dependency. A bundler follows this call.
  const loaders = [() => require("knex"), () => createRequire(resolve("package.json"))("knex")];
  return loaders.map((load) => {
    try {
      return Object.getPrototypeOf(load()({ client: "pg" }).migrate);
    } catch {
      return undefined;
    }
  });
}

/** @param {any} prototype */
function hook(prototype) {
  const { _runBatch: runBatch, _waterfallBatch: runMigrations } = prototype ?? {};
  if (!runBatch || !runMigrations || hooked.has(prototype)) return;
  hooked.add(prototype);

  // A call that names one of the settings for folders needs the others, which `online` has taken out.
  Object.defineProperty(prototype, "config", {
    configurable: true,
    set(config) {
      const value = { ...config, ...Object.fromEntries(config.migrationSource?.folderSettings ?? []) };
      Object.defineProperty(this, "config", { value, writable: true, enumerable: true, configurable: true });
    },
  });

  for (const name of COMMANDS.filter((command) => prototype[command])) {
    const command = prototype[name];
    /** @type {(this: any, ...values: any[]) => Promise<unknown>} */
    prototype[name] = async function (...values) {
      const run = () => command.apply(this, values);
      this.config.dotfill ??= values[0]?.migrationSource?.dotfill ?? this.config.migrationSource?.dotfill;
      const db = !this.knex.isTransaction && (await databaseOf(this));
      if (!db) return run();
      return inTurn(this.config.dotfill, db, run, async () => name === "latest" && findIdleResult(this, values[0]));
    };
  }

  /** @type {(this: any, migrations: unknown[], way: string, trx: any) => Promise<unknown>} */
  prototype._runBatch = async function (migrations, way, trx) {
    this.config.dotfill ??= this.config.migrationSource.dotfill;
    const result = await runBatch.call(this, migrations, way, trx);
    const db = migrations.length === 0 && !this.knex.isTransaction && (await databaseOf(this, trx));
    if (db) await rollBackWithdrawn(this, db, trx);
    return result;
  };

  /** @type {(this: any, number: number, migrations: unknown[], way: "up" | "down", trx: any) => Promise<unknown>} */
  prototype._waterfallBatch = async function (number, migrations, way, trx) {
    /** @type {(migrator: any, some: unknown[]) => Promise<unknown>} */
    const runPlainly = (migrator, some) => runMigrations.call(migrator, number, some, way, trx);
    const db = migrations.length > 0 && (await databaseOf(this, trx));
    if (db && !this.knex.isTransaction) return new Batch(this, db, { number, way, trx }).run(migrations, runPlainly);
    if (db) leaveToCaller(this);
    return runPlainly(this, migrations);
  };
}

/**
 * The result of `latest` if nothing is pending. An instance of the previous version can then start during a deploy.
 * @param {any} migrator
 * @param {any} config That of the call.
 */
async function findIdleResult(migrator, config) {
  const { tableName } = { ...migrator.config, ...config };
  // Listing would create Knex's tables, which the other command may be doing.
  const history = new Transaction(migrator.knex, tableName).rows(`SELECT 1 FROM ${identifier(tableName)} LIMIT 1`);
  if ((await history.catch(() => [])).length === 0) return undefined;
  const [, pending] = await migrator.list(config);
  return pending.length === 0 ? [await migrator._latestBatchNumber(), []] : undefined;
}

/** @param {any} migrator */
function leaveToCaller({ config, knex }) {
  const cause = "because the caller has begun their transaction; call knex.migrate outside of it";
  const option = ["maxLock", "max_lock", "prepare"].find((name) => config.dotfill[name]);
  if (option) throw new Error(`dotfill: the migrations cannot honour the option ${option}, ${cause}`);
  knex.client.logger.warn(`dotfill: the migrations run on Knex's own connection, under the write lock, ${cause}`);
}

/**
 * The path of the database, if the migrator is to run online and another process can open it.
 * @param {any} migrator
 * @param {any} [trx]
 * @returns {Promise<string>}
 */
async function databaseOf({ config, knex }, trx) {
  if (!config.dotfill || knex.client.dialect !== "sqlite3") return "";
  return (await new Transaction(trx ?? knex, config.tableName).rows("PRAGMA database_list"))[0].file;
}

/**
 * With nothing pending, an unfinished attempt may belong to a migration that has been removed.
 * @param {any} migrator
 * @param {string} db
 * @param {any} trx
 */
async function rollBackWithdrawn({ config, knex }, db, trx) {
  const source = config.migrationSource;
  /** @type {unknown[]} */
  const all = await source.getMigrations(config.loadExtensions);
  const names = all.flatMap((migration) => ["up", "down"].map((way) => `${source.getMigrationName(migration)} ${way}`));

  const transaction = new Transaction(trx ?? knex, config.tableName);
  await transaction.suspend();
  const session = new Session({ ...config.dotfill, db }, async () => {});
  try {
    await session.greet({ known_migrations: names });
  } finally {
    await session.end(transaction, false).finally(() => trx && transaction.rows("BEGIN"));
  }
}

module.exports = { each, immediate, online };
