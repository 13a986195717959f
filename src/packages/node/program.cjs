// Finding and starting the dotfill program.
"use strict";

const { spawn } = require("node:child_process");
const { existsSync } = require("node:fs");
const { join } = require("node:path");

/** @typedef {import("./index.cjs").Result} Result */

const packed = join(__dirname, "bin", "dotfill");
const binary = existsSync(packed) ? packed : "dotfill";

class DotfillError extends Error {
  /**
   * @param {string} message
   * @param {number} exitCode
   * @param {Result} [result]
   */
  constructor(message, exitCode, result) {
    super(message);
    this.name = "DotfillError";
    this.exitCode = exitCode;
    /** @type {Result} */
    this.result = result ?? { id: null, outcome: "failed", reason: message, each: [] };
  }
}

/**
 * Starts a command. Its log goes to standard error.
 * @param {string} name
 * @param {readonly string[]} migrations
 * @param {import("./index.cjs").Options} options
 */
function start(name, migrations, { signal, ...flags }) {
  signal?.throwIfAborted();
  const words = Object.entries(flags).flatMap(([key, values]) => {
    const flag = `--${key.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`).replaceAll("_", "-")}`;
    const given = [values].flat().filter((value) => value !== false && value !== undefined && value !== null);
    if (given.some((value) => typeof value === "function")) {
      throw new DotfillError(`${key} cannot take a function; pass the path of a module that exports it`, 2);
    }
    return given.map((value) => (value === true ? flag : `${flag}=${value}`));
  });
  const child = spawn(binary, [...name.split(" "), "--json", ...words, "--", ...migrations], {
    stdio: ["pipe", "pipe", "inherit"],
  });
  const stop = () => child.kill("SIGTERM");
  signal?.addEventListener("abort", stop);
  // A program that has ended reports through its exit code.
  child.stdin.on("error", () => {});
  /** @type {Promise<number>} */
  const exitCode = new Promise((resolve, reject) => {
    child.on("error", (error) => reject(new DotfillError(`cannot start ${binary}: ${error.message}`, 1)));
    child.on("close", (code) => resolve(code ?? 1));
  }).finally(() => signal?.removeEventListener("abort", stop));
  // The caller reads the output first, and then learns of a failure to start.
  exitCode.catch(() => {});
  return { child, exitCode };
}

module.exports = { DotfillError, binary, start };
