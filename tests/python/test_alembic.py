"""`alembic upgrade` with dotfill ends as it does without."""

import textwrap

import alembic.config  # noqa: F401 (for the forks)
import sqlalchemy.dialects.sqlite  # noqa: F401
from scene import Scene

ENV = """
    import json, os
    import sqlalchemy as sa
    from alembic import context
    import dotfill.alembic

    if os.environ["DB"] != "alone.db":
        dotfill.alembic.install(**json.loads(os.environ.get("OPTIONS", "{}")))
    with sa.create_engine("sqlite:///" + os.environ["DB"]).connect() as connection:
        context.configure(connection=connection, target_metadata=sa.MetaData())
        with context.begin_transaction():
            context.run_migrations()
"""
FIRST = """
    items = op.create_table("item", sa.Column("id", sa.Integer, primary_key=True), sa.Column("name", sa.Text),
                            sa.Column("price", sa.Integer), sa.Column("old", sa.Text))
    op.bulk_insert(items, [{"name": f"n{n}", "price": n} for n in range(1, 51)])
"""
DOUBLE, HALVE = (f'op.execute("UPDATE item SET price = price {sign} 2")' for sign in "*/")


class Alembic(Scene):
    def setUp(self):
        super().setUp()
        self.write("alembic.ini", "[alembic]\nscript_location = .")
        self.write("env.py", ENV)
        self.revision(1, FIRST)
        self.alembic("upgrade", "head")
        self.make_twin()

    def revision(self, number, up, down="pass", more=""):
        up, down = (textwrap.indent(textwrap.dedent(body), " ") for body in (up, down))
        before = repr(f"r{number - 1}") if number > 1 else None
        head = f"import os, sqlalchemy as sa\nfrom alembic import op\nrevision, down_revision = 'r{number}', {before}"
        self.write(f"versions/r{number}.py", f"{head}\n{more}\ndef upgrade():\n{up}\ndef downgrade():\n{down}\n")

    def alembic(self, *words, **variables):
        return self.python("-m", "alembic", *words, **variables)

    def both(self, *words):
        self.alembic(*words, **self.spy())
        self.alembic(*words, DB="alone.db")
        self.assert_same_as_alone()

    def test_upgrade_downgrade_and_upgrade_again(self):
        self.revision(2, DOUBLE, HALVE)
        self.revision(3, DOUBLE, HALVE, "online = False")
        self.revision(4, f"""
            op.add_column("item", sa.Column("note", sa.Text))
            op.create_index("by_price", "item", ["price"])
            op.get_bind().execute(sa.text("UPDATE item SET note = :note -- :) why"), dict(note="a\\r\\n-- down\\n?'"))
            with op.batch_alter_table("item") as batch:
                batch.alter_column("note", nullable=False)
            with op.batch_alter_table("item") as batch:
                batch.drop_column("old")
            {DOUBLE}
        """)
        self.revision(5, """
            assert op.get_bind().execute(sa.text("UPDATE item SET name = 'x' WHERE id < 4")).rowcount == 3
        """)
        self.both("upgrade", "r3")
        self.both("downgrade", "r1")
        self.both("upgrade", "head")
        self.assertEqual(self.files().count("price * 2"), 3)
        self.assertEqual(self.files().count("CREATE TABLE _alembic_tmp_item"), 2)
        self.assertIn("SET note", self.files())

    def test_a_failed_or_killed_command_is_repeated(self):
        self.revision(2, f"""
            op.add_column("item", sa.Column("note", sa.Text))
            {DOUBLE}
            total = op.get_bind().scalar(sa.text("SELECT sum(price) FROM item"))
            assert "FAIL" not in os.environ
            op.execute(f"UPDATE item SET note = {{total}}")
        """)
        slow = self.start("-m", "alembic", "upgrade", "head", OPTIONS='{"rows_per_second": 10, "batch_rows_max": 5}')
        self.kill_when("SELECT 1 FROM item WHERE id = 1 AND price = 2", slow)
        self.assertIn("AssertionError", self.alembic("upgrade", "head", code=1, FAIL="1"))
        self.both("upgrade", "head")
        self.assertEqual(self.rows("SELECT DISTINCT note FROM item"), [("2550",)])

    def test_autogenerate_ignores_our_tables(self):
        self.write("m.sql", "UPDATE item SET price = 1;")
        self.python("-m", "dotfill", "run", "m.sql", "--db", "online.db")
        proposed = self.alembic("check", code=255)
        self.assertIn("remove_table", proposed)
        self.assertNotIn("_dotfill", proposed)
