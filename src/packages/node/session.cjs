// The client of `dotfill adapter`. See `dotfill guide protocol`.
"use strict";

const { existsSync, rmSync } = require("node:fs");
const { createInterface } = require("node:readline");
const { setTimeout } = require("node:timers/promises");

const { DotfillError, start } = require("./program.cjs");

const PROTOCOL = 2;
/** How long other connections may take to close, before the database stays in WAL mode. */
const CLOSING_MS = 2000;

/** Knex has to repeat the migrations from `position`. None of them has changed anything. */
class Again extends Error {
  /** @param {{ position: number, settings: string[] }} answer */
  constructor({ position, settings }) {
    super("dotfill starts this migration again");
    this.position = position;
    this.settings = settings;
  }
}

/** A running `dotfill adapter`. */
class Session {
  /**
   * @param {import("./index.cjs").Options} options
   * @param {() => Promise<void>} release Commits, when dotfill needs the write lock.
   */
  constructor(options, release) {
    this.release = release;
    /** The position of the first migration that is rehearsed and has not taken effect. @type {number | undefined} */
    this.firstHeld = undefined;
    /** Whether the next migration has to keep the write lock, as it would without dotfill. */
    this.keepsLock = false;
    /** Whether the command has left tables that only `abandon` removes. */
    this.needsAbandon = false;
    /** Each runs a batch of an open loop, and returns the members of `next`. @type {((batch: any) => Promise<object>)[]} */
    this.revisits = [];
    /** The query by which a connection describes itself. */
    this.describe = "";
    /** The file that exists while the database must get its rollback journal back. */
    this.journalNote = "";
    this.program = start("adapter", [], options);
    this.lines = createInterface({ input: this.program.child.stdout })[Symbol.asyncIterator]();
  }

  /**
   * @param {object} hello
   * @returns {Promise<boolean>} Whether the database has no table but the history.
   */
  async greet(hello) {
    const ready = await this.ask("hello", { protocol: PROTOCOL, ...hello });
    this.describe = ready.describe;
    this.journalNote = ready.journal_note ?? "";
    return ready.is_new;
  }

  /** @param {{ hasFailed: boolean }} [outcome] That of the command, if it is over. dotfill then says how its migrations have run. */
  async close(outcome) {
    this.program.child.stdin.end(outcome ? `${JSON.stringify({ request: "finish", has_failed: outcome.hasFailed })}\n` : "");
    await this.program.exitCode;
  }

  /**
   * Closes the session, and ends WAL mode if dotfill has begun it. Only the last open connection can do that.
   * @param {import("./knex-connection.cjs").Transaction} transaction
   * @param {boolean} hasFailed
   */
  async end(transaction, hasFailed) {
    await this.close({ hasFailed });
    if (!existsSync(this.journalNote)) return;
    for (const began = performance.now(); !transaction.isOpen && performance.now() - began < CLOSING_MS; ) {
      const rows = await transaction.rows("PRAGMA main.journal_mode = DELETE").catch(() => undefined);
      if (rows && rows[0]?.journal_mode !== "wal") return rmSync(this.journalNote, { force: true });
      await setTimeout(20);
    }
    transaction.client.logger.warn(
      `dotfill: the database stays in WAL mode until a later command finds it unused; to keep that mode, delete ${this.journalNote}`,
    );
  }

  /**
   * @param {string} request
   * @param {object} [members]
   * @returns {Promise<any>}
   */
  async ask(request, members) {
    const { child, exitCode } = this.program;
    child.stdin.write(`${JSON.stringify({ request, ...members })}\n`);
    const next = this.lines.next();
    const line = await (child.pid ? next : exitCode.then(() => next));
    const answer = JSON.parse(line.value ?? "{}");
    this.firstHeld = answer.first_held ?? undefined;
    this.keepsLock = Boolean(answer.keeps_lock);
    this.needsAbandon ||= Boolean(answer.needs_abandon);
    if (answer.answer === "again") throw new Again(answer);
    if (answer.answer === "release") return this.release().then(() => this.ask("released"));
    if (answer.answer === "revisit") return this.ask("next", await this.revisits[answer.key](answer));
    if (answer.answer && answer.answer !== "failed") return answer;
    const reason = answer.reason ?? "dotfill ended without an answer; repeat the command";
    const result = { id: null, outcome: answer.outcome ?? "failed", reason, each: [] };
    throw new DotfillError(reason, answer.exit_code ?? (await exitCode), result);
  }
}

exports.Again = Again;
exports.Session = Session;
