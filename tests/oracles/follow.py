"""`run --follow` beside old clients, with kills, and with writes while no process runs (page `in-place`).

- Each write of the job is what plain SQLite makes of the row as it is at that moment.
- A running follower, the next `run` and `close` each catch up: the plain file then finds nothing to do.
- A converted row whose source has changed since is converted again, or listed.
"""

import collections
import itertools
import time

from beside import complete, interrupt, pace
from harness import eventually, main, require
from shop import Lookups, Shop, Statement, changed_cells, with_cells

VALUES = {
    "total": ["price * qty", "gross", "qty * ifnull((SELECT rate FROM kinds WHERE kinds.id = items.kind), 1)"],
    "label": ["name || '!'", "name || ifnull(total, '')", "ifnull((SELECT title FROM kinds WHERE id = kind), name)"],
}


def choose_statements(rng):
    statements = []
    if rng.random() < 0.2:
        statements.append(Statement("UPDATE items SET name = upper(name) WHERE {} AND name GLOB '*[a-z]*'"))
    for column in rng.choice([["total"], ["label"], ["total", "label"], ["total", "label"]]):
        value = rng.choice(VALUES[column])
        condition = rng.choice(["IS NULL", f"IS NOT {value}"]) + rng.choice(["", "", " AND state = 'open'"])
        sql = f"UPDATE items SET {column} = {value} WHERE {{}} AND {column} {condition}"
        statements.append(Statement(sql, "kinds" in value))
    return statements


class Follower:
    def __init__(self, shop, statements):
        self.shop, self.statements, self.lookups = shop, statements, Lookups()
        self.has_begun = False
        # The new cells whose present value is the job's, and the items that may still need the job.
        self.filled, self.waiting = collections.defaultdict(set), set(shop.records)
        self.observe(shop.snapshot)

    def observe(self, snapshot):
        self.is_following = self.shop.has_foreign_triggers()
        self.has_begun |= self.is_following
        self.lookups.add(snapshot)
        if self.has_begun and not self.is_following:
            self.shop.writes_left = 0

    def application_wrote(self, tag, old, new, is_replaced):
        self.filled[tag] = set() if is_replaced else self.filled[tag] - changed_cells(old, new)
        self.waiting.add(tag)

    def job_wrote(self, tag, old, new):
        # Between two observations, the job may end one pass over the file and make another.
        twice = self.statements * 2
        choices = (choice for count in range(len(twice)) for choice in itertools.combinations(twice, count + 1))
        is_right = any(self.lookups.leads_to(choice, tag, old, new) for choice in choices)
        self.shop.require(is_right, tag, "no statement gives what the job has written")
        self.filled[tag] |= changed_cells(old, new) - {"items.name"}
        self.waiting.add(tag)

    def has_caught_up(self):
        self.shop.db.execute("BEGIN")
        self.shop.observe()
        self.shop.db.execute("COMMIT")
        for tag in sorted(self.waiting):
            record = self.shop.records[tag]
            if not self.lookups.leads_to(self.statements, tag, record, record):
                return False
            self.waiting.remove(tag)
        return True

    def require_caught_up(self):
        self.shop.require(self.has_caught_up(), min(self.waiting, default=None), "a row is not converted")

    def require_stale_rows_listed(self):
        listed = self.shop.read_left()
        for tag, record in self.shop.records.items():
            for cell in self.filled[tag] if tag not in listed and record.get("items.state") == "open" else []:
                is_fresh = self.lookups.leads_to(self.statements, tag, with_cells(record, {}, [cell]), record)
                self.shop.require(is_fresh, tag, "a stale row is not listed")


def follow(history, shop, arguments):
    rng, judge = history.random, shop.judge
    process = history.start("run", *arguments, "--follow", env={"DOTFILL_TEST_CLOCK_SPEED": "2"})

    def is_alive():
        require(process.code is None, f"the follower has ended: {process}{shop.description}")
        return True

    eventually("the file has begun", lambda: is_alive() and shop.has_foreign_triggers())
    for _ in range(rng.randrange(1, 3)):
        for _ in range(rng.randrange(3, 14)):
            shop.step()
            time.sleep(rng.choice([0.002, 0.01, 0.04]))
        if rng.random() < 0.6:
            eventually("the follower has caught up", lambda: is_alive() and judge.has_caught_up())
            history.counts["caught up while running"] += 1
    is_alive()
    interrupt(history, process)


def play(history):
    rng, shop = history.random, Shop(history)
    statements = choose_statements(rng)
    shop.write_file(statements)
    judge = shop.judge = Follower(shop, statements)
    arguments = ["job.sql", "--db", "app.db", *pace(history, shop.size)]
    for _ in range(rng.randrange(1, 3)):
        shop.writes_left = 60
        follow(history, shop, arguments)
        for _ in range(rng.randrange(5)):
            shop.step()
    history.run("run", *arguments, "--left", "left.jsonl").expect(0)
    judge.require_caught_up()
    judge.require_stale_rows_listed()
    shop.writes_left = 40
    for _ in range(rng.randrange(8)):
        shop.step()
    complete(history, ["close", *arguments], shop.db, shop.step).expect(0)
    judge.require_caught_up()
    shop.check_file()


if __name__ == "__main__":
    main(play)
