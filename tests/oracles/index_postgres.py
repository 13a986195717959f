"""Several callers of `ensure` share one PostgreSQL table, while they are signalled and lose their connections.

The schema `plain` gets the plain statements. Whenever a caller exits with 0, the catalog must show the same valid
objects in `public`, and they must stay. A caller that got no signal must reach the verdict, whatever the others suffer.
Each caller reads the changes from a TOML file or from the equal SQL file. The table is plain, or partitioned on one or
two levels.
"""

import functools
import json
import re
import signal
import time

from harness import eventually, main, require
from postgres import Relay, Server, create_template

# The keys of a change, its plain statement, and whether the rows of `OFFENDERS` prevent it.
CHANGES = [
    (dict(kind="index", columns=["email"]), "CREATE INDEX {} ON users (email)", False),
    (
        dict(kind="index", expressions=["lower(email)"], where="score > 5"),
        "CREATE INDEX {} ON users (lower(email)) WHERE score > 5",
        False,
    ),
    (dict(kind="index", columns=["zone", "email"], unique=True), "CREATE UNIQUE INDEX {} ON users (zone, email)", True),
    (dict(kind="index", expressions=["100 / score"]), "CREATE INDEX {} ON users ((100 / score))", True),
    (dict(kind="constraint", check="score > 0"), "ALTER TABLE users ADD CONSTRAINT {} CHECK (score > 0)", True),
    (
        dict(kind="constraint", columns=["score"], references="scores"),
        "ALTER TABLE users ADD CONSTRAINT {} FOREIGN KEY (score) REFERENCES scores",
        True,
    ),
]
LIST = "PARTITION BY LIST (zone)"
# What follows the columns of `users`, and creates its partitions.
SHAPES = {
    "plain": "",
    "flat": LIST + "".join(f"; CREATE TABLE users_{n} PARTITION OF users FOR VALUES IN ({n})" for n in range(3)),
    "nested": f"""{LIST}; CREATE TABLE users_0 PARTITION OF users FOR VALUES IN (0);
        CREATE TABLE users_x PARTITION OF users DEFAULT {LIST};
        CREATE TABLE users_1 PARTITION OF users_x FOR VALUES IN (1);
        CREATE TABLE users_2 PARTITION OF users_x DEFAULT""",
}
OFFENDERS = "INSERT INTO users VALUES (-1, 'twin', 1, 0), (-2, 'twin', 1, 0)"
OBJECTS = """
    SELECT relname, c.oid, indrelid::regclass, indisvalid AND indisready,
           indisunique || substring(pg_get_indexdef(c.oid) FROM ' USING .*')
    FROM pg_index JOIN pg_class c ON c.oid = indexrelid WHERE indrelid::regclass::text LIKE 'users%'
    UNION ALL SELECT conname, oid, conrelid::regclass, convalidated, pg_get_constraintdef(oid)
    FROM pg_constraint WHERE conrelid::regclass::text LIKE 'users%'"""
SIGNALS = [signal.SIGKILL, signal.SIGTERM, signal.SIGINT, signal.SIGINT, signal.SIGSTOP]


class Caller:
    """One `ensure`, which meets its faults at chosen requests, so that they do not depend on the machine's speed."""

    def __init__(self, service, file, flags, fault_count):
        self.history, self.file = service.history, file
        self.excuses = {4, 5} if "--no-wait" in flags else set()
        self.faults, self.was_signalled = [], False
        random = self.history.random
        for _ in range(fault_count):
            word = random.choice([b"", b"CONCURRENTLY|NOT VALID", b"CONCURRENTLY|VALIDATE", b"DROP |ATTACH "])
            later = random.choice([0, 0, 1, 2, 3, random.randrange(20)]) if word else random.randrange(60)
            # A caller gives up after three failed attempts, so it loses at most two connections.
            losses = service.has_outages + sum(fault not in SIGNALS for *_, fault in self.faults)
            self.faults.append([word, later, random.choice(["request", "reply"] * 3 * (losses < 2) + SIGNALS)])
        relay = Relay(service.server, self.on_request)
        self.history.cleanup.callback(relay.close)
        path = f"{file}.{random.choice(['toml', 'sql'])}"
        self.process = self.history.start("ensure", path, "--url", relay.url, "--timeout", "10m", "--json", *flags)
        relay.start()

    def on_request(self, data):
        if not self.faults or not re.search(self.faults[0][0], data):
            return None
        _, later, fault = self.faults[0]
        if later:
            self.faults[0] = [b"", later - 1, fault]
            return None
        del self.faults[0]
        if fault in SIGNALS:
            self.send_signal(fault)
            return None
        self.history.note(f"{self.process.name} loses the {fault} of {data[:90]}")
        self.history.counts[f"lost {fault}"] += 1
        return fault

    def send_signal(self, number):
        self.history.note(f"{number.name} to {self.process.name}")
        self.history.counts[number.name] += 1
        if number != signal.SIGSTOP:
            self.excuses |= {4, -number}
            self.was_signalled = True
        self.process.signal(number)


class Service:
    def __init__(self, history, template):
        self.history, self.random = history, history.random
        self.server = Server(history, template)
        self.connect()
        self.callers, self.confirmed, self.has_offenders, self.flags = [], {}, False, []
        self.rows = self.random.choice([100] * 9 + [10000])
        self.has_outages = self.random.random() < 0.3
        self.shape = self.random.choice(["plain", *SHAPES])
        tables = f"""CREATE TABLE scores (id int PRIMARY KEY);
                     CREATE TABLE users (id int, email text, zone int, score int) {SHAPES[self.shape]}"""
        self.sql(f"CREATE EXTENSION amcheck; {tables}; INSERT INTO scores SELECT generate_series(1, 50)")
        self.sql(f"INSERT INTO users SELECT i, 'U' || i, i % 3, 1 + i % 50 FROM generate_series(1, {self.rows}) i")
        self.sql(f"CREATE SCHEMA plain; SET search_path = plain; {tables}")
        self.files, self.can_fail = {}, set()
        changes = self.random.sample(CHANGES, self.random.choice([1, 1, 2]))
        for number, (keys, statement, can_fail) in enumerate(changes):
            name, file = f"wanted{number}", self.random.choice(["a", "b"])
            self.sql(statement.format(name))
            history.note(f"{file}: {statement.format(name)}; {self.shape}")
            lines = [f"{key} = {json.dumps(value)}" for key, value in dict(keys, name=name, table="users").items()]
            with open(history.folder / f"{file}.toml", "a") as out:
                print("" if file in self.files else f'id = "{file}"', "[[change]]", *lines, sep="\n", file=out)
            how = self.random.choice(["", "CONCURRENTLY ", "CONCURRENTLY IF NOT EXISTS "]) * (keys["kind"] == "index")
            with open(history.folder / f"{file}.sql", "a") as out:
                print(f"-- {name};", statement.format(how + name) + ";", sep="\r\n", file=out)
            self.files.setdefault(file, {})[name] = statement.format(name)
            if can_fail:
                self.can_fail.add(file)
        self.plain = self.list_objects()
        self.sql("RESET search_path")

    def connect(self):
        self.sql, self.app = self.server.open_session(), self.server.open_session()
        self.sql("SET lock_timeout = '200ms'")
        self.app("SET lock_timeout = '50ms'")

    def list_objects(self):
        """Maps each table and name to an object's id, validity and definition."""
        # Printing a definition needs a lock, which a suspended caller may hold. An object may vanish meanwhile.
        while "ERROR" in (output := self.sql(OBJECTS, tolerated="ERROR")):
            self.wake()
        rows = [line.split("|") for line in output.splitlines()]
        return {(table, name): (oid, valid, definition) for name, oid, table, valid, definition in rows}

    def start_caller(self):
        flags = self.flags + self.random.choice([[], [], [], ["--no-wait"]])
        self.callers.append(Caller(self, self.random.choice(list(self.files)), flags, self.random.randint(0, 3)))

    def send_signal(self):
        number, place = self.random.choice(SIGNALS), self.random.randrange(3)
        if place < len(self.callers):
            self.callers[place].send_signal(number)

    def wake(self):
        for caller in self.callers:
            caller.process.signal(signal.SIGCONT)

    def hold_transaction(self):
        """An open write delays the first phase of a concurrent build, and an old snapshot the last."""
        self.rows += 1
        choices = [
            f"BEGIN; INSERT INTO users VALUES ({self.rows}, 'U{self.rows}', {self.rows % 3}, 7)",
            f"BEGIN; UPDATE users SET email = email || 'x' WHERE id > 0 AND id % 97 = {self.rows % 97}",
            "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1",
            "SELECT 1",
        ]
        statement = self.random.choice(choices)
        self.history.note(f"COMMIT; {statement}")
        self.app(f"COMMIT; {statement}", tolerated="lock timeout")

    def terminate_sessions(self):
        self.history.note("the server ends the callers' sessions")
        self.sql("""SELECT pg_terminate_backend(pid) FROM pg_stat_activity
                    WHERE backend_type = 'client backend' AND application_name <> 'psql'""")

    def restart_server(self):
        number = self.random.choice([signal.SIGINT, signal.SIGQUIT])
        self.history.note(f"the server restarts after {number.name}")
        self.history.counts["restarts"] += 1
        self.server.stop(number)
        self.server.start()
        self.connect()
        # A crash empties the unlogged table of verdicts, so a later caller may build and fail once more.
        self.has_crashed |= number == signal.SIGQUIT

    def check_success(self, caller):
        found = self.list_objects()
        for name in self.files[caller.file]:
            key = ("users", name)
            require(found.get(key, ())[1:] == self.plain[key][1:], f"early success, with {found}: {caller.process}")
            self.confirmed.setdefault(key, found[key])
        require(self.confirmed.items() <= found.items(), f"{self.confirmed} were reported, and are now {found}")

    def judge_exits(self):
        for caller in [caller for caller in self.callers if caller.process.code is not None]:
            self.callers.remove(caller)
            process = caller.process
            self.history.note(f"{process.name} exits with {process.code}")
            self.history.counts[f"exit {process.code}"] += 1
            if process.code == 0:
                self.check_success(caller)
            allowed = caller.excuses | {int(self.has_offenders and caller.file in self.can_fail)}
            require(process.code in allowed, f"expected an exit code in {allowed}: {process}")
            # A failure may announce that it leaves something to the next call.
            if process.code in (0, 1) and not caller.was_signalled and "the next call" not in process.stdout:
                self.decided.add(caller.file)
            if process.code == 1 and not caller.was_signalled and not self.has_crashed:
                verdict = process.json()["verdict"]
                first = self.verdicts.setdefault(caller.file, verdict)
                require(verdict == first, f"another caller was told {first!r}: {process}")

    def await_exits(self):
        def have_ended():
            self.wake()
            self.judge_exits()
            return not self.callers

        eventually(f"{[caller.process.name for caller in self.callers]} end", have_ended)

    def play_round(self):
        self.decided, self.verdicts, self.has_crashed = set(), {}, False
        self.hold_transaction()
        for _ in range(2):
            self.start_caller()
        events = [self.hold_transaction] * 8 + [self.start_caller, self.send_signal, self.wake] * 3
        events = self.random.choices(events, k=self.random.randint(2, 4))
        if self.has_outages:
            events.insert(self.random.randint(1, 3), self.random.choice([self.terminate_sessions, self.restart_server]))
        for event in events:
            for _ in range(self.random.choice([1, 4, 10])):
                time.sleep(0.02)
                self.judge_exits()
            event()
        self.app("COMMIT")
        self.await_exits()
        # What a killed caller has begun continues on the server.
        sessions = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'"
        eventually("only our sessions are left", lambda: self.sql(sessions) == "2")
        for file in sorted(self.files.keys() - self.decided):
            self.callers.append(Caller(self, file, self.flags, 0))
            self.await_exits()

    def leave_invalid_index(self):
        """Somebody's concurrent build has timed out behind an open write, perhaps on a partition."""
        name, statement = self.random.choice([it for changes in self.files.values() for it in changes.items()])
        if "INDEX" not in statement:
            return
        table, index = ("users", name) if self.shape == "plain" else ("users_1", "by_hand")
        self.history.note(f"an invalid index is left on {table}")
        self.app("BEGIN; LOCK users IN ROW EXCLUSIVE MODE")
        concurrent = statement.replace(f"INDEX {name} ON users", f"INDEX CONCURRENTLY {index} ON {table}")
        self.sql(concurrent, tolerated="lock timeout")
        if self.shape != "plain" and self.random.random() < 0.7:
            # The plain statement adopts the invalid part, and that with ONLY has no parts.
            statement = statement.replace(" ON ", self.random.choice([" ON ", " ON ONLY "]))
            self.history.note(statement)
            self.app(f"COMMIT; {statement}")


def play(template, history):
    service = Service(history, template)
    finished = set()
    if service.can_fail and history.random.random() < 0.4:
        history.note("two rows prevent the change")
        service.sql(OFFENDERS)
        service.has_offenders, service.flags = True, history.random.choice([[], ["--keep-partitions"]])
        history.note(f"the callers have the flags {service.flags}")
        service.play_round()
        found = service.list_objects()
        is_removed = all(valid == "t" for _, valid, _ in found.values())
        require(is_removed, f"the failure has left an unfinished object: {found}")
        finished = set(found.values())
        whole = {definition for (table, _), (_, _, definition) in found.items() if table == "users"}
        parts = {definition for _, _, definition in finished} - whole
        require(service.flags or not parts, f"the failure has left finished partitions: {found}")
        service.sql("SET lock_timeout = 0; DELETE FROM users WHERE id < 0; SET lock_timeout = '200ms'")
        service.has_offenders, service.flags = False, ["--retry"]
    elif history.random.random() < 0.4:
        service.leave_invalid_index()
    service.play_round()
    found, plain = (
        sorted((table, *facts[1:]) for (table, _), facts in objects.items())
        for objects in (service.list_objects(), service.plain)
    )
    require(found == plain, f"the tables have {found}, and not {plain}")
    require(finished <= set(service.list_objects().values()), f"some of {finished} were built again")
    public = "FROM pg_class WHERE relnamespace = 'public'::regnamespace"
    service.sql(f"SET lock_timeout = 0; SELECT bt_index_check(oid, true) {public} AND relkind = 'i'")
    left = service.sql(f"""SELECT relname {public} AND relkind = 'r' AND relname !~ '^(users|scores)'
        UNION ALL SELECT description FROM pg_description WHERE classoid = 'pg_constraint'::regclass""")
    require(not left, f"a table or a comment is left: {left}")
    require("deadlock detected" not in service.server.log.read_text(), "the server has found a deadlock")


if __name__ == "__main__":
    with create_template() as folder:
        main(functools.partial(play, folder))
