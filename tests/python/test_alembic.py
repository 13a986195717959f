"""`alembic upgrade` with dotfill ends as it does without."""

import json
import re
import textwrap

import alembic.config  # noqa: F401 (for the forks)
import sqlalchemy.dialects.sqlite  # noqa: F401
from deploys import Deploys, options
from loops import Loop
from promise import ROWS, WARNING, Promise
from scene import Scene

ENV = """
    import json, os
    import sqlalchemy as sa
    from alembic import context
    import dotfill.alembic

    if os.environ["DB"] != "alone.db":
        dotfill.alembic.install(**json.loads(os.environ.get("OPTIONS", "{}")))
    engine = sa.create_engine("sqlite:///" + os.environ["DB"])
    if not os.path.exists("driver-begins"):
        sa.event.listen(engine, "connect", lambda driver, _: setattr(driver, "isolation_level", None))
        sa.event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN IMMEDIATE"))
    with engine.connect() as connection:
        context.configure(connection=connection, target_metadata=sa.MetaData())
        with context.begin_transaction():
            context.run_migrations()
"""
FIRST = """
op.create_table("item", sa.Column("id", sa.Integer, primary_key=True), sa.Column("name", sa.Text),
                sa.Column("price", sa.Integer), sa.Column("old", sa.Text))
"""
ALEMBIC = ("-m", "alembic")
DECLARED = "repeatable = True"
BATCH = 'with op.batch_alter_table("item") as batch: batch.'
CONVERT = """
from dotfill.alembic import each
item = sa.table("item", *map(sa.column, ["id", "name", "price", "old"]))
def convert(row, step=1):
    op.get_bind().execute(item.update().where(item.c.id == row.id).values(name=row.old.upper(), price=row.price + step))
"""


class Alembic(Deploys, Promise, Scene):
    UP, DOWN = (*ALEMBIC, "upgrade", "head"), (*ALEMBIC, "downgrade", "r1")
    FILE, NAME = "versions/r2.py", "r2 upgrade"
    CHANGE = tuple(f'{BATCH}alter_column("name", nullable={value})' for value in (False, True))
    INDEX = 'op.create_index("by_price", "item", ["price"])', 'op.drop_index("by_price")'
    REMOVE = f'{BATCH}drop_column("old")', 'op.add_column("item", sa.Column("old", sa.Text))'
    DOUBLE = tuple(f'op.execute("UPDATE item SET price = price {sign} 2")' for sign in "*/")
    COUNTED = f'assert op.get_bind().execute(sa.text("UPDATE item SET price = price * 2")).rowcount == {ROWS}', ""
    RAISE = 'assert "FAIL" not in os.environ, "on " + "purpose"', ""
    LOOP = CONVERT + "for row in op.get_bind().execute(sa.select(item)).all(): convert(row)", ""
    EACH = CONVERT + "each(sa.select(item.alias('i')), convert)", ""
    REPEATABLE = CONVERT + "each(sa.select(item.alias('i')), lambda row: convert(row, 0), repeatable=True)", ""
    ORDERED = CONVERT + textwrap.dedent("""
        numbers = iter(range(300))
        each(sa.select(item).order_by(item.c.id.desc()), lambda row: convert(row, next(numbers) - row.price))"""), ""
    COMMITS = CONVERT + "each(sa.select(item), lambda _: op.get_bind().commit())", ""
    MAIL = 'open(os.environ["DB"] + ".mail", "a").write("m")', ""
    CLEAN = """
        last = op.get_bind().scalar(sa.text("SELECT max(id) FROM item"))
        op.execute(f"DELETE FROM item WHERE id = 1 OR id > {last}")""", ""

    def sql(self, text):
        return f"op.execute({text!r})", ""

    def each(self, loop: Loop) -> tuple[str, str]:
        return CONVERT + textwrap.dedent(f"""
            import string
            run = op.get_bind().exec_driver_sql
            value = run({loop.before!r}).scalar()
            def visit(row):
                for sql in {loop.statements!r}:
                    run(string.Template(sql).substitute(id=row.id, old=row.old, value=value))
            each(sa.select(item).where(sa.text({loop.where!r})), visit, repeatable={loop.is_repeatable})"""), ""

    def declare_repeatable(self, number):
        path = self.folder / f"versions/r{number}.py"
        path.write_text(path.read_text().replace("def upgrade", "repeatable = True\ndef upgrade"))

    def numbered(self, number, *operations):
        self.revision(number, "\n".join(textwrap.dedent(one[0]) for one in operations))

    def setUp(self):
        super().setUp()
        self.write("alembic.ini", "[alembic]\nscript_location = .")
        self.write("env.py", ENV)
        self.revision(1, FIRST)
        self.fill()

    def revision(self, number, up, down="", more=""):
        up, down = (textwrap.indent(textwrap.dedent(body) + "\npass", " ") for body in (up, down))
        before = repr(f"r{number - 1}") if number > 1 else None
        head = f"import os, sqlalchemy as sa\nfrom alembic import op\nrevision, down_revision = 'r{number}', {before}"
        self.write(f"versions/r{number}.py", f"{head}\n{more}\ndef upgrade():\n{up}\ndef downgrade():\n{down}\n")

    def change(self, *operations):
        self.revision(2, "\n".join(one[0] for one in operations), "\n".join(one[1] for one in reversed(operations)))

    def warned(self):
        """Upgrades both databases, and returns the revisions that Alembic has run itself."""
        return [line.split()[1] for line in self.both(*self.UP).splitlines() if WARNING in line]

    def test_each_visits_the_rows_of_a_textual_or_once(self):
        self.shrink()
        self.revision(2, CONVERT + "each(sa.select(item).where(sa.text('id = 1 OR id > 9')), convert)")
        self.assertEqual(self.warned(), [])

    def test_changed_objects_commit_with_their_batch(self):
        self.shrink()
        self.revision(2, """
            from dotfill.alembic import each
            from sqlalchemy import orm
            class Item(orm.declarative_base()):
                __table__ = sa.Table("item", sa.MetaData(), autoload_with=op.get_bind())
            session = orm.Session(op.get_bind())
            each(sa.select(Item.id), lambda row: setattr(session.get(Item, row.id), "price", 0))
            session.flush()
        """)
        self.python(*self.UP, code=1, **options(stage=10))
        self.assertEqual(self.warned(), [])

    def test_each_takes_a_model_but_no_query_of_another_connection(self) -> None:
        self.shrink()
        loop = """
            from dotfill.alembic import each
            from sqlalchemy import orm
            class Item(orm.declarative_base()):
                __table__ = sa.Table("item", sa.MetaData(), sa.Column("id", primary_key=True), sa.Column("price"))
            each({}, lambda item: setattr(item, "price", item.price + 1))
        """.format
        self.revision(2, loop("orm.Session(op.get_bind().engine).query(Item)"))
        self.assertIn("another connection", self.python(*self.UP, code=1))
        self.revision(2, loop("sa.select(Item)"))
        self.assertEqual(self.warned(), [])
        self.assertEqual(self.rows("SELECT DISTINCT price - id FROM item"), [(1,)])

    def test_a_repeated_revision_gets_a_new_module(self) -> None:
        self.shrink()
        declare = 'sa.Table("item", metadata, sa.Column("price"))'
        self.revision(2, f"{declare}\n{self.DOUBLE[0]}", more=f"metadata = sa.MetaData()\n{DECLARED}")
        self.revision(3, self.LOOP[0], more=DECLARED)
        self.both(*self.UP)

    def test_only_revisions_that_need_the_connection_run_on_it(self):
        self.write("driver-begins", "")
        self.revision(2, *self.DOUBLE, "online = False")
        self.assertEqual(self.warned(), [])
        self.revision(3, f"""
            total = op.get_bind().scalar(sa.text("SELECT sum(price) FROM item"))
            op.add_column("item", sa.Column("note", sa.Text))
            note = dict(note=f"a\\r\\n-- down\\n?'{{total}}")
            op.get_bind().execute(sa.text("UPDATE item SET note = :note -- :) why"), note)
            {BATCH}alter_column("note", nullable=False)
        """, more=DECLARED)
        self.assertEqual(self.warned(), [])
        needing = [
            'for n, in op.get_bind().exec_driver_sql("SELECT id FROM item LIMIT 3").all():\n'
            ' op.execute(f"UPDATE item SET price = {n} WHERE id = {n}")',
            'try: op.execute("INSERT INTO item (id, note) VALUES (1, 1)")\nexcept sa.exc.IntegrityError: pass',
            'op.execute("ALTER TABLE item ADD a")\nop.get_bind().connection.cursor().execute("UPDATE item SET a = 1")',
            'op.execute("ALTER TABLE item ADD b")\n'
            'with op.get_bind().engine.connect() as other: other.exec_driver_sql("SELECT b FROM item").all()',
            f'{self.DOUBLE[0]}\nwith op.get_context().autocommit_block(): op.execute("VACUUM")',
        ]
        for number, body in enumerate(needing, 4):
            self.revision(number, body)
        self.assertEqual(self.warned(), ["r4", "r5", "r6", "r7", "r8"])

    def test_others_see_what_would_be_committed(self):
        self.write("driver-begins", "")
        read = "import os, sqlite3; sqlite3.connect(os.environ['DB']).execute('SELECT {} FROM item').fetchall()"
        readers = ["exec({!r})", "Pool().submit(exec, {!r}).result()", "check_call(['python', '-c', {!r}])"]
        imports = "from concurrent.futures import ThreadPoolExecutor as Pool\nfrom subprocess import check_call"
        for number, reader in enumerate(readers, 2):
            body = f'op.execute("ALTER TABLE item ADD c{number}")\n' + reader.format(read.format(f"c{number}"))
            self.revision(number, body, more=f"{imports}\n{DECLARED}")
        self.revision(5, f"{self.DOUBLE[0]}\ncheck_call('true')", more=imports)
        self.assertEqual(self.warned(), ["r2", "r3", "r4"])

    def test_values_that_pass_through_the_code_are_not_removed_online(self):
        read = 'value = op.get_bind().scalar(sa.text("SELECT max({}) FROM item"))\n'.format
        write = 'op.execute(f"UPDATE item SET price = {value}")\n'
        delete = 'op.execute("DELETE FROM item WHERE id < 9")'
        self.revision(2, read("name") + self.CHANGE[0] + "\n" + self.REMOVE[0], more=DECLARED)
        self.revision(3, read("id") + delete, more=DECLARED)
        self.assertEqual(self.warned(), [])
        self.revision(4, read("id") + write + delete)
        self.revision(5, read("length(name)") + write + f'{BATCH}drop_column("name")')
        self.revision(6, read("1") + 'op.drop_table("item")')
        self.assertEqual(self.warned(), ["r4", "r5", "r6"])

    def test_the_error_of_an_earlier_statement_cannot_be_caught_at_a_later_one(self):
        caught = 'try: op.execute("DELETE FROM item WHERE 0")\nexcept Exception: pass', ""
        self.change(self.DOUBLE, ('op.execute("UPDATE item SET id = 1")', ""), caught)
        self.assertIn("UNIQUE", self.python(*self.UP, code=1))
        self.assert_same_as_alone()

    def test_a_pragma_inside_the_callers_transaction_does_nothing(self):
        self.rows("CREATE TABLE child AS SELECT 1 AS id")
        self.rows("ALTER TABLE child ADD item REFERENCES item ON DELETE CASCADE DEFAULT 1")
        self.make_twin()
        self.change(self.INDEX, ('op.execute("PRAGMA foreign_keys = ON")', ""))
        self.revision(3, f"{self.COUNTED[0]}\n{self.CHANGE[0]}")
        self.both(*self.UP)
        self.assertEqual(self.rows("SELECT * FROM child"), [(1, 1)])

    def test_a_part_that_release_2026_12_3_has_applied_is_skipped(self):
        update = 'op.get_bind().execute(sa.text("UPDATE item SET price = price * :n, old = :t"), dict(n=-2, t="é"))'
        read = 'op.get_bind().scalar(sa.text("SELECT sum(price) FROM item"))'
        schema = self.rows("SELECT tbl_name, sql FROM sqlite_master WHERE sql IS NOT NULL")
        self.rows("CREATE INDEX by_price ON item (price)")
        self.rows("UPDATE item SET price = price * -2, old = 'é'")
        state = json.dumps({"statements": 2, "digest": "d80c52542e", "schema": schema})
        self.rows("CREATE TABLE dotfill_progress (migration TEXT, is_done INTEGER, file TEXT, state TEXT)")
        self.rows(f"INSERT INTO dotfill_progress VALUES ('r2 upgrade', 1, NULL, '{state}')")
        self.change(self.INDEX, self.DOUBLE, (read, ""))
        self.assertIn("now begins with others", self.python(*self.UP, code=1))
        self.change(self.INDEX, (update, ""), (read, ""), self.DOUBLE)
        self.both(*self.UP)

    def test_a_script_installs_dotfill_before_the_command_of_a_vendor(self) -> None:
        self.write("env.py", ENV.replace('os.environ["DB"] != "alone.db"', "False"))
        self.write("upgrade.py", """
            import alembic.config, dotfill.alembic
            dotfill.alembic.install(max_lock="0s")
            alembic.config.main(["upgrade", "head"])
        """)
        self.change(self.DOUBLE, self.CHANGE)
        self.assertRegex(self.python("upgrade.py"), "r2 upgrade +online")
        self.python(*self.UP, DB="alone.db")
        self.assert_same_as_alone()

        self.write("env.py", ENV)
        self.revision(3, self.COUNTED[0])
        self.assertIn("longer than max_lock (0 s)", self.python("upgrade.py", code=1, **options(max_lock="1h")))

    def test_the_turn_lasts_until_the_callers_commit(self) -> None:
        late = "context.run_migrations()\n            __import__('time').sleep(0.5)"
        env = ENV.replace("engine.connect()", "engine.begin()")
        self.write("env.py", env.replace("context.run_migrations()", late))
        self.write("driver-begins", "")
        self.rows("PRAGMA journal_mode = WAL")
        self.change(self.COUNTED, self.MAIL)
        for number, process in enumerate([self.start_instance(number) for number in range(2)]):
            self.finish(process, log=f"log{number}")
        self.assertEqual((self.count_mails(), self.rows("SELECT price FROM item WHERE id = 1")), (1, [(2,)]))

    def test_no_warning_names_an_index_that_the_revision_drops(self) -> None:
        self.write_both("""CREATE TABLE part (id INT, a INT, b INT, CONSTRAINT pk PRIMARY KEY (id, b),
            CONSTRAINT one UNIQUE (b, a), CONSTRAINT parent FOREIGN KEY (a) REFERENCES item (id))""")
        self.write_both("CREATE INDEX by_b ON part (b)", "CREATE INDEX by_sum ON part (a + b)")
        self.revision(2, """
            with op.batch_alter_table("part") as batch:
                batch.drop_index("by_b")
                for name in ("pk", "one", "parent"): batch.drop_constraint(name)
        """)
        output = self.both(*self.UP)
        self.assertEqual(re.findall(r"lacks (.*?);.*only the migration's author", output), ['index "by_sum"'])
        self.assertEqual(output.count("lacks"), 1)

    def test_doctor_removes_an_attempt_that_alembic_has_overtaken(self) -> None:
        self.rows("PRAGMA journal_mode = WAL")
        self.copy("online.db", "first.db")
        for operation, verb in ((self.DOUBLE, "rollback"), (self.EACH, "forget")):
            self.copy("first.db", "online.db")
            self.write("env.py", ENV)
            self.change(operation)
            self.python(*self.UP, code=1, **options(stage=2, batch_rows_max=50))
            self.revision(2, self.DOUBLE[0])
            self.write("env.py", ENV.replace('os.environ["DB"] != "alone.db"', "False"))
            self.python(*self.UP)
            prices = self.rows("SELECT price FROM item")

            advice = self.python("-m", "dotfill", "doctor", "--db=online.db", code=1)
            [(stored, flags)] = re.findall(rf"next: dotfill {verb} (\S+) (.*)", advice)
            self.assertIn("obsolete", self.python("-m", "dotfill", "run", stored, "--db=online.db", code=2))
            self.python("-m", "dotfill", verb, stored, *flags.split())
            self.python("-m", "dotfill", "doctor", "--db=online.db")
            self.assertEqual(self.rows("SELECT name FROM sqlite_master WHERE type = 'trigger'"), [])
            self.assertEqual(self.rows("SELECT price FROM item"), prices)

    def test_autogenerate_ignores_our_tables(self):
        self.write("m.sql", "UPDATE item SET price = 1 WHERE id = 1;")
        self.python("-m", "dotfill", "run", "m.sql", "--db", "online.db")
        self.rows("CREATE TABLE __dotfill_back_1_stops (a)")
        proposed = self.python(*ALEMBIC, "check", code=255)
        self.assertIn("remove_table", proposed)
        self.assertNotIn("_dotfill", proposed)

    def test_code_runs_once_after_a_loop_if_the_driver_begins_transactions(self) -> None:
        self.write("driver-begins", "")
        self.test_code_runs_once_if_the_framework_has_to_run_it_after_a_loop()

    def test_the_lock_is_passed_on_if_the_driver_begins_transactions(self):
        self.write("driver-begins", "")
        self.test_the_drop_after_a_plain_loop_keeps_the_lock()
