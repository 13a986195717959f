// Has a command of Knex wait for the others that migrate its database, before it reads or creates its history.
"use strict";

const { AsyncLocalStorage } = require("node:async_hooks");

const { Session } = require("./session.cjs");

/**
 * The turns of the commands that have called the running code.
 * @type {AsyncLocalStorage<{ db: string, isOver: boolean }[]>}
 */
const turns = new AsyncLocalStorage();

/**
 * No other command migrates the database during `run`.
 * @param {import("./index.cjs").Flags} flags
 * @param {string} db
 * @param {() => Promise<unknown>} run
 * @param {() => Promise<unknown>} findResult Is called before a wait, and returns the result if there is nothing to do.
 */
async function inTurn(flags, db, run, findResult) {
  const outer = turns.getStore() ?? [];
  if (outer.some((turn) => turn.db === db && !turn.isOver)) return run();

  // This process runs no migration, so it needs no workers.
  const session = new Session({ ...flags, db, functions: undefined }, async () => {});
  const turn = { db, isOver: false };
  try {
    if (!(await session.ask("turn", { waits: false })).is_taken) {
      const result = await findResult();
      if (result) return result;
      await session.ask("turn", { waits: true });
    }
    return await turns.run([...outer, turn], run);
  } finally {
    turn.isOver = true;
    await session.close({ hasFailed: false });
  }
}

exports.inTurn = inTurn;
