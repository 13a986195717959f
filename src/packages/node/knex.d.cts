/** Runs Knex's migrations online. See `dotfill guide frameworks`. */

import type { Flags } from "./index.cjs";

/**
 * Returns Knex's configuration with a setting that makes its migrations run online. `flags` are those of `dotfill run`.
 * `config` may also have a configuration for each environment, or be a function that returns either form.
 */
export function online<Config extends object>(config: Config, flags?: Flags): Config;

/**
 * Returns Knex's configuration with transactions that begin with `BEGIN IMMEDIATE`. Such a transaction waits for other
 * writers, where one that has begun with a query would fail. `config` has the same forms as for `online`.
 */
export function immediate<Config extends object>(config: Config): Config;

/**
 * Calls `visit` with each row of a query. In an online migration, that happens in batches. Every batch is committed;
 * after a failure, the same command continues. With `repeatable`, rows that the application writes behind the loop are
 * visited again. See `dotfill guide loops`.
 */
export function each<Row = any>(
  query: PromiseLike<readonly Row[]>,
  visit: (row: Row) => unknown,
  options?: { repeatable?: boolean },
): Promise<void>;
