// Makes Knex's transactions take the write lock at their start. Knex has no setting for that.
"use strict";

/** @type {WeakSet<object>} */
const connections = new WeakSet();

/** @param {object | undefined} connection */
const isImmediate = (connection) => connection !== undefined && connections.has(connection);

/** @param {any} config The configuration of one environment. */
function withImmediate(config) {
  /**
   * @param {any} connection
   * @param {Function} done
   */
  const afterCreate = (connection, done) => {
    // Knex sends it through `all` of the driver sqlite3, and through `prepare` of the others.
    const method = typeof connection.all === "function" ? "all" : "prepare";
    const original = connection[method].bind(connection);
    connection[method] = (/** @type {string} */ sql, /** @type {unknown[]} */ ...rest) =>
      original(sql === "BEGIN;" ? "BEGIN IMMEDIATE;" : sql, ...rest);
    connections.add(connection);

    return config.pool?.afterCreate ? config.pool.afterCreate(connection, done) : done(null, connection);
  };
  return { ...config, pool: { ...config.pool, afterCreate } };
}

module.exports = { isImmediate, withImmediate };
