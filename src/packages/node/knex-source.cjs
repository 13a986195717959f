// The migration source that programs can take from the result of `online`, to list or to run its migrations.
"use strict";

const { readdir } = require("node:fs/promises");
const { extname, resolve } = require("node:path");
const { pathToFileURL } = require("node:url");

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

module.exports = { folders };
