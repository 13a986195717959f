// Runs the migrations of one Knex command.
//
// Knex calls a migration inside its transaction. That transaction is committed first, with Knex's lock released, so a
// kill leaves no stale lock. It is opened again before anything runs on Knex's connection, and at the end.
"use strict";

const { DotfillError } = require("./program.cjs");
const { ignoresResults, mayCatch } = require("./results.cjs");
const { Session } = require("./session.cjs");

/** @typedef {{ sql: string, bindings?: unknown[], response?: unknown, context?: object }} Query */
/** @typedef {(query: Query) => Promise<any>} Execute */
/** @typedef {{ up: Function, down: Function, config?: { online?: boolean } }} Migration */

/** The attempt on each connection. @type {WeakMap<object, Attempt>} */
const attempts = new WeakMap();
/** For each pool, the history row that dotfill has written and Knex is about to insert. @type {WeakMap<object, (query: Query) => boolean>} */
const written = new WeakMap();
/** Knex's own `_query`, by the prototype in which it is replaced. @type {WeakMap<object, Function>} */
const originals = new WeakMap();

/** The statement by which Knex copies a table that it rebuilds. */
const REBUILD = /^INSERT INTO ["`]?_knex_temp_alter/;
const WHERE = "runs on Knex's own connection, under the write lock";
/** dotfill's exit code if another process is running a migration. */
const IN_PROGRESS = 5;
const ROUNDS_MAX = 10;

/** @param {string} text */
const quote = (text) => `'${text.replaceAll("'", "''")}'`;
/** @param {string} name */
const identifier = (name) => `\`${name.replaceAll("`", "``")}\``;
/** @param {Query} query */
const unexecuted = (query) => Object.assign(query, { response: [], context: { changes: 0, lastID: 0 } });

/**
 * Routes the dialect's statements through the attempt on their connection. Each nested transaction has a client of its
 * own, so only the prototype sees all of them.
 * @param {any} client
 * @returns {Function} Knex's own method.
 */
function intercept(client) {
  const prototype = Object.getPrototypeOf(client);
  const original = originals.get(prototype) ?? prototype._query;
  originals.set(prototype, original);
  prototype._query = function (/** @type {object} */ connection, /** @type {Query} */ query) {
    if (written.get(this.config)?.(query)) {
      written.delete(this.config);
      return Promise.resolve(unexecuted(query));
    }
    return attempts.get(connection)?.offer(query) ?? original.call(this, connection, query);
  };
  return original;
}

/**
 * A parameter as the driver would bind it.
 * @param {unknown} value
 * @param {string} driver
 */
function encode(value, driver) {
  if (value === null || typeof value === "string") return /\p{Surrogate}/u.test(value ?? "") ? [] : value;
  if (value instanceof Uint8Array) return { blob: Buffer.from(value).toString("hex") };
  const bindsReals = driver === "better-sqlite3";
  if (typeof value === "bigint" && bindsReals) return { integer: String(value) };
  if (!(value instanceof Date) && typeof value !== "number" && typeof value !== "boolean") return [];
  const number = Number(value);
  const isInteger = !bindsReals && !(value instanceof Date) && Object.is(number | 0, number);
  return isInteger ? number : { real: String(number) };
}

/** One migration in one direction. It begins online, and continues on Knex's connection if dotfill says so. */
class Attempt {
  /**
   * @param {Session} session
   * @param {{ execute: Execute, begin: () => Promise<void>, warn: (text: string) => void, driver: string }} connection
   * @param {Function} migration
   */
  constructor(session, connection, migration) {
    this.session = session;
    this.connection = connection;
    this.ignoresResults = ignoresResults(migration);
    this.mayCatch = mayCatch(migration);
    this.isOnline = true;
    this.checksForeignKeys = false;
    /** The error of a held statement. It is raised at a later one, where the migration must not catch it. @type {unknown} */
    this.failure = undefined;
    /** @type {Query[]} */
    this.held = [];
    /** Statements that the migration does not await one by one still take turns. @type {Promise<unknown>} */
    this.last = Promise.resolve();
  }

  /** @param {() => Promise<any>} work */
  inTurn(work) {
    const done = this.last.then(work);
    this.last = done.catch(() => {});
    return done;
  }

  /** @param {Query} query */
  offer(query) {
    return this.inTurn(async () => {
      const { execute, begin, driver } = this.connection;
      if (this.failure) throw this.failure;
      if (!this.isOnline) return execute(query);
      if (query.sql === "PRAGMA foreign_key_check" && this.held.some(({ sql }) => REBUILD.test(sql))) {
        // Knex checks the keys after a rebuild; dotfill does that before the migration takes effect.
        this.checksForeignKeys = true;
        return unexecuted(query);
      }
      const isRebuild = REBUILD.test(query.sql);
      const isWrite = !/^\s*create\b/i.test(query.sql);
      const answer = await this.session.ask("offer", {
        sql: query.sql,
        parameters: (query.bindings ?? []).map((value) => encode(value, driver)),
        in_transaction: true,
        needs_result: this.mayCatch || (isWrite && !isRebuild && !this.ignoresResults),
      });
      switch (answer.answer) {
        case "held":
          this.held.push({ ...query });
          return unexecuted(query);
        case "rows":
          return Object.assign(query, { response: (await execute({ sql: answer.sql })).response });
        case "error":
          throw Object.assign(new Error(answer.message), { code: "SQLITE_ERROR" });
        case "direct":
          await this.continueDirectly(answer.warning);
          return execute(query);
        default:
          if (answer.reads_rows) await begin();
          return execute(query);
      }
    });
  }

  /** @param {string | null} warning */
  async continueDirectly(warning) {
    if (warning) this.connection.warn(warning);
    this.isOnline = false;
    const { begin, execute } = this.connection;
    try {
      await begin();
      for (const query of this.held) await execute(query);
      if (this.checksForeignKeys && (await execute({ sql: "PRAGMA foreign_key_check" })).response.length > 0) {
        throw new Error("FOREIGN KEY constraint failed");
      }
    } catch (error) {
      this.failure = error;
      throw error;
    }
  }
}

/** Knex's transaction and its lock, on the connection of one migration. */
class Transaction {
  /**
   * @param {Execute} execute
   * @param {string} table
   */
  constructor(execute, table) {
    this.execute = execute;
    this.lock = identifier(`${table}_lock`);
    this.isOpen = true;
  }

  /**
   * @param {string} sql
   * @returns {Promise<any[]>}
   */
  async rows(sql) {
    return (await this.execute({ sql })).response;
  }

  async suspend() {
    if (!this.isOpen) return;
    await this.rows(`UPDATE ${this.lock} SET is_locked = 0`);
    await this.rows("COMMIT");
    this.isOpen = false;
  }

  async resume() {
    if (this.isOpen) return;
    // Knex can roll back a transaction that has begun, even if the lock is not granted.
    await this.rows("BEGIN");
    this.isOpen = true;
    await this.rows(`UPDATE ${this.lock} SET is_locked = 1`);
  }
}

class Batch {
  /**
   * @param {string} table Knex's history.
   * @param {import("./index.cjs").Flags} flags
   */
  constructor(table, flags) {
    this.table = table;
    this.flags = flags;
    /** The batch in Knex's history. @type {number | undefined} */
    this.number = undefined;
    /** Whether the database had no table but Knex's. @type {boolean | undefined} */
    this.isNew = undefined;
  }

  /**
   * @param {any} knex
   * @param {string} name
   * @param {Migration} content
   * @param {"up" | "down"} way
   */
  async run(knex, name, content, way) {
    const { client } = knex;
    const call = async () => content[way](knex);
    if (client.dialect !== "sqlite3" || this.isNew) return call();
    const warn = (/** @type {string} */ text) => client.logger.warn(`dotfill: ${text}`);
    // Beside a writer, a transaction that has read cannot wait for the write lock. Knex has not always written yet.
    await knex.raw(`UPDATE ${identifier(`${this.table}_lock`)} SET is_locked = is_locked`);
    const [{ file: db }] = await knex.raw("PRAGMA database_list");
    const [{ last }] = await knex.raw(`SELECT max(batch) AS last FROM ${identifier(this.table)}`);
    this.number ??= Number(last ?? 0) + 1;
    if (!db) return call();
    const hello = { history_tables: [this.table, `${this.table}_lock`] };
    if (!knex.isTransaction || knex.parentTransaction) {
      const why = knex.isTransaction ? "the caller has begun its transaction" : "it has turned its transaction off";
      if (content.config?.online !== false) warn(`${name} ${WHERE}, because ${why}`);
      if (!knex.isTransaction) await Session.with({ ...this.flags, db }, hello, (session) => session.ask("abandon"));
      return call();
    }
    const [connection, original] = [await client.acquireConnection(), intercept(client)];
    const transaction = new Transaction((query) => original.call(client, connection, query), this.table);
    await transaction.suspend();
    try {
      const isDone = await besideOthers(transaction, this.history(name, way).recorded_if, () =>
        Session.with({ ...this.flags, db }, hello, async (session, ready) => {
          this.isNew ??= ready.is_new;
          const step = { knex, connection, transaction, session, describe: ready.describe, warn };
          return this.attempt(step, name, content, way);
        }),
      );
      if (isDone && way === "up") {
        const start = `insert into ${identifier(this.table)}`;
        written.set(client.config, ({ sql, bindings }) => sql.startsWith(start) && Boolean(bindings?.includes(name)));
      }
    } finally {
      await transaction.resume();
    }
  }

  /**
   * Runs a migration, and returns whether its history is written too.
   * @param {{ knex: any, connection: object, transaction: Transaction, session: Session, describe: string, warn: (text: string) => void }} step
   * @param {string} name
   * @param {Migration} content
   * @param {"up" | "down"} way
   */
  async attempt({ knex, connection, transaction, session, describe, warn }, name, content, way) {
    const { history, recorded_if } = this.history(name, way);
    const isRecorded = async () => (await transaction.rows(recorded_if)).length > 0;
    // Another process may have finished it since Knex made its list.
    if (await isRecorded()) return true;
    const begin = async () => {
      await transaction.resume();
      if (!(await isRecorded())) return;
      await transaction.suspend();
      throw new Error(`another process has run ${name} meanwhile`);
    };
    const description = () => transaction.rows(describe).then((rows) => rows.map(Object.values), () => null);
    const { execute } = transaction;
    const attempt = new Attempt(session, { execute, begin, warn, driver: knex.client.driverName }, content[way]);
    const offline = this.isNew || content.config?.online === false;
    const begun = this.isNew ? {} : await session.ask("begin", { migration: `${name} ${way}`, connection: await description(), offline });
    if (!begun.online) await attempt.continueDirectly(begun.warning);
    attempts.set(connection, attempt);
    const unguard = guard(knex.client, attempt);
    try {
      await content[way](knex);
      await attempt.last;
      if (attempt.failure) throw attempt.failure;
    } catch (error) {
      if (attempt.isOnline && !transaction.isOpen) await attempt.inTurn(() => session.ask("abandon"));
      throw error;
    } finally {
      unguard();
      attempts.delete(connection);
    }
    if (!attempt.isOnline) return false;
    await transaction.suspend();
    const facts = { connection: await description(), checks_foreign_keys: attempt.checksForeignKeys };
    const answer = await session.ask("commit", { history, recorded_if, ...facts });
    if (answer.answer === "direct") await attempt.continueDirectly(answer.warning);
    for (const setting of answer.settings ?? []) await transaction.rows(setting);
    return answer.answer === "done";
  }

  /**
   * @param {string} name
   * @param {"up" | "down"} way
   */
  history(name, way) {
    const row = `FROM ${identifier(this.table)} WHERE name = ${quote(name)}`;
    if (way === "down") return { history: [`DELETE ${row}`], recorded_if: `SELECT 1 WHERE NOT EXISTS (SELECT 1 ${row})` };
    const values = `${quote(name)}, ${this.number}, ${Date.now()}`;
    const insert = `INSERT INTO ${identifier(this.table)} (name, batch, migration_time) VALUES (${values})`;
    return { history: [insert], recorded_if: `SELECT 1 ${row}` };
  }
}

/**
 * Runs `attempt` while other processes may be running the same migration, as at the start of a cluster. Without dotfill,
 * Knex's transaction makes them wait for the first. Returns whether the history is written.
 * @param {Transaction} transaction
 * @param {string} recordedIf
 * @param {() => Promise<boolean>} attempt It begins by waiting for a migration that is running.
 */
async function besideOthers(transaction, recordedIf, attempt) {
  for (let round = 1; ; round += 1) {
    try {
      return await attempt();
    } catch (error) {
      if (transaction.isOpen) throw error;
      if ((await transaction.rows(recordedIf)).length > 0) return true;
      if (!(error instanceof DotfillError) || error.exitCode !== IN_PROGRESS || round === ROUNDS_MAX) throw error;
    }
  }
}

/**
 * Makes the migration continue on Knex's connection if its own code asks for the driver's. Returns how to undo that.
 * @param {any} client
 * @param {Attempt} attempt
 */
function guard(client, attempt) {
  const { acquireConnection } = client;
  client.acquireConnection = async () => {
    const caller = new Error().stack?.split("\n")[2] ?? "";
    if (!/[\\/]knex[\\/]lib[\\/]/.test(caller)) {
      await attempt.inTurn(async () => {
        if (!attempt.isOnline) return;
        const answer = await attempt.session.ask("leave", { reason: "it uses the driver's connection itself" });
        await attempt.continueDirectly(answer.warning);
      });
    }
    return acquireConnection.call(client);
  };
  return () => {
    client.acquireConnection = acquireConnection;
  };
}

module.exports = { Batch };
