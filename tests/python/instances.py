"""Several instances that migrate at once all succeed, and each migration runs once."""

import contextlib
import json
import os
import random
import signal
import time
from typing import Any

from promise import LONG

#: DOTFILL_TEST_SEEDS="7 8" plays other histories. An odd seed has kills.
SEEDS = [int(seed) for seed in os.environ.get("DOTFILL_TEST_SEEDS", "").split()] or range(20 if LONG else 2)
PACE = json.dumps({"rows_per_second": 1500, "batch_rows_max": 50, "online_indexes": True})
INSTANCES = 3


class Instances:
    """Mixed into a scene of `Deploys`."""

    def start_instance(self: Any, number: int) -> Any:
        return self.start(*self.UP, OPTIONS=PACE, LOG=f"log{number}")

    def count_mails(self: Any) -> int:
        path = self.folder / "online.db.mail"
        return len(path.read_text()) if path.exists() else 0

    def play_instances(self: Any, seed: int) -> None:
        dice = random.Random(seed)
        self.copy("first.db", "online.db")
        self.make_twin()
        (self.folder / "online.db.mail").unlink(missing_ok=True)
        self.rows(f"PRAGMA journal_mode = {dice.choice(['WAL', 'WAL', 'DELETE'])}")
        operations = dice.sample([self.DOUBLE, self.INDEX, self.CHANGE, self.LOOP, self.EACH, self.REPEATABLE], 3)
        for number, operation in enumerate(operations, 2):
            self.numbered(number, operation, self.MAIL)

        processes = []
        for number in range(INSTANCES):
            processes.append(self.start_instance(number))
            time.sleep(dice.choice([0, 0, dice.random() / 2]))
        killed = []
        for _ in range(seed % 2 * dice.randint(1, 2)):
            mails = dice.randint(1, len(operations))
            while self.count_mails() < mails and any(process.is_alive() for process in processes):
                time.sleep(0.005)
            time.sleep(dice.random() / 5)
            killed += self.kill_holder(processes, dice.choice([os.kill, os.killpg]))
            processes.append(self.start_instance(len(processes)))

        for number, process in enumerate(processes):
            if process not in killed:
                self.finish(process, log=f"log{number}")
        # The last kill may have come after the last migration, and have left its copies.
        self.python(*self.UP)
        self.assertIn(self.count_mails(), range(len(operations), len(operations) * (1 + len(killed)) + 1))
        self.python(*self.UP, DB="alone.db")
        # Knex gives each command another batch number.
        self.assertEqual(self.dump("online.db", "knex_migrations"), self.dump("alone.db", "knex_migrations"))
        self.assertEqual(list(self.folder.glob("online.db-dotfill*")), [])

    def kill_holder(self: Any, processes: list[Any], kill: Any) -> list[Any]:
        """Kills the instance that has the turn, with or without its dotfill."""
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            pid = (self.folder / "online.db-dotfill-turn").read_text()
            for process in processes:
                if str(process.pid) == pid and process.is_alive():
                    kill(process.pid, signal.SIGKILL)
                    process.join()
                    return [process]
        return []

    def test_instances_with_random_starts_and_kills_run_each_migration_once(self: Any) -> None:
        self.shrink()
        self.copy("online.db", "first.db")
        for seed in SEEDS:
            with self.subTest(seed=seed):
                self.play_instances(seed)

    def test_instances_create_a_new_database_together(self: Any) -> None:
        self.numbered(2, self.INDEX, self.MAIL)
        for db in ("online.db", "alone.db"):
            (self.folder / db).unlink()
        for number, process in enumerate([self.start_instance(number) for number in range(INSTANCES)]):
            self.finish(process, log=f"log{number}")
        self.assertEqual(self.count_mails(), 1)
        self.python(*self.UP, DB="alone.db")
        self.assert_same_as_alone()
