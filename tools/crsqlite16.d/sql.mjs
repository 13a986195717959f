// Runs the SQL of standard input on the bytes of a database file, and prints each row as a line.
import fs from "node:fs";
import * as SQLite from "@vlcn.io/wa-sqlite";
import { MemoryVFS } from "@vlcn.io/wa-sqlite/src/examples/MemoryVFS.js";
import engine from "./node_modules/@vlcn.io/crsqlite-wasm/dist/crsqlite.mjs";

const path = process.argv[2];
if (fs.statSync(`${path}-wal`, { throwIfNoEntry: false })?.size) throw new Error(`${path} is in use`);
const bytes = new Uint8Array(fs.existsSync(path) ? fs.readFileSync(path) : []);
// This engine has no shared memory, and so no WAL: the header says "rollback journal" from now on.
bytes.fill(1, 18, 20);

const wasm = new URL("node_modules/@vlcn.io/crsqlite-wasm/dist/crsqlite.wasm", import.meta.url);
const sqlite = SQLite.Factory(await engine({ wasmBinary: fs.readFileSync(wasm) }));
const vfs = new MemoryVFS();
const file = { name: "db", flags: 0, size: bytes.length, data: bytes.buffer };
vfs.mapNameToFile.set(file.name, file);
sqlite.vfs_register(vfs, true);

const db = await sqlite.open_v2(file.name);
await sqlite.exec(db, fs.readFileSync(0, "utf8"), (row) => console.log(row.join("|")));
await sqlite.exec(db, "SELECT crsql_finalize()");
await sqlite.close(db);
fs.writeFileSync(path, new Uint8Array(file.data, 0, file.size));
