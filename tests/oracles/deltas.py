"""Deltas and repair between replicas that write meanwhile, with chains that are cut, repeated or late (page `deltas`).

The seed chooses, in turn, a column or a set, in plain tables or on cr-sqlite.

- A chain has the derived value of every row that was neither a user's nor written during the export.
- After a whole chain, `apply` has stored those values, and the orphans whose rows have arrived. It stores no other
  value, keeps what users have written or deleted, and makes no change record.
- A cut chain never counts as applied, and a damaged folder changes nothing.
- A follower keeps a replica up to date, and a repair makes it equal to what the clients have written.
"""

import collections
import contextlib
import json
import shutil

from beside import accompany, complete, interrupt, pace, transaction
from harness import Process, eventually, main, require
from replicas import Fleet, Replica

# In a set of the (life, value) pairs that a row may get: it may also get none.
NOTHING = (None, None)


def is_applied(process: Process) -> bool:
    """Whether `apply` has stored a whole chain. It exits with 4 if rows still lack their present value."""
    return process.code == 0 or process.code == 4 and "the deltas are applied, but" in process.stdout


def no_offers():
    return collections.defaultdict(lambda: {NOTHING})


@contextlib.contextmanager
def watching(replica, watcher):
    replica.watchers.append(watcher)
    yield
    replica.watchers.remove(watcher)


class Scene:
    """Replica `a` derives and exports, and `b` applies."""

    def __init__(self, history):
        self.history, self.random, self.fleet = history, history.random, Fleet(history)
        self.kind = self.fleet.kind
        self.role = self.random.choice(["fed", "fed", "without source", "without source", "deriving", "closed"])
        self.fleet.description += f", b is {self.role}"
        # A closed plain table has no record of users' writes: any value may count as a user's.
        self.guesses_owners = self.role == "closed" and not (self.fleet.is_set or self.fleet.is_replicated)
        if self.guesses_owners:
            self.kind.users_may_empty = False
        self.a, self.b = Replica(self.fleet, "a.db"), Replica(self.fleet, "b.db", self.role != "without source")
        self.chains, self.orphans, self.dirty = {}, no_offers(), set()
        # All versions of each row that a chain may have. Only a complete apply must end with the last.
        self.versions = {}
        self.a.watchers.append(self.dirty.add)
        rows = self.random.sample(range(self.fleet.size), self.fleet.size)
        self.insert(rows[8:])
        self.b.receive(self.a)
        self.insert(rows[:8])
        if self.role in ("deriving", "closed"):
            self.run(self.b, "run", "job.toml", *self.fleet.flags, *["--close"] * (self.role == "closed"))

    def insert(self, rows):
        with transaction(self.history, self.a.db):
            for n in rows:
                self.a.put(n)

    def run(self, replica, *arguments, codes=(0,)):
        process = self.history.run(*arguments, "--db", replica.name)
        self.expect(process, *codes)
        replica.observe()
        return process

    def expect(self, process, *codes):
        require(process.code in codes, f"expected an exit code in {codes}: {process}{self.fleet.description}")

    def job_flags(self, replica):
        return ["--db", replica.name, *self.fleet.flags, *pace(self.history, self.fleet.size * (1 + self.fleet.is_set))]

    def write_a(self):
        a = self.a
        a.step([a.put] * 6 + [a.edit, a.edit, a.save, a.delete, a.recreate, lambda _: a.merge(self.b, False)])

    def write_b(self):
        b = self.b
        b.step([b.edit] * 5 + [b.save] * 3 + [b.delete, lambda _: b.merge(self.a, True)])

    def write_both(self):
        self.a.writes_left, self.b.writes_left = 20, 4
        for _ in range(self.random.randrange(8)):
            self.write_a()
            self.write_b()

    def derive(self):
        self.run(self.a, "run", "job.toml", *self.fleet.flags)
        self.dirty.clear()

    def is_managed(self, replica, n):
        return replica.has(n) and (self.fleet.is_set or not replica.edits_of(n))

    def export(self):
        a, name, offers = self.a, f"chain{len(self.chains)}", no_offers()
        is_run = self.random.random() < 0.6
        if not is_run:
            self.derive()
            self.write_both()

        def offer(n):
            if self.is_managed(a, n):
                offers[n].add((a.lives[n], a.derived(n)))

        for n in list(a.lives):
            offer(n)
        a.writes_left = self.random.choice([5, 30])
        with watching(a, offer):
            if is_run:
                self.dirty.clear()
            command = ["run", "job.toml", *self.job_flags(a)] if is_run else ["export", "job", "--db", a.name]
            process = self.history.start(*command, "--deltas", name)
            self.write_a()
            while accompany(self.history, process, a.db, self.write_a, is_run) and not self.is_complete(name):
                self.write_a()
                if self.random.random() < 0.4:
                    self.derive()
                process = self.history.start(*command, "--deltas", name)
        require(self.is_complete(name), f"the chain has no manifest: {process}{self.fleet.description}")
        a.observe()
        self.versions[name] = offers.copy()
        for n, stored in self.kind.read_stored(a).items():
            # Saving an unchanged source makes the row dirty again, which its value does not show.
            is_derived_meanwhile = is_run and stored == a.derived(n) != self.kind.empty and n not in a.saved_last
            if self.is_managed(a, n) and (n not in self.dirty or is_derived_meanwhile):
                offers[n] = {(a.lives[n], a.derived(n))}
        self.chains[name] = offers
        return name

    def is_complete(self, name):
        return any((self.history.folder / name).glob("*manifest.dotfill"))

    def files(self, name):
        return sorted((self.history.folder / name).glob("*.dotfill"))

    def deliver(self, files):
        folder = self.history.folder / "inbox"
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        for file in files:
            shutil.copy(file, folder)

    def apply_damaged(self, name):
        self.deliver(self.files(name))
        file = self.random.choice(self.files("inbox")[:-1])
        data = bytearray(file.read_bytes())
        place = self.random.randrange(len(data))
        data[place] ^= 1 << self.random.randrange(8)
        file.write_bytes(self.random.choice([data, data[:place]]))
        version = self.b.db.execute("PRAGMA data_version").fetchone()
        self.run(self.b, "apply", "inbox", *self.fleet.flags, codes=(1, 2))
        require(self.b.db.execute("PRAGMA data_version").fetchone() == version, "a damaged folder was applied")

    def start_apply(self, name, is_cut):
        history, files, flags = self.history, self.files(name), self.job_flags(self.b)
        history.note(f"{name} has {len(files)} files{', and is cut' * is_cut}")
        if self.random.random() < 0.7:
            self.deliver(files[: self.random.randrange(1, len(files))] if is_cut else files)
            return history.start("apply", "inbox", *flags), [4]
        data = b"".join(file.read_bytes() for file in files)
        (history.folder / "stream").write_bytes(data[: self.random.randrange(len(data))] if is_cut else data)
        command = ["sh", "-c", 'exec "$@" < stream', "sh", history.program, "apply", "-", *map(str, flags)]
        history.processes.append(Process(f"p{len(history.processes)}", command, history.folder, history.logs, {}))
        history.note(f"{history.processes[-1].name}: dotfill apply -")
        return history.processes[-1], [1, 2, 4]

    def apply(self, name, is_cut=False):
        """Returns whether the chain was applied completely."""
        b, lives = self.b, self.b.lives.copy()
        before = self.kind.read_stored(b) if self.kind.exists(b) else {}
        own = collections.defaultdict(set, {n: {b.derived(n)} for n in lives})
        b.writes_left = self.random.choice([0, 6, 20])
        records = b.records() if self.fleet.is_replicated and not b.writes_left else None
        with watching(b, lambda n: own[n].add(b.derived(n))):
            process, codes = self.start_apply(name, is_cut)
            if not accompany(self.history, process, b.db, self.write_b):
                self.expect(process, *(codes if is_cut else [0, 4]))
                require(is_applied(process) != is_cut, f"apply misjudges whether the chain is whole: {process}")
        b.observe()
        require(records is None or set(b.records()) <= set(records), "apply has made a change record")
        is_complete = is_applied(process)
        self.history.counts["complete applies" if is_complete else "incomplete applies"] += 1
        for n in range(self.fleet.size + 15):
            offers = self.chains[name][n] | (set() if is_complete else self.versions[name][n])
            if NOTHING in offers or not is_complete:
                offers = (offers - {NOTHING}) | self.orphans[n]
            is_certain = is_complete and lives[n] == b.lives[n]
            if b.has(n) and (is_complete or not self.fleet.is_set):
                at_first = self.kind.empty if self.fleet.is_set else b.first_shown[n, b.lives[n]]
                former = before.get(n, self.kind.empty) if lives[n] == b.lives[n] else at_first
                self.check_row(n, offers if is_certain else offers | self.orphans[n] | {NOTHING}, former, own[n])
            if not is_certain or (b.lives[n] and not b.has(n)):
                self.orphans[n] = self.orphans[n] | offers | {NOTHING}
            elif b.has(n):
                self.orphans[n] = {offer for offer in offers if (offer[0] or 0) > b.lives[n]} | {NOTHING}
            else:
                self.orphans[n] = offers
        return is_complete

    def check_row(self, n, offers, former, own):
        b, values = self.b, set()
        if self.fleet.is_set and self.role == "deriving":
            return
        for life, value in offers:
            is_other_life = life not in (None, b.lives[n])
            if life is None or is_other_life:
                values.add(former)
            if self.fleet.is_set and is_other_life:
                # A plain table has no lives, so it may take the elements that it has not seen deleted.
                values.add(self.kind.empty if self.fleet.is_replicated else value & b.shown[n])
            elif life is not None:
                values.add(value)
        if self.fleet.is_set and b.lives[n] > 1 and former in values:
            values.add(former & b.shown[n])
        if self.guesses_owners and former != self.kind.empty:
            values.add(former)
        if self.role == "deriving":
            values = own | (values if former == self.kind.empty else {former})
        is_right = any(self.kind.fits(b.shown[n], value, b.edits_of(n)) for value in values)
        self.fleet.require(is_right, n, f"apply has left a wrong value\nexpected one of {values}")

    def wrong_rows(self, replica):
        shown = self.kind.read(replica) if self.kind.exists(replica) else replica.shown
        return [n for n, value in shown.items() if not self.kind.fits(value, replica.derived(n), replica.edits_of(n))]

    def require_right(self, replica, when):
        replica.observe()
        for n in self.wrong_rows(replica):
            self.fleet.require(False, n, f"{replica.name} is wrong {when}")

    def settle(self):
        self.a.receive(self.b, takes_sources=False)
        self.b.receive(self.a)

    def follow(self):
        """Rows reach `b` before their values do, or after them. Either follower may be killed."""
        history, a, b = self.history, self.a, self.b
        commands = [["run", "job.toml", "--deltas", "live", *self.job_flags(a)], ["apply", "live", *self.job_flags(b)]]
        followers = []

        def are_alive():
            for process in followers:
                self.expect(process, None)
            return True

        for command in commands:
            followers.append(history.start(*command, "--follow"))
            eventually("the chain has begun", lambda: are_alive() and self.files("live"))
        recreated = set()
        for _ in range(2):
            lives = b.lives.copy()
            self.write_both()
            if self.random.random() < 0.5 and are_alive():
                index = self.random.randrange(2)
                interrupt(history, followers[index])
                self.write_both()
                followers[index] = history.start(*commands[index], "--follow")
            self.settle()
            # A value that overtakes its row's new life goes to the former one, and needs a repair.
            recreated.update(n for n, life in b.lives.items() if 0 < lives[n] < life)
            eventually("b is up to date", lambda: are_alive() and recreated.issuperset(self.wrong_rows(b)))
        for process in followers:
            interrupt(history, process)
        self.expect(history.run(*commands[0]), 0)
        applied = history.run(*commands[1])
        self.expect(applied, *([0, 4] if recreated else [0]))
        require(is_applied(applied), f"the followed chain is not applied: {applied}")
        history.counts["followed chains with rows to repair"] += applied.code == 4
        history.counts["followed chains"] += 1

    def compare(self):
        """Returns the rows in which `verify` finds the replicas different."""
        # A replica that does not derive may have dirty rows that hold the right values.
        codes = (0, 1, 3) if self.role == "deriving" else (0, 1, 3, 4)
        process = self.run(self.b, "verify", "job", "--against", self.a.name, "--diff", "diff.jsonl", codes=codes)
        require(process.code != 4 or "apply newer deltas" in process.stdout, f"verify names no remedy: {process}")
        keys = [json.loads(line)["key"] for line in (self.history.folder / "diff.jsonl").read_text().splitlines()]
        require(bool(keys) == (process.code in (1, 3)), f"the exit code does not fit the differences: {process}")
        return [n for n in self.b.lives if list(self.fleet.key_of(n)) in keys]

    def send_differences(self, name):
        self.run(self.a, "export", "job", "--only", "diff.jsonl", "--deltas", name)
        self.run(self.b, "apply", name, *self.fleet.flags)
        self.history.counts[name] += 1
        return self.compare()

    def repair(self):
        a, b = self.a, self.b
        self.settle()
        self.derive()
        self.require_right(a, "after run")
        if self.role == "deriving":
            self.run(b, "run", "job.toml", *self.fleet.flags)
        differing = self.compare()
        if differing and self.role != "deriving":
            differing = self.send_differences("repair")
            # That has also stored the orphans of earlier chains, which may be out of date.
            if differing and all(self.orphans[n] != {NOTHING} for n in differing):
                differing = self.send_differences("second-repair")
        self.require_right(b, "after the repair")
        self.settle()
        require(a.shown == b.shown, f"the replicas differ: {a.shown.items() ^ b.shown.items()}")
        for n in differing:
            self.fleet.require(False, n, "verify finds a difference between equal replicas")

    def export_from_b(self):
        """Returns how many rows were skipped as dirty."""
        shutil.rmtree(self.history.folder / "relayed", ignore_errors=True)
        process = self.run(self.b, "export", "job", "--deltas", "relayed", "--json", codes=(0, 4))
        dirty = process.json()["rows_dirty"]
        self.expect(process, 4 if dirty else 0)
        return dirty

    def relay(self):
        """A third replica joins, and gets its values from the second before it has any row."""
        c = Replica(self.fleet, "c.db", self.b.has_source)
        if self.export_from_b():
            # The application has written rows since the last apply. This is the manual's remedy.
            self.run(self.a, "export", "job", "--deltas", "newer")
            self.run(self.b, "apply", "newer", *self.fleet.flags)
            require(not self.export_from_b(), "rows are still dirty after an apply")
            self.history.counts["repeated exports"] += 1
        (self.history.folder / "none.jsonl").touch()
        self.run(self.b, "export", "job", "--only", "none.jsonl", "--deltas", "empty")
        for name in ("relayed", "empty"):
            self.run(c, "apply", name, *self.fleet.flags)
            c.receive(self.b)
        self.require_right(c, "after it has joined")

    def take_over(self):
        self.write_both()
        self.settle()
        self.expect(complete(self.history, ["run", "job.toml", *self.job_flags(self.b)], self.b.db, self.write_b), 0)
        self.run(self.b, "run", "job.toml", *self.fleet.flags)
        self.require_right(self.b, "after its own run")

    def close(self):
        """A row arrives after the last chain, so `close` must refuse if that lacks a value."""
        self.insert([self.fleet.size + 15])
        self.settle()
        is_wrong = bool(self.wrong_rows(self.b))
        process = self.run(self.b, "close", "job", *self.fleet.flags, codes=(0, 2))
        require(process.code or not is_wrong, "close has accepted a row without its value")
        require(
            is_wrong or not process.code or "orphans" in process.stderr, f"close refuses without a cause: {process}"
        )

    def roll_back(self):
        b = self.b
        self.run(b, "rollback", "job", *self.fleet.flags)
        for n, value in b.shown.items():
            self.fleet.require(
                self.kind.fits(value, self.kind.empty, b.edits_of(n)), n, "the rollback has left a value"
            )


def play(history):
    rng, scene = history.random, Scene(history)
    is_fed = scene.role in ("fed", "without source")
    follows = is_fed and rng.random() < 0.3
    endings = [scene.relay] + [scene.take_over, scene.close] * (scene.role == "fed")
    ending = rng.choice(endings + [scene.roll_back] * (is_fed and not scene.fleet.is_set))
    for _ in range(2):
        newest = scene.export()
        for _ in range(rng.randrange(3)):
            name = rng.choice([newest, *scene.chains])
            if rng.random() < 0.15:
                scene.apply_damaged(name)
            scene.apply(name, is_cut=rng.random() < 0.3)
            scene.write_both()
    name = rng.choice(list(scene.chains))
    while not scene.apply(name):
        scene.write_both()
    if follows:
        scene.follow()
    if not scene.guesses_owners:
        scene.write_both()
        scene.repair()
        ending()


if __name__ == "__main__":
    main(play)
