// Runs the migrations of one Knex command.
"use strict";

const { Attempt, BLOCKED, IN_PROGRESS, unexecuted } = require("./knex-attempt.cjs");
const { Transaction, batches, identifier } = require("./knex-connection.cjs");
const { isImmediate } = require("./knex-immediate.cjs");
const { DotfillError } = require("./program.cjs");
const { Again, Session } = require("./session.cjs");

/** @typedef {import("./knex-attempt.cjs").Step & { migration: unknown, content: any, checksForeignKeys?: boolean }} Step */

const ROUNDS_MAX = 10;
const SOURCE_LENGTH_MAX = 10_000;
const EACH_EXAMPLE = 'await require("dotfill/knex").each(knex("table"), async (row) => { .. })';
const DEFERRED =
  'dotfill: Knex begins transactions with a plain BEGIN, so one that reads and then writes fails with "database is ' +
  "locked\" if a migration writes in between; wrap the application's configuration in immediate() of dotfill/knex";

/** @param {string} text */
const quote = (text) => `'${text.replaceAll("'", "''")}'`;

class Batch {
  /**
   * @param {any} migrator
   * @param {string} db
   * @param {{ number: number, way: "up" | "down", trx: any }} command `trx` is the transaction of all migrations, if any.
   */
  constructor(migrator, db, { number, way, trx }) {
    this.migrator = migrator;
    this.options = { ...migrator.config.dotfill, db };
    this.number = number;
    this.way = way;
    /** @type {string} */
    this.table = migrator.config.tableName;
    /** The connection between two migrations. */
    this.outer = new Transaction(trx ?? migrator.knex, this.table);
    this.transaction = this.outer;
    /** @type {Step[]} */
    this.steps = [];
    /** @type {Session | undefined} */
    this.session = undefined;
    /** That of the migration whose code is running. @type {Attempt | undefined} */
    this.attempt = undefined;
    /** Whether dotfill writes the history row that Knex is about to write. */
    this.skipsHistory = false;
    /** Whether the last migration has uncommitted changes on Knex's connection. */
    this.hasWritten = false;
  }

  /**
   * @param {unknown[]} migrations
   * @param {(migrator: any, migrations: unknown[]) => Promise<unknown>} runPlainly Knex's own way.
   */
  async run(migrations, runPlainly) {
    for (const migration of migrations) this.steps.push(await this.toStep(migration, migrations.length));
    batches.set(this.outer.client.config, this);
    let hasFailed = false;
    try {
      if (await this.connect()) return await runPlainly(this.migrator, migrations);
      if (!isImmediate(this.outer.connection)) this.outer.client.logger.warn(DEFERRED);

      for (let position = 0, round = 1; position < this.steps.length; ) {
        try {
          await runPlainly(this.migratorFor(this.steps[position]), [this.steps[position].migration]);
          position += 1;
        } catch (error) {
          position = error instanceof Again ? await this.rewind(error) : await this.retry(error, position, round++);
        }
      }
      if (this.session?.needsAbandon) await this.removeRecords();
      return [this.number, migrations.map((migration) => this.migrator.config.migrationSource.getMigrationName(migration))];
    } catch (error) {
      hasFailed = true;
      // dotfill needs the write lock to record its stop.
      if (error instanceof DotfillError && error.exitCode === BLOCKED) await this.outer.rollBack().catch(() => {});
      throw error;
    } finally {
      batches.delete(this.outer.client.config);
      await this.session?.end(this.outer, hasFailed).finally(() => this.outer.resume());
    }
  }

  /**
   * @param {unknown} migration
   * @param {number} count
   * @returns {Promise<Step>}
   */
  async toStep(migration, count) {
    const source = this.migrator.config.migrationSource;
    const [name, content] = [source.getMigrationName(migration), await source.getMigration(migration)];
    const row = `FROM ${identifier(this.table)} WHERE name = ${quote(name)}`;
    const values = `${quote(name)}, ${this.number}, ${Date.now()}`;
    const [history, recordedIf] =
      this.way === "up"
        ? [`INSERT INTO ${identifier(this.table)} (name, batch, migration_time) VALUES (${values})`, `SELECT 1 ${row}`]
        : [`DELETE ${row}`, `SELECT 1 WHERE NOT EXISTS (SELECT 1 ${row})`];

    const place = { position: this.steps.length, isLast: this.steps.length === count - 1 };
    return { name: `${name} ${this.way}`, ...place, history, recordedIf, code: content[this.way], migration, content };
  }

  /** Starts dotfill, which waits for a migration that another process is running. Returns whether the database is new. */
  async connect() {
    await this.session?.close();
    await this.outer.rows("SELECT 1");
    await this.outer.suspend();
    this.session = new Session(this.options, () => this.transaction.suspend());
    const isNew = await this.session.greet({
      history_tables: [this.table, `${this.table}_lock`],
      migrations: this.steps.map(({ code }) => Buffer.from(String(code).slice(0, SOURCE_LENGTH_MAX)).toString()),
      one_transaction: this.outer.exists,
      each_example: EACH_EXAMPLE,
    });
    await this.outer.resume();
    return isNew;
  }

  /** @param {Again} again */
  async rewind({ position, settings }) {
    for (const setting of settings) await this.outer.rows(setting);
    return position;
  }

  /**
   * Returns where to continue if `error` is due to another process that runs the same migrations and takes no turn, as
   * Knex without dotfill does. Its transaction would otherwise have made this one wait.
   * @param {unknown} error
   * @param {number} position
   * @param {number} round
   */
  async retry(error, position, round) {
    if (this.hasWritten || round >= ROUNDS_MAX + this.steps.length) throw error;
    const first = this.session?.firstHeld ?? position;
    const isRunning = error instanceof DotfillError && error.exitCode === IN_PROGRESS;
    if (!isRunning && (await this.outer.rows(this.steps[first].recordedIf)).length === 0) throw error;
    await this.connect();
    return first;
  }

  async removeRecords() {
    await this.session?.ask("abandon").catch((error) => {
      // The other process removes them.
      if (error.exitCode !== IN_PROGRESS) throw error;
    });
  }

  /**
   * A migrator that runs Knex's hooks and transaction as usual, and the step through dotfill.
   * @param {Step} step
   */
  migratorFor(step) {
    const { config } = this.migrator;
    const migrationSource = {
      getMigrationName: () => config.migrationSource.getMigrationName(step.migration),
      getMigration: () => ({ config: step.content.config, [this.way]: (/** @type {any} */ knex) => this.runStep(knex, step) }),
    };
    return Object.assign(Object.create(this.migrator), { config: { ...config, migrationSource } });
  }

  /**
   * @param {any} knex
   * @param {Step} step
   */
  async runStep(knex, step) {
    const session = /** @type {Session} */ (this.session);
    const transaction = (this.transaction = this.outer.exists ? this.outer : new Transaction(knex, this.table));
    const attempt = new Attempt(session, transaction, step);
    try {
      await transaction.takeLock();
      // Another process may have finished it since Knex made its list.
      const isRecorded = session.firstHeld === undefined && (await transaction.rows(step.recordedIf)).length > 0;
      if (!session.keepsLock) await transaction.suspend();
      if (!isRecorded) await this.rehearse(knex, attempt, step);
      this.skipsHistory = isRecorded || (await attempt.commit());
      this.hasWritten = true;
    } catch (error) {
      this.hasWritten = !attempt.isOnline && attempt.loop !== "running";
      throw attempt.failure ?? error;
    } finally {
      this.transaction = this.outer;
      await transaction.resume();
    }
  }

  /**
   * @param {any} knex
   * @param {Attempt} attempt
   * @param {Step} step
   */
  async rehearse(knex, attempt, step) {
    const { content } = step;
    const statements = await attempt.start(content.config ?? {});
    if (!knex.isTransaction) await attempt.leave("it has turned its transaction off", { remedy: "transaction_control" });

    this.attempt = attempt;
    const unguard = guard(knex.client, attempt);
    try {
      await (statements ? attempt.repeat(statements, step.checksForeignKeys) : content[this.way](knex));
      await attempt.last;
      step.checksForeignKeys = attempt.checksForeignKeys;
    } catch (error) {
      const hasEarlierChanges = this.outer.isOpen && attempt.session.keepsLock;
      if (attempt.isOnline && !hasEarlierChanges) await attempt.inTurn(() => attempt.ask("abandon"));
      throw error;
    } finally {
      unguard();
      this.attempt = undefined;
    }
  }

  /**
   * @param {import("./knex-connection.cjs").Query} query
   * @param {import("./knex-connection.cjs").Execute} execute
   * @returns {Promise<unknown> | undefined} Nothing for a statement that Knex runs as usual.
   */
  route(query, execute) {
    if (this.attempt) return this.attempt.run(query, execute);
    const table = [this.migrator.config.schemaName, this.table].filter(Boolean).map(identifier).join(".");
    const start = `${this.way === "up" ? "insert into" : "delete from"} ${table}`;
    if (!this.skipsHistory || !query.sql.startsWith(start)) return undefined;
    this.skipsHistory = false;
    return Promise.resolve(unexecuted(query));
  }
}

/**
 * Makes the migration continue on Knex's connection if its own code asks for the driver's. Returns how to undo that.
 * @param {any} client
 * @param {Attempt} attempt
 */
function guard(client, attempt) {
  const { acquireConnection } = client;
  client.acquireConnection = () => {
    const acquire = () => acquireConnection.call(client);
    if (!attempt.isOnline || /[\\/]knex[\\/]lib[\\/]/.test(new Error().stack?.split("\n")[2] ?? "")) return acquire();
    const facts = { bypasses: true, is_waiting: true };
    return attempt.inTurn(() => attempt.leave("it uses the driver's connection itself", facts)).then(acquire);
  };
  return () => {
    client.acquireConnection = acquireConnection;
  };
}

exports.Batch = Batch;
