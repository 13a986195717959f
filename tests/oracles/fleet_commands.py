"""A command over many databases treats them as one fleet. The seed chooses the situation."""

import contextlib
import json
import sqlite3
import time

from harness import eventually, main, require

NOTES = "CREATE TABLE notes (id INTEGER PRIMARY KEY, body TEXT); INSERT INTO notes VALUES (1, 'milk'), (2, 'milk');"
TITLE = "ALTER TABLE notes ADD COLUMN title TEXT; UPDATE notes SET title = upper(body);"


def connect(history, name):
    return contextlib.closing(sqlite3.connect(history.folder / f"tenants/{name}.db", 60, isolation_level=None))


def execute(history, name, sql):
    with connect(history, name) as db:
        db.executescript(sql)


def read(history, name, sql="SELECT * FROM notes WHERE id = 1"):
    with connect(history, name) as db:
        return db.execute(sql).fetchone()


def prepare(history, files, names="abc"):
    for folder in "tenants", "steps":
        (history.folder / folder).mkdir(exist_ok=True)
    for name in names:
        execute(history, name, f"PRAGMA journal_mode = WAL; {NOTES}")
    for name, sql in files.items():
        (history.folder / name).write_text(sql)


def step(up, down=""):
    return f"-- migrate:up\n{up}\n-- migrate:down\n{down}\n"


def lines(process):
    return [json.loads(line) for line in process.stdout.splitlines()]


def deploy_title(history):
    prepare(history, {"steps/1_title.sql": step(TITLE, "ALTER TABLE notes DROP COLUMN title;")})
    history.run("run", "steps", "--db", "tenants", "--reversible").expect(0)


def require_titles(history):
    require(all(read(history, name) == (1, "milk", "MILK") for name in "abc"), "the deploy before is undone")


def rollback_after_a_failed_canary(history):
    deploy_title(history)
    prepare(history, {"steps/2_unique.sql": step("CREATE UNIQUE INDEX bodies ON notes (body);")}, "")
    history.run("run", "steps", "--db", "tenants", "--reversible", "--first", 1).expect(1)
    said = history.run("rollback", "steps", "--db", "tenants").expect(0).stdout
    require("2-unique, in 1 database" in said and "2 with nothing to do" in said, said)
    require_titles(history)


def repeated_rollback(history):
    deploy_title(history)
    prepare(history, {"steps/2_tags.sql": step("CREATE TABLE tags (name);", "DROP TABLE tags;")}, "")
    history.run("run", "steps", "--db", "tenants").expect(0)
    history.run("rollback", "steps", "--db", "tenants/a.db", "--db", "tenants/b.db", "--down").expect(0)
    # The only database that still has the second file cannot be read.
    last = history.folder / "tenants/c.db"
    whole = last.read_bytes()
    last.write_bytes(bytes(len(whole)))
    refused = history.run("rollback", "steps", "--db", "tenants", "--down").expect(2)
    require("because of tenants/c.db" in refused.stderr, refused)
    last.write_bytes(whole)
    summary = lines(history.run("rollback", "steps", "--db", "tenants", "--down", "--json").expect(0))[-1]
    require(summary["rolled_back"] == {"2-tags": 1}, summary)
    require_titles(history)


def rollback_of_different_groups(history):
    prepare(history, {"steps/1_title.sql": step(TITLE)})
    history.run("run", "steps", "--db", "tenants/a.db").expect(0)
    prepare(history, {"steps/2_tags.sql": step("CREATE TABLE tags (name);")}, "")
    history.run("run", "steps", "--db", "tenants", "--reversible", "--together").expect(0)
    refused = history.run("rollback", "steps", "--db", "tenants").expect(2)
    require("1-title and 2-tags in tenants/b.db" in refused.stderr, refused)
    require_titles(history)


def edit_during_a_run(history):
    prepare(history, {"steps/1_title.sql": TITLE})
    job = history.random.choice(["steps", "steps/1_title.sql"])
    with connect(history, "c") as locked:
        locked.execute("BEGIN IMMEDIATE")
        run = history.start("run", job, "--db", "tenants")
        eventually("the first is migrated", lambda: read(history, "a") == (1, "milk", "MILK"))
        (history.folder / "steps/1_title.sql").write_text(TITLE.replace("upper", "hex"))
        locked.execute("COMMIT")
        run.expect(0)
    require_titles(history)


def paused_large_database(history):
    prepare(history, {"title.sql": TITLE}, "abcz")
    execute(history, "z", "CREATE TABLE uploads AS SELECT zeroblob(9e6); INSERT INTO notes VALUES (3, 'busy')")
    pause = ["--pause-when", "SELECT count(*) > 2 FROM notes"]
    run = history.start("run", "title.sql", "--db", "tenants", "--threads", 2, "--json", *pause)
    eventually("the small ones are migrated", lambda: all(read(history, n)[-1] == "MILK" for n in "abc"))
    execute(history, "z", "DELETE FROM notes WHERE id = 3")
    threads = {line["db"]: line["usage"]["threads"] for line in lines(run.expect(0))[:-1]}
    require(threads == {"tenants/z.db": 2} | {f"tenants/{name}.db": 1 for name in "abc"}, threads)


def rows_and_warnings_name_their_database(history):
    prepare(history, {"json.sql": "UPDATE notes SET body = json(body) WHERE id = 1; /* open"})
    run = history.run("run", "json.sql", "--db", "tenants", "--skip-errors", "--left", "left", "--json").expect(0)
    paths = [f"tenants/{name}.db" for name in "abc"]
    left = map(json.loads, (history.folder / "left").read_text().splitlines())
    require(sorted(row["db"] for row in left) == paths, "the list lacks a database")
    require(all(f"WARN {path}: json.sql" in run.stderr for path in paths), run)
    warnings = lines(run)[-1]["warnings"]
    require(sum("json.sql" in warning["message"] for warning in warnings) == 1, run)
    require(all(sorted(warning["dbs"]) == paths for warning in warnings), run)


def plan_counts_large_databases(history):
    prepare(history, {"title.sql": TITLE}, map(str, range(60)))
    with connect(history, "0") as db:
        db.executemany("INSERT INTO notes (body) VALUES (?)", [("x" * 50,)] * 2880)
    rows = lines(history.run("plan", "title.sql", "--db", "tenants", "--json").expect(0))[-1]["rows"]
    require(2700 <= rows <= 3300, f"plan expects {rows} of 3000 rows")


def stopping_as_asked_is_no_failure(history):
    prepare(history, {"title.sql": TITLE + "ALTER TABLE notes DROP COLUMN body;"})
    run = history.run("run", "title.sql", "--db", "tenants", "--prepare", "--first", 1, "--json").expect(4)
    require((lines(run)[-1]["files_staged"], lines(run)[-1]["files_failed"]) == (3, 0), run)


def rate_holds_across_databases(history):
    prepare(history, {"title.sql": TITLE})
    began = time.monotonic()
    run = history.run("run", "title.sql", "--db", "tenants", "--bytes-per-second", "512KiB", "--json").expect(0)
    written = sum(line["bytes_written"] for line in lines(run)[:-1])
    require(written <= (time.monotonic() - began) * (512 << 10), f"{written} bytes were written too fast")


def history_of_a_tool(history):
    prepare(history, {"steps/1_auto.sql": step(NOTES), "steps/2_auto.sql": step(TITLE)})
    for name in "abc":
        execute(history, name, "CREATE TABLE schema_migrations (version); INSERT INTO schema_migrations VALUES ('1')")
    run = history.run("run", "steps", "--db", "tenants", "--json").expect(0)
    require((len(lines(run)), lines(run)[-1]["rows"]) == (4, 6), run)
    again = history.run("run", "steps", "--db", "tenants", "--json").expect(0)
    require(lines(again)[-1]["files_unchanged"] == 3, again)
    prepare(history, {"steps/3_auto.sql": step("CREATE TABLE tags (name);")}, "d")
    said = history.run("status", "steps", "--db", "tenants").expect(4).stdout
    require("1-auto has not started" in said and "3-auto has not started" in said, said)


SITUATIONS = [
    rollback_after_a_failed_canary,
    repeated_rollback,
    rollback_of_different_groups,
    edit_during_a_run,
    paused_large_database,
    rows_and_warnings_name_their_database,
    plan_counts_large_databases,
    stopping_as_asked_is_no_failure,
    rate_holds_across_databases,
    history_of_a_tool,
]


def play(history):
    SITUATIONS[history.seed % len(SITUATIONS)](history)


if __name__ == "__main__":
    main(play)
