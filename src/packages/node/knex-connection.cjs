// Knex's connection during a migration: who gets its statements, and its transaction.
//
// Knex calls a migration inside its transaction. That transaction is committed before dotfill writes, with Knex's lock
// released, so a kill leaves no stale lock. It is opened again before anything runs on Knex's connection, and at the end.
"use strict";

/** @typedef {{ sql: string, bindings?: unknown[], response?: unknown, context?: object }} Query */
/** @typedef {(query: Query) => Promise<any>} Execute */

/**
 * Who gets the statements of a migrator, by its own copy of the configuration.
 * @type {WeakMap<object, import("./knex-batch.cjs").Batch>}
 */
const batches = new WeakMap();
/** Knex's own `_query`, by the prototype in which it is replaced. @type {WeakMap<object, Function>} */
const originals = new WeakMap();

/** @param {string} name */
const identifier = (name) => `\`${name.replaceAll("`", "``")}\``;

/**
 * Routes the dialect's statements through their batch. Each nested transaction has a client of its own, so only the
 * prototype sees all of them.
 * @param {any} client
 * @returns {Function} Knex's own method.
 */
function intercept(client) {
  const prototype = Object.getPrototypeOf(client);
  const original = originals.get(prototype) ?? prototype._query;
  originals.set(prototype, original);
  prototype._query = function (/** @type {object} */ connection, /** @type {Query} */ query) {
    const execute = (/** @type {Query} */ given) => original.call(this, connection, given);
    return batches.get(this.config)?.route(query, execute) ?? execute(query);
  };
  return original;
}

/** Knex's transaction and its lock. For a migration that has none, only `execute` and `rows` do anything. */
class Transaction {
  /**
   * @param {any} knex
   * @param {string} table Knex's history.
   */
  constructor(knex, table) {
    this.client = knex.client;
    this.acquire = knex.client.acquireConnection.bind(knex.client);
    this.original = intercept(knex.client);
    this.lock = identifier(`${table}_lock`);
    this.exists = Boolean(knex.isTransaction);
    this.isOpen = this.exists;
    this.openedAt = performance.now();
    /** @type {object | undefined} */
    this.connection = undefined;
  }

  /** @param {Query} query */
  async execute(query) {
    if (this.exists) return this.original.call(this.client, (this.connection ??= await this.acquire()), query);
    const connection = (this.connection = await this.acquire());
    try {
      return await this.original.call(this.client, connection, query);
    } finally {
      await this.client.releaseConnection(connection);
    }
  }

  /**
   * @param {string} sql
   * @param {unknown[]} [bindings]
   * @returns {Promise<any[]>}
   */
  async rows(sql, bindings) {
    return (await this.execute({ sql, bindings })).response;
  }

  /** Beside a writer, a transaction that has read cannot wait for the write lock. Knex has not always written yet. */
  async takeLock() {
    if (this.isOpen) await this.rows(`UPDATE ${this.lock} SET is_locked = 1`);
  }

  async suspend() {
    if (!this.isOpen) return;
    await this.rows(`UPDATE ${this.lock} SET is_locked = 0`);
    await this.rows("COMMIT");
    this.isOpen = false;
  }

  async rollBack() {
    if (!this.isOpen) return;
    this.isOpen = false;
    await this.rows("ROLLBACK");
  }

  async resume() {
    if (this.isOpen || !this.exists) return;
    // Knex can roll back a transaction that has begun, even if the lock is not granted.
    await this.rows("BEGIN");
    this.isOpen = true;
    await this.takeLock();
    this.openedAt = performance.now();
  }
}

exports.Transaction = Transaction;
exports.batches = batches;
exports.identifier = identifier;
