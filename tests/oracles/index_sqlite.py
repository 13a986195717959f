"""Several migrators build one index on SQLite, beside a writer, while they are killed, suspended, paused and stopped.

A mirror gets the application's writes and the plain statements. Whenever a process exits with 0, the database must have
the mirror's rows and index, and SQLite must find that index complete. A process that nobody disturbed must succeed.
"""

import json
import signal
import sqlite3
import time

from harness import Broken, eventually, main, require

COLUMNS = "email TEXT, zone TEXT COLLATE NOCASE, score INTEGER, note TEXT"
TABLES = [
    f"CREATE TABLE users (id INTEGER PRIMARY KEY, {COLUMNS})",
    f"CREATE TABLE users (id TEXT PRIMARY KEY, {COLUMNS}) WITHOUT ROWID",
    f"CREATE TABLE users (id INT UNIQUE, {COLUMNS})",
]
TERMS = [["email"], ["zone", "email"], ["lower(email)"], ["score % 7", "email"]]
# A statement that shows how often the file has run.
COUNT = "UPDATE counters SET n = n + 1;"


def is_busy(error):
    return error.sqlite_errorcode & 255 in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_PROTOCOL)


class Service:
    def __init__(self, history):
        self.history, self.random = history, history.random
        self.rows = self.random.choice([200] * 2 + [1500] * 12 + [10000])
        self.serial = 0
        # A dead runner is replaced at once, so a lease that outlasts the history only rules out suspensions.
        self.lease_seconds = 3600 if history.seed % 4 == 1 else 1
        # The exit codes that each running process may end with, besides the verdict.
        self.excuses = {}
        self.suspended, self.controls, self.waiters = [], [], []
        self.verdicts, self.early_codes = {0}, {2, 4}
        self.mirror = sqlite3.connect(":memory:", isolation_level=None)
        self.mirror.executescript(f"""
            PRAGMA page_size = 1024;
            {self.random.choice(TABLES)};
            CREATE TABLE counters (id INTEGER PRIMARY KEY, n);
            WITH s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < {self.rows})
            INSERT INTO users SELECT i, 'U' || (i * 7919 % 10007), nullif('z' || (i % 5), 'z0'), i % 100, 'note' FROM s;
            INSERT INTO counters SELECT id, 0 FROM users LIMIT 200;""")
        self.app = self.connect()
        self.mirror.backup(self.app)
        # With a rollback journal, a run is refused while the application uses its connection.
        self.app.execute("PRAGMA journal_mode = WAL")
        self.app.execute("PRAGMA synchronous = OFF")
        history.cleanup.callback(self.app.close)
        self.write_migration()

    def connect(self):
        return sqlite3.connect(self.history.folder / "app.db", timeout=0.02, isolation_level=None)

    def write_migration(self):
        choice = self.random.choice
        self.terms, self.where = choice(TERMS), choice([None, None, "score < 70"])
        self.is_unique, self.form = choice([False, True]), choice(["toml", "toml", "sql", "sql", "folder"])
        self.counts_runs = self.form != "toml" and choice([False, True])
        self.create = f"CREATE {'UNIQUE ' * self.is_unique}INDEX wanted ON users ({', '.join(self.terms)})"
        self.create += f" WHERE {self.where};" if self.where else ";"
        self.file = {"toml": "m.toml", "sql": "m.sql", "folder": "migrations"}[self.form]
        statements = [self.create] + [COUNT] * self.counts_runs
        self.random.shuffle(statements)
        if self.form == "toml":
            keys = dict(kind="index", name="wanted", table="users", expressions=self.terms)
            keys.update(unique=self.is_unique, where=self.where)
            lines = [f"{key} = {json.dumps(value)}" for key, value in keys.items() if value]
            files = {self.file: "\n".join(['id = "m"', "[[change]]", *lines])}
        elif self.form == "sql":
            files = {self.file: "\n".join(statements)}
        else:
            (self.history.folder / self.file).mkdir()
            files = {
                f"migrations/{number}_step.sql": f"-- migrate:up\n{statement}\n-- migrate:down\n"
                for number, statement in enumerate(statements, 1)
            }
        for name, text in files.items():
            (self.history.folder / name).write_text(text)
        self.history.note(files)
        self.flags = choice([[], ["--online-indexes"], ["--online-indexes"], ["--online-indexes", "--no-pages"]])
        # Without its undo log, only a file that adds something can be rolled back.
        self.can_roll_back = not self.counts_runs or choice([False, True])
        self.flags += ["--in-place"] * (self.counts_runs and self.can_roll_back)
        self.file_count = len(files)

    def start(self, command, *flags):
        return self.history.start(command, self.file, "--db", "app.db", "--json", *flags)

    def start_run(self, *flags):
        pace = ["--rows-per-second", self.rows * self.random.choice([1, 1, 2, 50]), "--batch-rows-max", self.rows // 10]
        process = self.start("run", "--lease-seconds", self.lease_seconds, *self.flags, *pace, *flags)
        self.excuses[process] = {5} if "--no-wait" in flags else set()
        if any(command == "stop" and control.code is None for command, control in self.controls):
            self.excuses[process].add(4)

    def start_impatient_run(self):
        self.start_run("--no-wait")

    def start_wait(self):
        self.waiters.append(self.start("wait"))
        # It never takes over, so it may find the migration as it was before any run of this round.
        self.excuses[self.waiters[-1]] = set(self.early_codes)

    def send_signal(self):
        suspend = signal.SIGSTOP if self.lease_seconds == 1 else signal.SIGKILL
        number = self.random.choice([signal.SIGKILL, suspend] * 2 + [signal.SIGINT, signal.SIGTERM])
        # The oldest process is the most likely one to do the work.
        place = self.random.choice([0, 0, 0, 1, 2])
        running = [process for process in self.excuses if process not in self.suspended]
        if place < len(running):
            process = running[place]
            self.history.note(f"{number.name} to {process.name}")
            self.history.counts[number.name] += 1
            process.signal(number)
            if number == signal.SIGSTOP:
                self.suspended.append(process)
            else:
                self.excuses[process] |= {4, 5, -number}

    def wake(self):
        while self.suspended:
            self.history.note(f"SIGCONT to {self.suspended[-1].name}")
            self.suspended.pop().signal(signal.SIGCONT)

    def control(self):
        command = self.random.choice(["pause", "pause", "resume", "stop"])
        self.controls.append((command, self.start(command)))
        if command == "stop":
            for codes in self.excuses.values():
                codes.add(4)

    def retry_while_busy(self, action):
        """A suspended process may hold a lock, and then nothing can proceed until it continues."""

        def attempt():
            try:
                return [action()]
            except sqlite3.OperationalError as error:
                if not is_busy(error):
                    raise
                self.wake()
                return None

        return eventually("the application gets its lock", attempt)[0]

    def transact(self, statements, seconds=0):
        self.retry_while_busy(lambda: self.app.execute("BEGIN IMMEDIATE"))
        for statement in statements:
            self.app.execute(statement)
            self.mirror.execute(statement)
        time.sleep(seconds)
        self.retry_while_busy(lambda: self.app.execute("COMMIT"))

    def write(self):
        statements = []
        for _ in range(self.random.randint(1, 12)):
            self.serial += 1
            key, fresh = self.random.randint(1, self.rows), self.rows + self.serial
            email = f"'{self.random.choice('AUuz')}{self.random.randrange(9999)}-{self.serial}'"
            choices = [
                f"INSERT INTO users VALUES ({fresh}, {email}, 'Z1', {key % 100}, '')",
                f"REPLACE INTO users VALUES ({key}, {email}, NULL, 5, '')",
                f"UPDATE users SET email = {email} WHERE id = {key}",
                f"UPDATE users SET email = NULL WHERE id = {key}",
                f"UPDATE users SET id = {fresh} WHERE id = {key}",
                f"UPDATE users SET score = 99 - score, zone = upper(zone) WHERE id BETWEEN {key} AND {key + 20}",
                f"DELETE FROM users WHERE id = {key}",
            ]
            statements.append(self.random.choice(choices))
        self.transact(statements, self.random.choice([0, 0, 0.05]))

    def describe(self, db):
        """Returns the index's definition, its entries and the table's rows."""
        listed = db.execute("SELECT \"unique\", partial FROM pragma_index_list('users') WHERE name = 'wanted'")
        definition = listed.fetchall() + db.execute("PRAGMA index_xinfo(wanted)").fetchall()
        terms = ", ".join(self.terms)
        entries = f"SELECT {terms} FROM users INDEXED BY wanted WHERE {self.where or 1} ORDER BY {terms}, id"
        rows = db.execute("SELECT * FROM users NOT INDEXED ORDER BY id").fetchall()
        return definition, definition and db.execute(entries).fetchall(), rows

    def check_success(self, process):
        reader = self.connect()
        try:
            reader.execute("BEGIN")
            found = self.describe(reader)
            require(found[0], f"success without the index: {process}")
            damage = reader.execute("PRAGMA integrity_check(users)").fetchall()
            runs = reader.execute("SELECT DISTINCT n FROM counters").fetchall()
        finally:
            reader.close()
        require(damage == [("ok",)], f"success with a damaged index, {damage[:3]}: {process}")
        require(runs == [(int(self.counts_runs),)], f"the file ran {runs} times: {process}")
        self.mirror.execute(self.create.replace("INDEX", "INDEX IF NOT EXISTS"))
        require(found == self.describe(self.mirror), f"success with another index, or other rows: {process}")

    def judge_exits(self):
        for process in [process for process in self.excuses if process.code is not None]:
            self.history.note(f"{process.name} exits with {process.code}")
            self.history.counts[f"exit {process.code}"] += 1
            if process.code == 0:
                self.retry_while_busy(lambda process=process: self.check_success(process))
            allowed = self.verdicts | self.excuses.pop(process)
            require(process.code in allowed, f"expected an exit code in {allowed}: {process}")

    def await_exits(self, processes):
        def have_ended():
            has_ended = all(process.code is not None or process in self.suspended for process in processes)
            self.judge_exits()
            if self.suspended:
                self.transact([])
            return has_ended

        try:
            eventually(f"{[process.name for process in processes]} end", have_ended)
        except Broken as broken:
            raise Broken("\n".join([str(broken), *map(str, self.excuses)])) from None

    def read_pragma(self, name):
        return self.retry_while_busy(lambda: self.app.execute(f"PRAGMA {name}").fetchall())[0][0]

    def await_commit(self, version):
        def has_moved():
            self.judge_exits()
            return not self.excuses or self.read_pragma("data_version") != version

        eventually("a migrator commits", has_moved)
        return self.read_pragma("data_version")

    def play_round(self, *flags):
        version = self.read_pragma("data_version")
        for _ in range(self.random.randint(2, 3)):
            self.start_run(*flags)
        # Behind the application's lock, all have read the same state before one of them can write.
        self.transact([], self.random.choice([0, 0.2]))
        # On a slow machine, the events would otherwise be over before the work begins.
        for _ in range(self.random.choice([0, 1, 3, 6])):
            version = self.await_commit(version)
        events = [self.write] * 6 + [self.send_signal] * 4 + [lambda: self.start_run(*flags)] * 2
        events += [self.control, self.wake] + [self.start_wait, self.start_impatient_run] * (not flags)
        for _ in range(self.random.randint(4, 12)):
            for _ in range(self.random.choice([0, 1, 3, 10, 15])):
                time.sleep(0.01)
                self.judge_exits()
            if not self.excuses:
                break
            self.random.choice(events)()
        # `stop` waits for the runner.
        if any(command == "stop" for command, _ in self.controls):
            self.wake()
        if self.controls:
            self.await_exits([control for _, control in self.controls])
            self.await_exits([self.start("resume")])
            self.controls.clear()
        # The survivors finish without help, even while the former runner is suspended.
        self.await_exits([process for process in self.excuses if process not in self.waiters])
        self.start_run(*flags)
        self.await_exits(list(self.excuses))
        self.history.counts["finished beside a suspended process"] += bool(self.suspended)
        self.write()
        self.wake()
        self.start_wait()
        self.excuses[self.waiters[-1]].clear()
        self.await_exits(list(self.excuses))

    def expect_no_success(self):
        self.start("wait", "--timeout", "1s").expect(1, 2, 3, 4, 5, 6)


def play(history):
    service = Service(history)
    if service.is_unique and history.random.random() < 0.4:
        history.note("two rows are equal")
        service.transact(["INSERT INTO users VALUES (-1, 'twin', 'Z', 1, ''), (-2, 'twin', 'Z', 1, '')"])
        service.verdicts = {1}
        service.play_round()
        service.transact(["DELETE FROM users WHERE id = -2"])
        service.verdicts = {0}
        service.play_round("--retry")
    else:
        service.play_round()
    sequel = history.random.choice(["rollback", "drop", None])
    if sequel == "rollback" and service.can_roll_back:
        for _ in range(service.file_count):
            service.start("rollback").expect(0)
        left = service.app.execute("SELECT 1 FROM sqlite_schema WHERE name = 'wanted'").fetchall()
        require(not left, "the rollback has left the index")
        service.early_codes = {1, 2, 4}
        service.flags += history.random.choice([[], ["--close"]])
        service.expect_no_success()
        service.play_round()
    elif sequel == "drop" and service.form == "toml":
        history.note("the application drops the index")
        service.transact(["DROP INDEX wanted"])
        service.early_codes = {3, 4}
        service.expect_no_success()
        service.play_round()
    service.start("close").expect(0)
    service.check_success(service.start("forget").expect(0))
    objects = "SELECT name FROM sqlite_schema WHERE tbl_name <> 'schema_migrations' ORDER BY 1"
    names = service.app.execute(objects).fetchall()
    require(names == service.mirror.execute(objects).fetchall(), f"objects are left: {names}")
    damage = service.app.execute("PRAGMA integrity_check").fetchall()
    require(damage == [("ok",)], f"the database is damaged: {damage[:3]}")


if __name__ == "__main__":
    main(play)
