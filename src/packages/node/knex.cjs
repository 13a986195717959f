// The migration source for Knex. knex.d.cts documents it.
"use strict";

const { existsSync } = require("node:fs");
const { readdir } = require("node:fs/promises");
const { extname, resolve } = require("node:path");
const { pathToFileURL } = require("node:url");

const { Batch } = require("./knex-batch.cjs");
const { Session } = require("./session.cjs");

/**
 * @typedef {object} Source
 * @property {(extensions: readonly string[]) => Promise<any[]>} getMigrations
 * @property {(migration: any) => string} getMigrationName
 * @property {(migration: any) => any} getMigration
 */

/**
 * The files that Knex would find with these settings.
 * @param {{ directory?: string | string[], sortDirsSeparately?: boolean, loadExtensions?: string[] }} settings
 * @returns {Source}
 */
function folders({ directory = "./migrations", sortDirsSeparately, loadExtensions }) {
  return {
    async getMigrations(extensions) {
      const found = [];
      for (const folder of [directory].flat()) {
        const files = (await readdir(folder)).filter((file) => (loadExtensions ?? extensions).includes(extname(file)));
        found.push(...files.sort().map((file) => ({ file, directory: folder })));
      }
      return sortDirsSeparately ? found : found.sort((a, b) => Number(a.file > b.file) - Number(a.file < b.file));
    },
    getMigrationName: (migration) => migration.file,
    async getMigration(migration) {
      const path = resolve(migration.directory, migration.file);
      try {
        return require(path);
      } catch (error) {
        if (!/^ERR_REQUIRE_(ESM|ASYNC_MODULE)$/.test(/** @type {any} */ (error).code)) throw error;
        return import(pathToFileURL(path).href);
      }
    },
  };
}

/** @param {any} value */
const isConfiguration = (value) => Boolean(value?.client ?? value?.dialect);

/**
 * Accepts each form that a knexfile may export.
 * @param {any} config
 * @param {import("./index.cjs").Flags} flags
 * @returns {any}
 */
function online(config, flags = {}) {
  if (typeof config === "function") return (/** @type {unknown[]} */ ...values) => online(config(...values), flags);
  if (config instanceof Promise) return config.then((resolved) => online(resolved, flags));
  if (isConfiguration(config)) return withSource(config, flags);
  const environments = Object.entries(config ?? {}).filter(([, one]) => isConfiguration(one));
  if (environments.length === 0) {
    throw new TypeError("dotfill: online() found no `client`; pass Knex's configuration, or one for each environment");
  }
  return { ...config, ...Object.fromEntries(environments.map(([name, one]) => [name, withSource(one, flags)])) };
}

/**
 * @param {any} config The configuration of one environment.
 * @param {import("./index.cjs").Flags} flags
 */
function withSource(config, flags) {
  const { client, connection, migrations = {} } = config;
  const isOtherDatabase = typeof client === "string" && !client.includes("sqlite");
  // `knex migrate:make` needs the setting `directory`, and runs nothing.
  if (isOtherDatabase || process.argv.includes("migrate:make")) return config;
  // Any of these three makes Knex ignore a migration source.
  const { directory, sortDirsSeparately, loadExtensions, ...settings } = migrations;
  /** @type {Source} */
  const source = settings.migrationSource ?? folders({ directory, sortDirsSeparately, loadExtensions });
  const table = settings.tableName ?? "knex_migrations";
  let batch = new Batch(table, flags);
  const migrationSource = {
    /**
     * Each command of Knex begins with this call.
     * @param {readonly string[]} extensions
     */
    async getMigrations(extensions) {
      batch = new Batch(table, flags);
      const all = await source.getMigrations(extensions);
      const place = typeof connection === "function" ? await connection() : connection;
      const db = place?.filename ?? place;
      if (typeof db === "string" && existsSync(db)) {
        const names = all.flatMap((one) => ["up", "down"].map((way) => `${source.getMigrationName(one)} ${way}`));
        await Session.with({ ...flags, db }, { known_migrations: names }, async () => {});
      }
      return all;
    },
    getMigrationName: (/** @type {unknown} */ migration) => source.getMigrationName(migration),
    /** @param {unknown} migration */
    async getMigration(migration) {
      const [name, content] = [source.getMigrationName(migration), await source.getMigration(migration)];
      /** @param {"up" | "down"} way */
      const wrap = (way) =>
        typeof content[way] === "function" ? (/** @type {any} */ knex) => batch.run(knex, name, content, way) : undefined;
      return { config: content.config, up: wrap("up"), down: wrap("down") };
    },
  };
  return { ...config, migrations: { ...settings, migrationSource } };
}

module.exports = { online };
