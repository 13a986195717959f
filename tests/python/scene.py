"""A project in a temporary folder, with two copies of its database: one for dotfill, one for the tool alone."""

import contextlib
import multiprocessing
import os
import runpy
import shutil
import signal
import sqlite3
import sys
import tempfile
import textwrap
import time
import unittest
from pathlib import Path

import dotfill


class Scene(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def write(self, name, text):
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(textwrap.dedent(text))

    def start(self, *words, **variables):
        """Runs `node ..` or `ruby ..`; or else `python WORDS`, in a fork, which saves importing the tools each time."""
        process = multiprocessing.get_context("fork").Process(target=self.main, args=(words, variables))
        process.start()
        return process

    def main(self, words, variables):
        os.setpgid(0, 0)
        # A shell starts its background jobs with Ctrl-C ignored.
        signal.signal(signal.SIGINT, signal.default_int_handler)
        os.chdir(self.folder)
        os.environ.update({"DB": "online.db", **variables})
        log = os.open(variables.get("LOG", "log"), os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
        for descriptor in (1, 2):
            os.dup2(log, descriptor)
        if words[0] in ("node", "ruby", "unshare"):
            os.execvp(words[0], words)
        sys.path.insert(0, str(self.folder))
        sys.dont_write_bytecode = True
        dotfill.binary.cache_clear()
        is_module = words[0] == "-m"
        sys.argv = list(words[is_module:])
        (runpy.run_module if is_module else runpy.run_path)(sys.argv[0], run_name="__main__")

    def python(self, *words, code=0, **variables):
        return self.finish(self.start(*words, **variables), code)

    def finish(self, process, code=0, log="log"):
        process.join(200)
        process.kill()
        output = (self.folder / log).read_text()
        self.assertEqual(process.exitcode, code, output)
        return output

    def confined(self, *words):
        """The words that run a command where only the folder `data` can be written, of those for temporary files."""
        (self.folder / "data").mkdir(exist_ok=True)
        script = """
            mount --bind data data
            for one in /tmp /var/tmp "$PWD"; do mount --rbind "$one" "$one"; mount -o remount,bind,ro "$one"; done
            cd "$PWD"; unset TMPDIR TEMP TMP SQLITE_TMPDIR; exec "$@"
        """
        return "unshare", "-rm", "sh", "-ec", script, "sh", *words

    def kill_when(self, query, process):
        """Kills the tool and its dotfill as soon as the query has a row."""
        self.wait_until(query, process)
        os.killpg(process.pid, signal.SIGKILL)
        process.join()

    def wait_until(self, query, process):
        deadline = time.monotonic() + 100
        while not self.rows(query):
            self.assertLess(time.monotonic(), deadline)
            if not process.is_alive():
                self.fail((self.folder / "log").read_text())
            time.sleep(0.01)

    def rows(self, sql, db="online.db"):
        with contextlib.closing(sqlite3.connect(self.folder / db, isolation_level=None, timeout=30)) as connection:
            return connection.execute(sql).fetchall()

    def make_twin(self):
        self.copy("online.db", "alone.db")

    def copy(self, source, target):
        for db in (source, target):
            self.rows("PRAGMA wal_checkpoint(TRUNCATE)", db)
        shutil.copy(self.folder / source, self.folder / target)

    def dump(self, db, without=""):
        wanted = f"name NOT GLOB '{without}' AND tbl_name NOT GLOB '{without}'"
        schema = self.rows(f"SELECT type, name, sql FROM sqlite_master WHERE {wanted} ORDER BY name", db)
        columns = {
            "django_migrations": "app, name",
            "knex_migrations": "name, batch, typeof(migration_time)",
            "ar_internal_metadata": "key, value",
        }
        tables = [name for kind, name, _ in schema if kind == "table" and name != "sqlite_sequence"]
        return schema, {t: self.rows(f'SELECT {columns.get(t, "*")} FROM "{t}" ORDER BY 1', db) for t in tables}

    def assert_same_as_alone(self):
        self.maxDiff = None
        self.assertEqual(self.dump("online.db"), self.dump("alone.db"))
