"""Counts what users lose at the floating address during an event.

    events.py count FILE BALANCER EVENT APPLICATION   prints a line when the users work, and appends their counts to FILE at the next input
    events.py compute FILE BALANCER EVENT             runs a long report on a server of busy, and appends its users' counts to FILE
    events.py compare FILE                            prints the counts, and fails if usher has lost more than HAProxy
"""

import http.client
import json
import math
import pathlib
import socket
import sys
import threading
import time
from contextlib import closing

from websockets.exceptions import WebSocketException
from websockets.sync.client import ClientConnection, connect

ADDRESS: tuple[str, int] = ("10.0.0.100", 8080)
SERVERS: dict[str, int] = {"pair": 2, "named": 2, "single": 1}
USERS_PER_SERVER: int = 4
PAUSE: float = 0.5  # between the requests of a user, and between new users
PATIENCE: float = 60
STUCK_AFTER: float = 5  # without a page, when the event ends
KINDS: tuple[str, ...] = ("failed", "moved", "cut", "stuck")

# A request that a server has just accepted fails with any balancer.
IN_FLIGHT: int = 1
# The most that usher may lose, where that is not what HAProxy loses. docs/dev/benchmarks.md explains the differences.
LIMITS: dict[tuple[str, str], float] = {
    ("one server falls silent", "cut"): USERS_PER_SERVER,
    ("one name stops resolving", "moved"): USERS_PER_SERVER,
    ("one name stops resolving", "cut"): 0,
    ("one server computes", "failed"): math.inf,
    ("one server computes", "moved"): 0,
    ("one server computes", "cut"): 0,
    ("one freezes and loses power", "moved"): USERS_PER_SERVER,
    ("one freezes and loses power", "cut"): USERS_PER_SERVER,
    ("one freezes and loses power", "stuck"): 0,
    ("one server deadlocks", "moved"): math.inf,
    ("one server deadlocks", "stuck"): 0,
    ("one deadlocks, but sends 404", "moved"): math.inf,
    ("one deadlocks, but sends 404", "stuck"): 0,
    ("one holds a lock for 50 s", "moved"): 0,
    ("one holds a lock for 50 s", "stuck"): 0,
    ("one needs 5 s for everything", "moved"): 0,
    ("one needs 5 s for everything", "stuck"): 0,
}


class User:
    """A browser with its cookies. It opens a connection for each request, and repeats none."""

    def __init__(self, application: str, door: tuple[str, int] = ADDRESS) -> None:
        self.door: tuple[str, int] = door
        self.served: float = time.monotonic()
        self.host: str = f"{application}.example.com:8080"
        self.cookies: dict[str, str] = {}
        self.server: str = ""
        self.lost: dict[str, int] = dict.fromkeys(KINDS, 0)

    def headers(self) -> dict[str, str]:
        return {"Cookie": "; ".join(self.cookies.values()), "Accept": "text/html"}

    def load(self, method: str = "GET", patience: float = PATIENCE) -> bool:
        try:
            with closing(http.client.HTTPConnection(*self.door, timeout=patience)) as connection:
                connection.request(method, "/", headers={"Host": self.host, **self.headers()})
                response = connection.getresponse()
                server = response.read().decode()
        except (OSError, http.client.HTTPException):
            self.lost["failed"] += 1
            return False

        for cookie in response.headers.get_all("Set-Cookie", []):
            self.cookies[cookie.split("=")[0]] = cookie.split(";")[0]
        if response.status != 200:
            self.lost["failed"] += 1
            return False

        if self.server not in ("", server):
            self.lost["moved"] = 1
        self.server = server
        self.served = time.monotonic()
        return True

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

    regulars = list(users)
    while not done.wait(PAUSE):
        users.append(User(application))
        threads.append(threading.Thread(target=users[-1].load))
        threads[-1].start()

    for user in regulars:
        user.lost["stuck"] = int(time.monotonic() - user.served > STUCK_AFTER)
    for thread in threads:
        thread.join()
    return {kind: sum(user.lost[kind] for user in users) for kind in KINDS}


def compute() -> dict[str, int]:
    """One user runs a report and loads six pages, which fills the server's queue. Another keeps browsing there through the other node."""
    author = User("busy", ("10.0.0.1", 8080))
    if not author.load():
        sys.exit("the application busy does not respond")
    readers = (User("busy", ("10.0.0.2", 8080)) for _ in range(100))
    reader = next(user for user in readers if user.load() and user.server == author.server)

    done = threading.Event()
    threads = [threading.Timer(PAUSE, author.load) for _ in range(6)]
    threads.append(threading.Thread(target=reader.browse, args=(done,)))
    for thread in threads:
        thread.start()

    author.lost["cut"] = int(not author.load("POST", 4 * PATIENCE))
    done.set()
    for thread in threads:
        thread.join()

    time.sleep(8)  # Both balancers need up to six seconds to react.
    for user in author, reader:
        user.lost["stuck"] = int(not user.load())
    return {kind: author.lost[kind] + reader.lost[kind] for kind in KINDS}


def compare(rows: list[dict]) -> None:
    lost = {(row["balancer"], row["event"]): row for row in rows}
    worse = []
    print(f"{'failed / moved / cut / stuck':32}{'usher':20}HAProxy")
    for event in dict.fromkeys(row["event"] for row in rows):
        ours, theirs = lost["usher", event], lost["haproxy", event]
        print(f"{event:32}" + "".join(f"{' / '.join(str(row[kind]) for kind in KINDS):20}" for row in (ours, theirs)))
        for kind in KINDS:
            limit = LIMITS.get((event, kind), theirs[kind] + (IN_FLIGHT if kind == "failed" else 0))
            if ours[kind] > limit:
                worse.append(f"{event}: {ours[kind]} {kind}, want at most {limit}")

    if worse:
        sys.exit("FAILED: usher loses more than HAProxy when\n  " + "\n  ".join(worse))


if __name__ == "__main__":
    file = pathlib.Path(sys.argv[2])
    if sys.argv[1] in ("count", "compute"):
        counts = count(sys.argv[5]) if sys.argv[1] == "count" else compute()
        row = {"balancer": sys.argv[3], "event": sys.argv[4], **counts}
        with file.open("a") as out:
            print(json.dumps(row), file=out)
    else:
        compare([json.loads(line) for line in file.read_text().splitlines()])
