// Runs the batches of `each`, which dotfill chooses. knex.d.cts documents it.
"use strict";

const { AsyncLocalStorage } = require("node:async_hooks");

const { Attempt } = require("./knex-attempt.cjs");
const { batches } = require("./knex-connection.cjs");

/** @typedef {(row: any) => unknown} Visit */

const NEEDS_QUERY = 'dotfill: each() takes a query of one table that is not awaited yet, such as knex("items")';

/** Has a value in the function of a loop, where another `each` is a plain loop. */
const insideLoop = new AsyncLocalStorage();

/**
 * @param {any} query
 * @param {Visit} visit
 * @param {{ repeatable?: boolean }} options
 */
async function each(query, visit, { repeatable = false } = {}) {
  if (!query?.client) throw new TypeError(NEEDS_QUERY);
  const command = batches.get(query.client.config);
  const attempt = command?.attempt;
  if (!attempt || insideLoop.getStore()) return void (await visitAll(query, visit));
  if (!attempt.transaction.exists) {
    throw new Error("dotfill: each() needs the migration's connection; export `config = { transaction: true }`");
  }

  const loop = () => insideLoop.run(true, () => runLoop(command, attempt, query, visit, repeatable));
  await (attempt.lastLoop = attempt.lastLoop.then(loop));
}

/**
 * @param {import("./knex-batch.cjs").Batch} command
 * @param {Attempt} attempt
 * @param {any} query
 * @param {Visit} visit
 * @param {boolean} repeatable
 */
async function runLoop(command, attempt, query, visit, repeatable) {
  const { sql, bindings } = query.toSQL();
  const parameters = bindings.map((/** @type {unknown} */ value) => (value instanceof Date ? value : String(value)));
  const facts = { connection: await attempt.describe(), checks_foreign_keys: attempt.checksForeignKeys };
  // The queries of a migration with a transaction of its own end with that migration.
  const options = { repeatable, revisits: command.outer.exists, key: attempt.session.revisits.length };
  const request = { ...tableOf(query), sql, parameters, ...facts, ...options, recorded_if: attempt.step.recordedIf };
  let answer = await attempt.inTurn(() => attempt.ask("each", request));
  if (answer.answer === "direct") {
    await attempt.continueDirectly(answer);
    return void (await visitAll(query, visit));
  }

  Object.assign(attempt, { isOnline: false, held: [], limit: undefined, loop: "running", shapes: new Set() });
  const next = async () => attempt.ask("next", await runBatch(attempt, answer, query, visit));

  // A power cut loses a batch together with its cursor, so only the last has to wait for the disk.
  const [{ synchronous }] = await attempt.transaction.rows("PRAGMA synchronous");
  // A loop whose last batch has found a missed write begins again.
  while (answer.answer === "batch") {
    await attempt.transaction.rows(`PRAGMA synchronous = ${Math.min(Number(synchronous), 1)}`);
    try {
      while (answer.is_last === false) answer = await next();
    } finally {
      await attempt.transaction.rows(`PRAGMA synchronous = ${synchronous}`);
    }
    if (answer.is_last) answer = await next();
  }

  if (answer.online) attempt.session.revisits.push(revisitor(command, attempt, query, visit));
  Object.assign(attempt, { loop: "done", isOnline: answer.online, limit: answer.limit, shapes: new Set() });
  attempt.checksForeignKeys = false;
  attempt.transaction.openedAt = performance.now();
}

/**
 * Returns what runs a batch after `each` has returned, while another statement may be waiting for its answer.
 * @param {import("./knex-batch.cjs").Batch} command
 * @param {Attempt} attempt
 * @param {any} query
 * @param {Visit} visit
 */
function revisitor(command, { session, transaction, step }, query, visit) {
  const looping = Object.assign(new Attempt(session, transaction, step), { isOnline: false });
  return async (/** @type {any} */ batch) => {
    const waiting = command.attempt;
    command.attempt = looping;
    try {
      return await insideLoop.run(true, () => runBatch(looping, batch, query, visit));
    } finally {
      command.attempt = waiting;
    }
  };
}

/**
 * @param {any} query
 * @param {Visit} visit
 */
async function visitAll(query, visit) {
  for (const row of await query) await visit(row);
}

/**
 * @param {Attempt} attempt
 * @param {{ before: string[], condition: string, count: string, report: string, after: string[], is_last: boolean }} batch
 * @param {any} query
 * @param {Visit} visit
 */
async function runBatch(attempt, batch, query, visit) {
  const { transaction } = attempt;
  try {
    await (batch.is_last ? attempt.begin() : transaction.rows("BEGIN IMMEDIATE"));
    const began = performance.now();
    for (const sql of batch.before) await transaction.rows(sql);
    const rows = await restrict(query, batch.condition);
    const queried = Math.round((performance.now() - began) * 1000);
    await visitAll(rows, visit);
    await attempt.last;
    if (attempt.failure) throw attempt.failure;

    await transaction.rows(batch.count, [rows.length]);
    const [{ report }] = await transaction.rows(batch.report);
    const microseconds = Math.round((performance.now() - began) * 1000);
    for (const sql of batch.is_last ? batch.after : [...batch.after, "COMMIT"]) await transaction.rows(sql);
    return { rows: rows.length, report, microseconds, query_microseconds: queried };
  } catch (error) {
    attempt.failure ??= error;
    transaction.isOpen = false;
    // SQLite may have rolled back already, and the answer to `abandon` only says that the loop is unfinished.
    await transaction.rows("ROLLBACK").catch(() => {});
    await attempt.session.ask("abandon").catch(() => {});
    throw error;
  }
}

/**
 * The table of a query, and what the query calls it.
 * @param {any} query
 */
function tableOf(query) {
  const { table: from } = query._single ?? {};
  const names = typeof from === "string" ? from.trim().split(/\s+as\s+/i) : (Object.entries(from ?? {})[0] ?? []).reverse();
  if (typeof names[0] !== "string" || !["select", "pluck"].includes(query._method)) throw new TypeError(NEEDS_QUERY);

  const [table, alias] = names.map((name) => query.client.wrapIdentifier(name, query.queryContext()).slice(1, -1).replaceAll("``", "`"));
  return { table, alias };
}

/**
 * The query with one more condition. Its own go into parentheses, because they may have an `orWhere`.
 * @param {any} query
 * @param {string} condition
 */
function restrict(query, condition) {
  const own = query._statements.filter((/** @type {any} */ part) => part.grouping === "where");
  const grouped = query.clone().clearWhere().where((/** @type {any} */ inner) => void inner._statements.push(...own));
  return grouped.whereRaw(condition);
}

module.exports = { each };
