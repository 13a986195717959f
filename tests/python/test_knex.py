"""`knex migrate:latest` with dotfill ends as it does without; and the functions of the npm package."""

import json
import os
import subprocess
from pathlib import Path

from deploys import Deploys
from loops import Loop
from promise import ROWS, WARNING, Promise
from scene import Scene

ROOT = Path(__file__).parents[2]
KNEXFILE = """
    const { online } = require("dotfill/knex");
    const filename = process.env.DB;
    const client = process.env.KNEX_CLIENT ?? "better-sqlite3";
    const migrations = { directory: "steps", loadExtensions: [".js", ".mjs"] };
    const pool = { afterCreate: (db, done) => { db.exec("PRAGMA busy_timeout = 30000"); done(); } };
    const config = { client, connection: { filename }, useNullAsDefault: true, migrations, pool };
    module.exports = filename === "alone.db" ? config : online(config, JSON.parse(process.env.OPTIONS ?? "{}"));
"""
FIRST = """
    export const up = (knex) => knex.schema.createTable("item", (table) => {
      table.increments(); table.text("name"); table.integer("price"); table.text("old");
    });
    export const down = (knex) => knex.schema.dropTable("item");
"""
START = """
    const other = new (require("better-sqlite3"))(process.env.DB, { timeout: 0 });
    let version = 0;
    const postProcessResponse = (result) => {
      try {
        other.exec(`PRAGMA user_version = ${++version}`);
      } catch (error) {
        if (error.code !== "SQLITE_BUSY") throw error;
      }
      return result;
    };
    const knex = require("knex")({ ...require("./knexfile.js"), postProcessResponse });
    knex.migrate.rollback().finally(() => knex.destroy());
"""
READ_THEN_WRITE = """
    const other = new (require("better-sqlite3"))(process.env.DB, { timeout: 0 });
    const config = require("./knexfile.js");
    const knex = require("knex")(process.env.IMMEDIATE ? require("dotfill/knex").immediate(config) : config);
    const request = async (trx) => {
      await trx("item").first();
      try {
        other.exec("UPDATE item SET price = price + 1 WHERE id = 1");
      } catch {}
      await trx("item").where("id", 2).update({ price: 0 });
    };
    knex.migrate.latest({ directory: "steps" }).then(() => knex.transaction(request)).finally(() => knex.destroy());
"""
KNEX = ("node", "node_modules/knex/bin/cli.js")


def alter(change):
    return f'await knex.schema.alterTable("item", (table) => table.{change});'


class Knex(Deploys, Promise, Scene):
    UP, DOWN = (*KNEX, "migrate:latest"), (*KNEX, "migrate:rollback")
    FILE, NAME = "steps/2.js", "2.js up"
    CHANGE = alter('text("name").notNullable().alter()'), alter('text("name").nullable().alter()')
    INDEX = alter('index("price")'), alter('dropIndex("price")')
    REMOVE = alter('dropColumn("old")'), alter('text("old")')
    DOUBLE = tuple(f'await knex("item").update({{ price: knex.raw("price {sign} ?", [2]) }});' for sign in "*/")
    COUNTED = f'if ((await knex("item").update({{ price: knex.raw("price * 2") }})) !== {ROWS}) throw Error();', ""
    RAISE = 'if (process.env.FAIL) throw Error("on purpose");', ""
    CONVERT = '({ id, old, price }) => knex("item").where({ id }).update({ name: old.toUpperCase(), price: price + 1 })'
    LOOP = f'for (const row of await knex("item")) await ({CONVERT})(row);', ""
    EACH = f'await require("dotfill/knex").each(knex("item as i").where("id", 1).orWhere("id", ">", 1), {CONVERT});', ""
    REPEATABLE = EACH[0].replace(" + 1 })", " }), { repeatable: true }"), ""
    ORDERED = """
        let number = 0;
        const visit = ({ id }) => knex("item").where({ id }).update({ price: number++ });
        await require("dotfill/knex").each(knex("item").orderBy("id", "desc"), visit);""", ""
    COMMITS = 'await require("dotfill/knex").each(knex("item"), () => knex.raw("COMMIT"));', ""
    MAIL = 'require("node:fs").appendFileSync(process.env.DB + ".mail", "m");', ""
    CLEAN = """
        const [{ last }] = await knex("item").max({ last: "id" });
        await knex("item").where("id", 1).orWhere("id", ">", last).del();""", ""

    def sql(self, text):
        return f'await knex.raw("{text}");', ""

    def each(self, loop: Loop) -> tuple[str, str]:
        statements, where, before, is_repeatable = map(json.dumps, loop)
        return f"""{{
          const [value] = Object.values((await knex.raw({before}))[0]);
          await require("dotfill/knex").each(knex("item").whereRaw({where}), async (row) => {{
            const fill = (_, name) => ({{ ...row, value }})[name];
            for (const sql of {statements}) await knex.raw(sql.replace(/[$]([a-z]+)/g, fill));
          }}, {{ repeatable: {is_repeatable} }});
        }}""", ""

    def declare_repeatable(self, number):
        path = self.folder / f"steps/{number}.js"
        path.write_text(path.read_text().replace("exports.up", "exports.config = { repeatable: true };\nexports.up"))

    def numbered(self, number, *operations):
        self.change(*operations, file=f"steps/{number}.js")

    def setUp(self):
        super().setUp()
        modules = os.environ.get("KNEX_MODULES") or subprocess.check_output(ROOT / "tools/knex", text=True).strip()
        (self.folder / "node_modules").symlink_to(modules)
        self.write("knexfile.js", KNEXFILE)
        self.write("steps/1.mjs", FIRST)
        self.fill()

    def change(self, *operations, file=FILE):
        up, down = "\n".join(one[0] for one in operations), "\n".join(one[1] for one in reversed(operations))
        self.write(file, f"exports.up = async (knex) => {{\n{up}\n}};\nexports.down = async (knex) => {{\n{down}\n}};")

    def test_a_batch_has_values_as_the_driver_binds_them(self):
        values = '[7, 0.1, true, new Date(5), "a\\r\\n\'", Buffer.from("b"), null]'
        self.change((f'for (const old of {values}) await knex("item").insert({{ name: "x", old }});', ""))
        self.change(self.COUNTED, file="steps/3.js")
        self.change(self.INDEX, file="steps/4.js")
        self.rows("DELETE FROM item WHERE id <= 7")
        self.make_twin()
        self.assertEqual(self.both(*self.UP).count(WARNING), 1)
        self.both(*self.DOWN)

    def test_each_form_of_a_knexfile_runs_online(self):
        self.change(self.COUNTED)
        for form in ("{ development: config, production: { client: 'pg' } }", "async () => config"):
            self.write("knexfile.js", KNEXFILE.replace("online(config", f"online({form}"))
            self.assertIn(WARNING, self.python(*self.UP))
            self.copy("alone.db", "online.db")
        self.write("knexfile.js", KNEXFILE.replace("online(config", "online({}"))
        self.assertIn("found no `client`", self.python(*self.UP, code=1))

    def test_the_previous_version_starts_during_a_deploy(self):
        self.write_both("PRAGMA journal_mode = WAL", "CREATE TABLE gate AS SELECT 1 AS is_closed")
        self.change(self.CHANGE, self.DOUBLE)
        process = self.start(*self.UP, OPTIONS=json.dumps({"pause_when": "SELECT count(*) FROM gate"}))
        self.wait_until("SELECT 1 FROM sqlite_master WHERE name = '_dotfill_lease'", process)
        (self.folder / self.FILE).rename(self.folder / "2.js")
        self.assertIn("Already up to date", self.finish(self.start(*self.UP, LOG="old"), log="old"))
        (self.folder / "2.js").rename(self.folder / self.FILE)
        self.open_gate(process)

    def test_no_warning_names_a_key_that_the_migration_drops(self):
        self.write_both("CREATE TABLE part (id integer, item integer, foreign key(item) references item(id))")
        self.change((alter('dropForeign("item")').replace('"item"', '"part"', 1), ""))
        self.assertNotIn("lost-", self.both(*self.UP))

    def test_a_rollback_at_startup_survives_a_write_after_its_first_query(self):
        self.change(self.DOUBLE)
        self.both(*self.UP)
        self.write("start.js", START)
        self.both("node", "start.js")

    def test_a_directory_in_the_call_runs_online_and_immediate_saves_a_request(self):
        self.rows("PRAGMA journal_mode = WAL")
        self.write("start.js", READ_THEN_WRITE)
        self.change(self.COUNTED)
        self.assertRegex(self.python("node", "start.js", code=1), f"(?s)plain BEGIN.*{WARNING}.*SQLITE_BUSY")
        self.numbered(3, self.INDEX)
        self.assertNotIn("plain BEGIN", self.python("node", "start.js", IMMEDIATE="1"))

    def test_a_migration_without_a_transaction_runs_between_others(self):
        self.shrink()
        self.deploy(self.sql("CREATE TABLE other AS SELECT 1 AS a"), self.CHANGE, self.EACH, self.INDEX)
        self.write("steps/3.js", (self.folder / "steps/3.js").read_text() + "exports.config = { transaction: false };")
        self.assertEqual(self.both(*self.UP).count(WARNING), 1)
        self.both(*self.DOWN)

    def test_two_loops_at_once_take_turns(self) -> None:
        self.shrink()
        loop = self.EACH[0].removeprefix("await ").removesuffix(";")
        self.deploy((f"await Promise.all([{loop}, {loop}]);", ""))
        self.assertNotIn(WARNING, self.python(*self.UP))
        self.assertEqual(self.rows("SELECT DISTINCT price - id FROM item"), [(2,)])


class Results(Scene):
    def test_only_known_forms_ignore_a_result(self):
        write = 'knex("t").update({ a: 1 })'
        ignoring = [
            f"knex => {write}",
            f"async (knex) => {{ await {write}\n await {write} }}",
            f"function (knex) {{ return {write}; }}",
            f"async function (knex) {{ return await {write}; }}",
            f'async (knex) => {{ if (await knex.schema.hasTable("t")) await {write}; /* {{ */ }}',
            f'async (knex) => {{ const rows = await knex("u").where("a", 1); await {write}; }}',
        ]
        using = [
            f"async (knex) => {{ const n = await {write}; }}",
            f"async (knex) => {{ if (await {write}) f(); }}",
            f"async (knex) => {{ await {write}\n || f(); }}",
            f"async (knex) => {{ for (; await {write}; ); }}",
            f"(knex) => {write}.then(f)",
            f"async (knex) => {{ const g = () => {{ return {write}; }}; f(await g()); }}",
            f"async (knex) => {{ f(`${{await {write}}}`); }}",
            'async (knex) => { const q = knex("t"); f(await q.del()); }',
            'async (knex) => { f(await knex.schema.raw("DELETE FROM t")); }',
            "(knex) => helper(knex)",
            "(...all) => helper(all)",
            "(async (knex) => {}).bind(null)",
        ]
        module = json.dumps(str(ROOT / "src/packages/node/results.cjs"))
        script = f"console.log(JSON.stringify([{', '.join(ignoring + using)}].map(require({module}).ignoresResults)))"
        found = dict(zip(ignoring + using, json.loads(self.python("node", "-e", script)), strict=True))
        self.assertEqual([source for source, ignores in found.items() if ignores], ignoring)
