// The client of `dotfill adapter`. See `dotfill guide adapters`.
"use strict";

const { createInterface } = require("node:readline");

const { DotfillError, start } = require("./program.cjs");

const PROTOCOL = 1;

/** A running `dotfill adapter`. */
class Session {
  /** @param {import("./index.cjs").Options} options */
  constructor(options) {
    this.program = start("adapter", [], options);
    this.lines = createInterface({ input: this.program.child.stdout })[Symbol.asyncIterator]();
  }

  /**
   * Does `work` with a new session, which has said hello.
   * @template T
   * @param {import("./index.cjs").Options} options
   * @param {object} hello
   * @param {(session: Session, ready: any) => Promise<T>} work
   */
  static async with(options, hello, work) {
    const session = new Session(options);
    try {
      return await work(session, await session.ask("hello", { protocol: PROTOCOL, ...hello }));
    } finally {
      session.program.child.stdin.end();
      await session.program.exitCode;
    }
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
    if (answer.answer && answer.answer !== "failed") return answer;
    const reason = answer.reason ?? "dotfill ended without an answer; repeat the command";
    const result = { id: null, outcome: answer.outcome ?? "failed", reason, each: [] };
    throw new DotfillError(reason, answer.exit_code ?? (await exitCode), result);
  }
}

module.exports = { Session };
