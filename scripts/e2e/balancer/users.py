"""Uses Shiny and Jupyter through the floating address, as browsers do.

    users.py arrive FILE              brings users to all four servers, and saves them in FILE
    users.py return FILE COMMAND...   runs the command while their WebSockets are open, and prints how soon all of them work again
"""

import http.client
import json
import pathlib
import pickle
import socket
import subprocess
import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from websockets.sync.client import ClientConnection, connect

ADDRESS: tuple[str, int] = ("10.0.0.100", 8080)
GOAL: float = 10
LIMIT: float = 4 * GOAL  # leaves room for a busy machine


class User:
    """A browser with its cookies. It remembers the process ID of the server that it reached first."""

    def __init__(self, app: str) -> None:
        self.app: str = app
        self.host: str = f"{app}.example.com:8080"
        self.cookies: dict[str, str] = {}
        self.page: str = "/"
        self.request("GET", self.page)
        if app == "jupyter":
            self.page = "/api/kernels/" + json.loads(self.request("POST", "/api/kernels"))["id"]
        with self.open() as ws:
            self.server: int = self.ask(ws, "import os; server = os.getppid()")

    def headers(self) -> dict[str, str]:
        return {"Cookie": "; ".join(self.cookies.values()), "Origin": f"http://{self.host}"}

    def request(self, method: str, path: str, timeout: float = LIMIT) -> bytes:
        with closing(http.client.HTTPConnection(*ADDRESS, timeout=timeout)) as connection:
            connection.request(method, path, headers={"Host": self.host, **self.headers()})
            response = connection.getresponse()
            for cookie in response.headers.get_all("Set-Cookie", []):
                self.cookies[cookie.split("=")[0]] = cookie.split(";")[0]
            if response.status >= 300:  # Only a gateway's error may pass. A 404 comes from a server that lacks the kernel.
                kind = ConnectionError if response.status >= 502 else RuntimeError
                raise kind(f"{self.host}{path}: status {response.status}")
            return response.read()

    def open(self) -> ClientConnection:
        path = "/websocket/" if self.app == "shiny" else f"{self.page}/channels?session_id={uuid.uuid4()}"
        sock = socket.create_connection(ADDRESS, LIMIT)
        return connect(f"ws://{self.host}{path}", sock=sock, additional_headers=self.headers(), open_timeout=LIMIT, close_timeout=0.1)

    def ask(self, ws: ClientConnection, code: str = "") -> int:
        """Returns the server's process ID. A kernel runs the code, and reads the ID from its variable."""
        if self.app == "shiny":
            ws.send(json.dumps({"method": "init", "data": {}}))
            while "process" not in (custom := json.loads(ws.recv(LIMIT)).get("custom", {})):
                pass
            return int(custom["process"])
        header = {"msg_id": str(uuid.uuid4()), "msg_type": "execute_request", "version": "5.3"}
        content = {"code": code, "silent": False, "user_expressions": {"server": "server"}}
        ws.send(json.dumps({"channel": "shell", "header": header, "parent_header": {}, "metadata": {}, "content": content}))
        while (reply := json.loads(ws.recv(LIMIT)))["msg_type"] != "execute_reply":
            pass
        return int(reply["content"]["user_expressions"]["server"]["data"]["text/plain"])

    def resume(self, since: float) -> float:
        """Reloads the page until it responds, checks the server, and returns the seconds that have passed."""
        while True:
            try:
                self.request("GET", self.page, timeout=1)
                break
            except OSError:
                if time.monotonic() - since > LIMIT:
                    raise
                time.sleep(0.1)
        with self.open() as ws:
            if self.ask(ws) != self.server:
                raise RuntimeError(f"a user of {self.app} has reached another server")
            return time.monotonic() - since


def arrive(app: str) -> list[User]:
    users = [User(app) for _ in range(4)]
    while len({user.server for user in users}) < 2:
        if len(users) == 16:
            sys.exit(f"all users of {app} are on one server")
        users.append(User(app))
    return users


def interrupt(users: list[User], command: list[str]) -> None:
    sockets = [user.open() for user in users]
    if [user.ask(ws) for user, ws in zip(users, sockets)] != [user.server for user in users]:
        sys.exit("a user has reached another server before the interruption")
    since = time.monotonic()
    subprocess.run(command, check=True)
    with ThreadPoolExecutor(len(users)) as pool:
        longest = max(pool.map(lambda user: user.resume(since), users))
    for ws in sockets:
        ws.close()
    print(f"all {len(users)} users are back at their servers after {longest:.1f} s (goal {GOAL} s)")
    if longest > LIMIT:
        sys.exit(f"that is more than {LIMIT} s")
    users += [User("shiny"), User("jupyter")]  # One node alone must admit new users too.


if __name__ == "__main__":
    file = pathlib.Path(sys.argv[2])
    if sys.argv[1] == "arrive":
        everyone = arrive("shiny") + arrive("jupyter")
    else:
        everyone = pickle.loads(file.read_bytes())
        interrupt(everyone, sys.argv[3:])
    file.write_bytes(pickle.dumps(everyone))
