// One migration of Knex in one direction. It begins online, and continues on Knex's connection if dotfill says so.
"use strict";

const { DotfillError } = require("./program.cjs");
const { ignoresResults, mayCatch } = require("./results.cjs");

/** @typedef {import("./knex-connection.cjs").Query} Query */
/** @typedef {import("./knex-connection.cjs").Execute} Execute */
/** @typedef {{ name: string, position: number, isLast: boolean, history: string, recordedIf: string, code: Function }} Step */

/** The statement by which Knex copies a table that it rebuilds. */
const REBUILD = /^INSERT INTO ["`]?_knex_temp_alter/;
const CHANGES_SCHEMA = /^\s*(create|alter|drop|pragma)/i;
const VALUES = /\b[xX]'\w*'|(?:'[^']*')+|\b\d+\b|(?<=SAVEPOINT ).*/g;
/** The methods for which Knex rebuilds a table without one of its keys. */
const REMOVALS = Object.entries({ foreign_key: /\.dropForeign/, unique_key: /\.dropPrimary/ });
const SHAPES_MAX = 10_000;
const REPORT_LENGTH_MAX = 1_000_000;
/** dotfill's exit codes. */
const [IN_PROGRESS, BLOCKED] = [5, 6];

/** @param {Query} query */
const unexecuted = (query) => Object.assign(query, { response: [], context: { changes: 0, lastID: 0 } });
/**
 * Knex names its copy of a table at random. dotfill continues a migration only if its statements are the same.
 * @param {string} sql
 */
const withStableNames = (sql) => sql.replace(/(?<=["` ]_knex_temp_alter)\d{3}\b/g, "000");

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

class Attempt {
  /**
   * @param {import("./session.cjs").Session} session
   * @param {import("./knex-connection.cjs").Transaction} transaction
   * @param {Step} step
   */
  constructor(session, transaction, step) {
    this.session = session;
    this.transaction = transaction;
    this.step = step;
    this.ignoresResults = ignoresResults(step.code);
    this.mayCatch = mayCatch(step.code);
    this.isOnline = true;
    /** @type {"none" | "running" | "done"} */
    this.loop = "none";
    this.checksForeignKeys = false;
    /** An error that the migration must not catch. Each later statement raises it again. @type {unknown} */
    this.failure = undefined;
    /** @type {{ ms: number, reason: string } | undefined} */
    this.limit = undefined;
    /** @type {Query[]} */
    this.held = [];
    /** The statements on Knex's connection that dotfill has heard of, also without their values. @type {Set<string>} */
    this.shapes = new Set();
    /** Statements that the migration does not await one by one still take turns. @type {Promise<unknown>} */
    this.last = Promise.resolve();
    /** How many of them have not ended. */
    this.waiting = 0;
    /** Calls of `each` take turns too. @type {Promise<unknown>} */
    this.lastLoop = Promise.resolve();
  }

  /** @param {() => Promise<any>} work */
  inTurn(work) {
    const done = this.last.then(work);
    this.last = done.catch(() => {});
    return done;
  }

  /**
   * @param {unknown} error
   * @returns {never}
   */
  fail(error) {
    this.failure ??= error;
    // Knex puts the statement before the message of each error that it sees.
    throw error instanceof DotfillError ? new DotfillError(error.message, error.exitCode, error.result) : error;
  }

  /**
   * @param {string} request
   * @param {object} [members]
   */
  ask(request, members) {
    if (this.failure) this.fail(this.failure);
    return this.session.ask(request, members).catch((error) => this.fail(error));
  }

  /**
   * @param {{ online?: boolean, repeatable?: boolean }} config That of the migration.
   * @returns {Promise<string[] | undefined>} What its code has offered, if that has run earlier in this command.
   */
  async start({ online, repeatable }) {
    const { name: migration, position } = this.step;
    const facts = { position, locked: this.transaction.isOpen, recorded_if: this.step.recordedIf };
    const declared = { offline: online === false, runs_once: repeatable !== true, autocommits: !this.transaction.exists };
    const begun = await this.ask("begin", { migration, connection: await this.describe(), ...facts, ...declared });
    if (!begun.online) await this.continueDirectly(begun);
    for (const [kind, method] of REMOVALS) {
      if (this.isOnline && method.test(String(this.step.code))) await this.ask("remove", { kind });
    }
    return begun.statements;
  }

  /**
   * Runs the statements that the migration's code has offered, in place of that code.
   * @param {string[]} statements
   * @param {boolean} [checksForeignKeys] Whether Knex has checked the keys among them.
   */
  async repeat(statements, checksForeignKeys) {
    Object.assign(this, { ignoresResults: true, mayCatch: false });
    const run = (/** @type {string} */ sql) => this.run({ sql }, (query) => this.transaction.execute(query));
    for (const sql of statements) await run(sql);
    if (checksForeignKeys && (await run("PRAGMA foreign_key_check")).response.length > 0) {
      throw new Error("FOREIGN KEY constraint failed");
    }
  }

  describe() {
    return this.transaction.rows(this.session.describe).then((rows) => rows.map(Object.values), () => null);
  }

  /** Opens Knex's transaction again. */
  async begin() {
    await this.transaction.resume();
    if ((await this.transaction.rows(this.step.recordedIf)).length === 0) return;
    this.fail(new DotfillError(`another process has run ${this.step.name} meanwhile`, IN_PROGRESS));
  }

  /**
   * @param {Query} query
   * @param {Execute} execute
   */
  run(query, execute) {
    if (!this.isOnline && !this.failure && !this.limit && this.shapes.has(query.sql) && this.waiting === 0) {
      return execute(query);
    }
    this.waiting += 1;
    return this.inTurn(async () => {
      try {
        if (this.failure) return /^ROLLBACK TO/.test(query.sql) ? unexecuted(query) : this.fail(this.failure);
        const answered = this.isOnline && (await this.offer(query));
        if (!this.isOnline) await this.watch(query.sql);
        return answered || (await execute(query));
      } finally {
        this.waiting -= 1;
      }
    });
  }

  /**
   * Returns the query with its result, unless it has to run on the connection.
   * @param {Query} query
   */
  async offer(query) {
    if (query.sql === "PRAGMA foreign_key_check" && this.held.some(({ sql }) => REBUILD.test(sql))) {
      // Knex checks the keys after a rebuild; dotfill does that before the migration takes effect.
      this.checksForeignKeys = true;
      return unexecuted(query);
    }
    const isWrite = !/^\s*create\b/i.test(query.sql) && !REBUILD.test(query.sql);
    const answer = await this.ask("offer", {
      sql: withStableNames(query.sql),
      parameters: (query.bindings ?? []).map((value) => encode(value, this.transaction.client.driverName)),
      in_transaction: true,
      needs_result: this.mayCatch || (isWrite && !this.ignoresResults),
    });

    switch (answer.answer) {
      case "held":
        this.held.push({ ...query });
        return unexecuted(query);
      case "rows":
        return Object.assign(query, { response: await this.transaction.rows(answer.sql) });
      case "error":
        throw Object.assign(new Error(answer.message), { code: "SQLITE_ERROR" });
      case "direct":
        return this.continueDirectly(answer);
      default:
        return answer.reads_rows ? this.begin() : undefined;
    }
  }

  /**
   * Precedes a statement that runs on the connection.
   * @param {string} sql
   */
  async watch(sql) {
    this.checkLimit();
    const shape = sql.replace(VALUES, "0");
    if (this.shapes.has(shape)) return;
    if (CHANGES_SCHEMA.test(sql) || this.shapes.size > SHAPES_MAX) this.shapes.clear();
    else this.shapes.add(sql).add(shape);

    const report = sql.length <= REPORT_LENGTH_MAX ? sql : shape.slice(0, REPORT_LENGTH_MAX);
    const text = Buffer.from(withStableNames(report)).toString();
    const { first = [] } = await this.ask("watch", { sql: text, in_transaction: this.transaction.exists });
    for (const statement of first) await this.transaction.rows(statement);
  }

  checkLimit() {
    const { limit, transaction } = this;
    if (limit && transaction.isOpen && performance.now() - transaction.openedAt > limit.ms) {
      this.fail(new DotfillError(limit.reason, BLOCKED));
    }
  }

  /**
   * Continues on the connection, for a reason that dotfill cannot see.
   * @param {string} reason
   * @param {object} [more]
   */
  async leave(reason, more) {
    if (this.isOnline) await this.continueDirectly(await this.ask("leave", { reason, ...more }));
  }

  /** @param {{ warning: string | null, limit?: { ms: number, reason: string }, replay?: { statements: string[] } }} answer */
  async continueDirectly({ warning, limit, replay }) {
    if (warning) this.transaction.client.logger.warn(`dotfill: ${warning}`);
    this.limit ??= limit;
    try {
      await this.begin();
      this.isOnline = false;
      await this.watch("");
      for (const sql of replay?.statements ?? []) {
        this.checkLimit();
        await this.transaction.rows(sql);
      }
      for (const query of this.held.splice(0)) {
        this.checkLimit();
        await this.transaction.execute(query);
      }
      if (this.checksForeignKeys && (await this.transaction.rows("PRAGMA foreign_key_check")).length > 0) {
        throw new Error("FOREIGN KEY constraint failed");
      }
    } catch (error) {
      this.fail(error);
    }
  }

  /** Returns whether dotfill applies the migration. If not, Knex has to record it itself. */
  async commit() {
    if (this.failure) throw this.failure;
    if (this.isOnline) {
      const { isLast, history, recordedIf } = this.step;
      const facts = { connection: await this.describe(), checks_foreign_keys: this.checksForeignKeys };
      const answer = await this.ask(isLast ? "commit" : "hold", { history: [history], recorded_if: recordedIf, ...facts });
      if (answer.answer === "direct") await this.continueDirectly(answer);
      for (const setting of answer.settings ?? []) await this.transaction.rows(setting);
    }
    this.checkLimit();
    return this.isOnline;
  }
}

exports.Attempt = Attempt;
exports.BLOCKED = BLOCKED;
exports.IN_PROGRESS = IN_PROGRESS;
exports.unexecuted = unexecuted;
