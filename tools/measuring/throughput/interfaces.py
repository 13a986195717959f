"""The ways to call dotfill that --interfaces times, each with its rival.

The rival of a framework's adapter is that framework alone. That of the others is the shell that $SQLITE3 names.
Every command works on `work.db` in the folder that has its files.
"""

import json
import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
SHELL = (os.environ.get("SQLITE3", "sqlite3"), "-bail", "work.db", "BEGIN", ".read sql/1_job.sql", "COMMIT")

DJANGO_SETTINGS = """import os
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "work.db", "OPTIONS": {"timeout": 60}}}
INSTALLED_APPS = ["shop"] + ["dotfill.django"] * ("ONLINE" in os.environ)
"""
DJANGO_MIGRATION = """from django.db import migrations
class Migration(migrations.Migration):
    operations = [migrations.RunSQL(STATEMENTS)]
"""
ALEMBIC_ENVIRONMENT = """import os, alembic, sqlalchemy
if "ONLINE" in os.environ:
    import dotfill.alembic
    dotfill.alembic.install()
with sqlalchemy.create_engine("sqlite:///work.db", connect_args={"timeout": 60}).begin() as connection:
    alembic.context.configure(connection=connection)
    alembic.context.run_migrations()
"""
ALEMBIC_REVISION = """from alembic import op
revision, down_revision = "1", None
def upgrade():
    for sql in STATEMENTS:
        op.execute(sql)
"""
RAILS_PROGRAM = """require "logger"
require "active_record"
require "dotfill" if ENV["ONLINE"]
ActiveRecord::Base.establish_connection(adapter: "sqlite3", database: "work.db", timeout: 60_000)
history = ActiveRecord::VERSION::MAJOR < 7 ? [ActiveRecord::SchemaMigration] : []
ActiveRecord::MigrationContext.new(["rails"], *history).migrate
"""
RAILS_MIGRATION = """class Job < ActiveRecord::Migration[6.1]
  def up = STATEMENTS.each { |sql| execute sql }
end
"""
KNEX_PROGRAM = """const config = {
  client: "better-sqlite3", connection: { filename: "work.db" }, useNullAsDefault: true,
  pool: { afterCreate: (db, done) => { db.exec("PRAGMA busy_timeout = 60000"); done(); } },
};
const knex = require("knex")(process.env.ONLINE ? require("dotfill/knex").online(config) : config);
knex.migrate.latest().finally(() => knex.destroy());
"""
KNEX_MIGRATION = """exports.up = async (knex) => { for (const sql of STATEMENTS) { await knex.raw(sql); } };
exports.down = async () => {};
"""
FILES = {
    "settings.py": DJANGO_SETTINGS,
    "shop/__init__.py": "",
    "shop/migrations/__init__.py": "",
    "shop/migrations/0001_job.py": DJANGO_MIGRATION,
    "alembic.ini": "[alembic]\nscript_location = revisions\n",
    "revisions/env.py": ALEMBIC_ENVIRONMENT,
    "revisions/versions/job.py": ALEMBIC_REVISION,
    "migrate.rb": RAILS_PROGRAM,
    "rails/1_job.rb": RAILS_MIGRATION,
    "migrate.cjs": KNEX_PROGRAM,
    "migrations/1_job.cjs": KNEX_MIGRATION,
}


@dataclass(frozen=True)
class Interface:
    """A command that uses dotfill if $ONLINE is set."""

    words: tuple[str, ...]
    is_framework: bool = False

    @property
    def rival(self) -> tuple[str, ...]:
        return self.words if self.is_framework else SHELL


INTERFACES = {
    "command": Interface(("dotfill", "run", "sql/1_job.sql", "--db", "work.db", "--quiet")),
    "folder": Interface(("dotfill", "run", "sql", "--db", "work.db", "--quiet")),
    "Rust library": Interface(("library", "sql/1_job.sql", "work.db")),
    "Django": Interface(("python", "-m", "django", "migrate", "--settings", "settings"), is_framework=True),
    "Alembic": Interface(("python", "-m", "alembic.config", "upgrade", "head"), is_framework=True),
    "Rails": Interface(("ruby", "-I", str(ROOT / "src/packages/ruby/lib"), "migrate.rb"), is_framework=True),
    "Knex": Interface(("node", "migrate.cjs"), is_framework=True),
}


def write_projects(folder: Path, sql: str) -> None:
    """Gives every interface one migration with the statements of `sql`."""
    statements = json.dumps([statement.strip() for statement in sql.split(";") if statement.strip()])
    for name, text in {**FILES, "sql/1_job.sql": sql}.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text.replace("STATEMENTS", statements))


def find_environment(dotfill: Path) -> dict[str, str]:
    """Installs the frameworks on first use. The example `library` must have been built with `dotfill`."""
    python = subprocess.check_output(ROOT / "tools" / "recipes", text=True).strip()
    modules = subprocess.check_output(ROOT / "tools" / "knex", text=True).strip()
    path = [str(dotfill.parent), str(dotfill.parent / "examples"), python, os.environ["PATH"]]
    return {**os.environ, "PATH": os.pathsep.join(path), "NODE_PATH": modules, "PYTHONDONTWRITEBYTECODE": "1"}
