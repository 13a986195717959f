// Runs SQL on the bytes of a database file. `tools/crsqlite16` describes the input and the output.
import fs from "node:fs";
import readline from "node:readline";
import * as SQLite from "@vlcn.io/wa-sqlite";
import { MemoryVFS } from "@vlcn.io/wa-sqlite/src/examples/MemoryVFS.js";
import engine from "./node_modules/@vlcn.io/crsqlite-wasm/dist/crsqlite.mjs";

/** @typedef {null | number | bigint | string | Uint8Array} Value */

const wasm = new URL("node_modules/@vlcn.io/crsqlite-wasm/dist/crsqlite.wasm", import.meta.url);
const sqlite = SQLite.Factory(await engine({ wasmBinary: fs.readFileSync(wasm) }));
const vfs = new MemoryVFS();
sqlite.vfs_register(vfs, true);

/** @type {(path: string, sql: string) => Promise<Value[][]>} */
async function run(path, sql) {
  if (fs.statSync(`${path}-wal`, { throwIfNoEntry: false })?.size) throw new Error(`${path} is in use`);
  const bytes = new Uint8Array(fs.existsSync(path) ? fs.readFileSync(path) : []);
  // This engine has no shared memory, and so no WAL: the header says "rollback journal" from now on.
  bytes.fill(1, 18, 20);
  const file = { name: "db", flags: 0, size: bytes.length, data: bytes.buffer };
  vfs.mapNameToFile.set(file.name, file);

  const rows = [];
  const db = await sqlite.open_v2(file.name);
  await sqlite.exec(db, sql, (row) => rows.push(row));
  await sqlite.exec(db, "SELECT crsql_finalize()");
  await sqlite.close(db);
  fs.writeFileSync(path, new Uint8Array(file.data, 0, file.size));
  return rows;
}

/** @type {(value: Value) => string} */
function toLiteral(value) {
  if (typeof value === "string") return `'${value.replaceAll("'", "''")}'`;
  return ArrayBuffer.isView(value) ? `x'${Buffer.from(value).toString("hex")}'` : String(value);
}

const [path, mode] = process.argv.slice(2);
if (mode === "--lines") {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const rows = await run(path, JSON.parse(line));
    console.log(JSON.stringify(rows.map((row) => row.map(toLiteral).join(", "))));
  }
} else {
  for (const row of await run(path, fs.readFileSync(0, "utf8"))) console.log(row.join("|"));
}
