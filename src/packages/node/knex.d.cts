/** Runs Knex's migrations online. See `dotfill guide node`. */

import type { Flags } from "./index.cjs";

/**
 * Returns Knex's configuration with a migration source that runs each migration online. It reads the same
 * `migrations.directory`, or wraps your own `migrationSource`. `flags` are those of `dotfill run`.
 * `config` may also have a configuration for each environment, or be a function that returns either form.
 */
export function online<Config extends object>(config: Config, flags?: Flags): Config;
