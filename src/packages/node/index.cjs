// The commands of dotfill as functions. index.d.cts documents them.
"use strict";

const { text } = require("node:stream/consumers");

const { DotfillError, binary, start } = require("./program.cjs");

/** @typedef {typeof import("./index.cjs")} Api */

/**
 * @param {string} name
 * @param {import("./index.cjs").Migrations} migrations
 * @param {import("./index.cjs").Options} options
 * @returns {Promise<any>}
 */
async function command(name, migrations, options) {
  const { child, exitCode } = start(name, [migrations].flat(), options);
  child.stdin.end();
  const [code, output] = await Promise.all([exitCode, text(child.stdout)]);
  const each = output.split("\n").filter((line) => line.startsWith("{")).map((line) => JSON.parse(line));
  const last = each.pop();
  if (!last) {
    throw new DotfillError(`dotfill ${name} ended without a result; see its standard error`, code || 1);
  }
  const result = { ...last, each };
  if (code !== 0) throw new DotfillError(result.reason ?? result.outcome, code, result);
  return result;
}

/** @type {Api["run"]} */
const run = (migrations, options) => command("run", migrations, options);

/** @type {Api["plan"]} */
const plan = (migrations, options) => command("plan", migrations, options);

/** @type {Api["rollback"]} */
const rollback = (migrations, options) => command("rollback", migrations, options);

/** @type {Api["status"]} */
const status = (options) =>
  command("status", [], options).catch((error) => {
    if (!error.result?.migrations) throw error;
    return error.result;
  });

module.exports = { DotfillError, binary, command, plan, rollback, run, status };
