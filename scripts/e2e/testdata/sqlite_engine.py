"""An engine that inserts a row for each POST /doc/MODE/ROW into FOLDER/MODE/data.sqlite, where MODE is a journal mode.

Its sessions end after three idle seconds, and it closes a database with the last one. Usage: sqlite_engine.py ADDRESS FOLDER
"""

import sqlite3
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Lock

lock = Lock()
databases: dict[str, sqlite3.Connection] = {}
used: dict[str, float] = {}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.reply(200 if self.path == "/" else 404)

    def do_POST(self) -> None:
        if not self.path.startswith("/doc/"):
            self.reply(404)
            return
        mode, row = self.path.split("/")[2:]
        with lock:
            if mode not in databases:
                databases[mode] = sqlite3.connect(f"{sys.argv[2]}/{mode}/data.sqlite", isolation_level=None, check_same_thread=False)
                databases[mode].executescript(f"PRAGMA journal_mode={mode}; CREATE TABLE IF NOT EXISTS t(id UNIQUE, filler)")
            databases[mode].execute("INSERT INTO t VALUES (?, randomblob(900))", (row,))
            used[mode] = time.monotonic()
        self.reply(200)

    def reply(self, status: int) -> None:
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()


class Server(ThreadingHTTPServer):
    request_queue_size = 64

    def service_actions(self) -> None:
        with lock:
            for mode in [m for m in databases if time.monotonic() - used[m] > 3]:
                databases.pop(mode).close()


host, port = sys.argv[1].split(":")
Server((host, int(port)), Handler).serve_forever()
