"""Counts what users lose at the floating address during an event.

    events.py count FILE BALANCER EVENT APPLICATION   prints a line when the users work, and appends their counts to FILE at the next input
    events.py compare FILE                            prints the counts, and fails if usher has lost more than HAProxy
"""

import http.client
import json
import pathlib
import socket
import sys
import threading
import time
from contextlib import closing

from websockets.exceptions import WebSocketException
from websockets.sync.client import ClientConnection, connect

ADDRESS: tuple[str, int] = ("10.0.0.100", 8080)
SERVERS: dict[str, int] = {"pair": 2, "single": 1}
USERS_PER_SERVER: int = 4
PAUSE: float = 0.5  # between the requests of a user, and between new users
PATIENCE: float = 60
KINDS: tuple[str, ...] = ("failed", "moved", "cut")

# A request that a server has just accepted fails with any balancer.
IN_FLIGHT: int = 1
# The differences that docs/serve/from-nginx-or-haproxy.md explains, with the most that usher may lose.
EXPLAINED: dict[tuple[str, str], int] = {("one server falls silent", "cut"): USERS_PER_SERVER}


class User:
    """A browser with its cookies. It opens a connection for each request, and repeats none."""

    def __init__(self, application: str) -> None:
        self.host: str = f"{application}.example.com:8080"
        self.cookies: dict[str, str] = {}
        self.server: str = ""
        self.lost: dict[str, int] = dict.fromkeys(KINDS, 0)

    def headers(self) -> dict[str, str]:
        return {"Cookie": "; ".join(self.cookies.values()), "Accept": "text/html"}

    def load(self) -> None:
        try:
            with closing(http.client.HTTPConnection(*ADDRESS, timeout=PATIENCE)) as connection:
                connection.request("GET", "/", headers={"Host": self.host, **self.headers()})
                response = connection.getresponse()
                server = response.read().decode()
        except (OSError, http.client.HTTPException):
            self.lost["failed"] += 1
            return

        for cookie in response.headers.get_all("Set-Cookie", []):
            self.cookies[cookie.split("=")[0]] = cookie.split(";")[0]
        if response.status != 200:
            self.lost["failed"] += 1
            return

        if self.server not in ("", server):
            self.lost["moved"] = 1
        self.server = server

    def browse(self, done: threading.Event) -> None:
        while not done.wait(PAUSE):
            self.load()

    def open(self) -> ClientConnection:
        sock = socket.create_connection(ADDRESS, PATIENCE)
        return connect(f"ws://{self.host}/socket", sock=sock, additional_headers=self.headers(), ping_interval=None, close_timeout=0.1)

    def chat(self, ws: ClientConnection, done: threading.Event) -> None:
        with ws:
            try:
                while not done.wait(PAUSE):
                    ws.send("hello")
                    ws.recv(PATIENCE)
            except (OSError, WebSocketException):
                self.lost["cut"] = 1


def arrive(application: str) -> list[User]:
    """Returns the same number of users on each server. It waits for servers that an earlier event has taken out of service."""
    users: list[User] = []
    deadline = time.monotonic() + 2 * PATIENCE
    while len(users) < USERS_PER_SERVER * SERVERS[application]:
        if time.monotonic() > deadline:
            sys.exit(f"new users of {application} do not reach all servers")
        user = User(application)
        user.load()
        if user.server and [other.server for other in users].count(user.server) < USERS_PER_SERVER:
            users.append(user)
        time.sleep(PAUSE / 5)
    return users


def count(application: str) -> dict[str, int]:
    users = arrive(application)
    done = threading.Event()
    threads = [threading.Thread(target=user.browse, args=(done,)) for user in users]
    threads += [threading.Thread(target=user.chat, args=(user.open(), done)) for user in users]
    threads.append(threading.Thread(target=lambda: (sys.stdin.readline(), done.set())))
    for thread in threads:
        thread.start()
        time.sleep(PAUSE / len(users))  # This spreads their requests evenly.
    print("ready", flush=True)

    while not done.wait(PAUSE):
        users.append(User(application))
        threads.append(threading.Thread(target=users[-1].load))
        threads[-1].start()

    for thread in threads:
        thread.join()
    return {kind: sum(user.lost[kind] for user in users) for kind in KINDS}


def compare(rows: list[dict]) -> None:
    lost = {(row["balancer"], row["event"]): row for row in rows}
    worse = []
    print(f"{'failed / moved / cut':32}{'usher':16}HAProxy")
    for event in dict.fromkeys(row["event"] for row in rows):
        ours, theirs = lost["usher", event], lost["haproxy", event]
        print(f"{event:32}" + "".join(f"{' / '.join(str(row[kind]) for kind in KINDS):16}" for row in (ours, theirs)))
        for kind in KINDS:
            limit = EXPLAINED.get((event, kind), theirs[kind] + (IN_FLIGHT if kind == "failed" else 0))
            if ours[kind] > limit:
                worse.append(f"{event}: {ours[kind]} {kind}, want at most {limit}")

    if worse:
        sys.exit("FAILED: usher loses more than HAProxy when\n  " + "\n  ".join(worse))


if __name__ == "__main__":
    file = pathlib.Path(sys.argv[2])
    if sys.argv[1] == "count":
        row = {"balancer": sys.argv[3], "event": sys.argv[4], **count(sys.argv[5])}
        with file.open("a") as out:
            print(json.dumps(row), file=out)
    else:
        compare([json.loads(line) for line in file.read_text().splitlines()])
