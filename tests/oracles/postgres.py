"""A temporary PostgreSQL server, sessions through psql, and a relay that disturbs one client's connections."""

import contextlib
import os
import pwd
import select
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
from pathlib import Path

from harness import eventually, require

PROGRAMS = Path(subprocess.check_output([Path(__file__).parents[2] / "tools/postgres"], text=True).strip())
SETTINGS = ["fsync=off", "listen_addresses=", "port=5432", "autovacuum=off", "jit=off", "shared_buffers=4MB"]
SETTINGS += ["max_connections=30", "max_worker_processes=0", "max_logical_replication_workers=0"]
# The server refuses to run as root.
NOBODY = pwd.getpwnam("nobody")
OWNER = dict(user=NOBODY.pw_uid, group=NOBODY.pw_gid, extra_groups=[]) if os.geteuid() == 0 else {}


@contextlib.contextmanager
def create_template():
    """Runs `initdb` once, and yields a folder that each server copies."""
    default = Path(tempfile.gettempdir())
    is_open = all(folder.stat().st_mode & 1 for folder in [default, *default.parents])
    with tempfile.TemporaryDirectory(prefix="dotfill-postgres-", dir=default if is_open else "/tmp") as folder:
        if OWNER:
            os.chown(folder, NOBODY.pw_uid, NOBODY.pw_gid)
        flags = ["-A", "trust", "-U", "postgres", "--no-sync", "--locale=C", "-E", "UTF8", "--wal-segsize=1"]
        subprocess.check_output([PROGRAMS / "initdb", *flags, "template"], cwd=folder, **OWNER)
        # The databases template0 and template1 are two thirds of the files, and no history opens them.
        for database in sorted(Path(folder).glob("template/base/*"), key=lambda path: int(path.name))[:2]:
            shutil.rmtree(database)
        yield Path(folder) / "template"


class Server:
    def __init__(self, history, template):
        self.folder, self.log = template.with_name(str(history.seed)), history.logs / "server.log"
        subprocess.check_call(["cp", "-pR", template, self.folder])
        history.cleanup.callback(shutil.rmtree, self.folder)
        history.cleanup.callback(self.stop, signal.SIGQUIT)
        self.sessions = []
        self.start()

    def start(self):
        command = [PROGRAMS / "postgres", "-D", ".", "-k", self.folder, "--log_statement=ddl"]
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(
                command + [f"--{setting}" for setting in SETTINGS], cwd=self.folder, stdout=log, stderr=log, **OWNER
            )

        def is_ready():
            require(self.process.poll() is None, f"the server has ended: {self.log.read_text()[-2000:]}")
            with contextlib.suppress(FileNotFoundError):
                return "ready" in (self.folder / "postmaster.pid").read_text().split()

        eventually("the server is ready", is_ready)

    def stop(self, number):
        self.process.send_signal(number)
        self.process.wait()
        while self.sessions:
            self.sessions.pop().communicate()

    def open_session(self):
        """Returns a function that runs SQL in one session, and returns its output and errors."""
        command = [PROGRAMS / "psql", "-XqAt", "-h", self.folder, "-p", "5432", "-U", "postgres", "postgres"]
        psql = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )
        self.sessions.append(psql)

        def run(sql, tolerated=None):
            print(f"{sql};\n\\echo END", file=psql.stdin, flush=True)
            output = ""
            while (line := psql.stdout.readline()) != "END\n":
                require(line, f"psql has ended: {output}")
                output += line
            require("ERROR" not in output or tolerated and tolerated in output, f"{sql}: {output}")
            return output.strip()

        return run


class Relay:
    """Forwards connections to the server. `on_request(bytes)` may return "request" or "reply", which is then lost."""

    def __init__(self, server, on_request):
        self.server, self.on_request = server, on_request
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"postgres://postgres@127.0.0.1:{self.listener.getsockname()[1]}/postgres?sslmode=disable"

    def start(self):
        threading.Thread(target=self.accept, daemon=True).start()

    def close(self):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.forward, args=[self.listener.accept()[0]], daemon=True).start()

    def forward(self, client):
        with contextlib.suppress(OSError), client, socket.socket(socket.AF_UNIX) as server:
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            server.connect(str(self.server.folder / ".s.PGSQL.5432"))
            while True:
                source = select.select([client, server], [], [])[0][0]
                data = source.recv(65536)
                lost = self.on_request(data) if data and source is client else None
                if lost != "request":
                    (server if source is client else client).sendall(data)
                if lost or not data:
                    return
