"""Uses one of the apps as a browser does, through a random door.

    user.py add APP RECORD     adds entries while RECORD.run exists, and appends each confirmed one to RECORD, with the time
    user.py check APP RECORD   fails unless the app has all entries of RECORD
    user.py forget APP RECORD  reports the missing entries, and removes them from RECORD
"""

import json
import pathlib
import random
import socket
import sys
import time
import urllib.request
import uuid
from collections.abc import Callable

from streamlit.proto.BackMsg_pb2 import BackMsg
from streamlit.proto.ForwardMsg_pb2 import ForwardMsg
from websockets.sync.client import ClientConnection, connect

TIMEOUT: float = 30


class Page:
    """An open page of an app."""

    def __init__(self, app: str, query: str = "") -> None:
        self.app, self.door, self.headers = app, f"10.0.0.{random.randint(1, 3)}", {"Host": "apps:8080"}
        self.body: bytes = self.request(query)

    def request(self, path: str, body: bytes | None = None) -> bytes:
        request = urllib.request.Request(f"http://{self.door}:8080/{self.app}/{path}", body, self.headers)
        with urllib.request.urlopen(request, timeout=TIMEOUT) as response:
            if cookies := response.headers.get_all("Set-Cookie"):
                self.headers["Cookie"] = "; ".join(cookie.split(";")[0] for cookie in cookies)
            return bytes(response.read())

    def socket(self, path: str) -> ClientConnection:
        connection = socket.create_connection((self.door, 8080), TIMEOUT)
        headers = {"Cookie": self.headers.get("Cookie", ""), "Origin": "http://apps:8080"}
        return connect(f"ws://apps:8080/{self.app}/{path}", sock=connection, additional_headers=headers, close_timeout=1, max_size=None)


def form(entry: str) -> list[str]:
    page = Page("form")
    with page.socket("websocket/") as ws:

        def receive(outer: str, inner: str) -> str:
            while inner not in (message := json.loads(ws.recv(TIMEOUT)).get(outer, {})):
                pass
            return json.dumps(message[inner])

        ws.send(json.dumps({"method": "init", "data": {}}))
        entries: list[str] = json.loads(receive("custom", "entries")).split()
        if entry:
            ws.send(json.dumps({"method": "uploadInit", "args": [[{"name": entry, "size": len(entry), "type": ""}]], "tag": 1}))
            upload = json.loads(receive("response", "value"))
            page.request(upload["uploadUrl"], entry.encode())
            ws.send(json.dumps({"method": "uploadEnd", "args": [upload["jobId"], "file"], "tag": 2}))
            entries.append(json.loads(receive("custom", "saved")))
        return entries


def ledger(entry: str) -> list[str]:
    with Page("ledger").socket("_stcore/stream") as ws:
        run = BackMsg()
        run.rerun_script.query_string = f"entry={entry}" if entry else ""
        ws.send(run.SerializeToString())
        while not (text := ForwardMsg.FromString(ws.recv(TIMEOUT)).delta.new_element.text.body):
            pass
        return list(text.split())


def notes(entry: str) -> list[str]:
    return list(json.loads(Page("notes", f"?entry={entry}").body))


def add(app: Callable[[str], list[str]], record: pathlib.Path) -> None:
    while record.with_suffix(".run").exists():
        entry = uuid.uuid4().hex[:12]
        try:
            if entry in app(entry):
                with record.open("a") as file:
                    print(entry, time.time(), file=file)
        except Exception as error:  # The app is moving, or the door is down.
            print(time.strftime("%T"), record.name, repr(error), file=sys.stderr)
        time.sleep(0.5)


def compare(app: Callable[[str], list[str]], record: pathlib.Path, forget: bool) -> None:
    confirmed = {entry: float(at) for entry, at in map(str.split, record.read_text().splitlines())}
    served = set(app(""))
    lost = [at for entry, at in confirmed.items() if entry not in served]
    span = f", saved within {max(lost) - min(lost):.1f} s" if lost else ""
    print(f"{record.name}: {len(lost)} of {len(confirmed)} entries are missing{span}")
    if forget:
        record.write_text("".join(f"{entry} {at}\n" for entry, at in confirmed.items() if entry in served))
    elif lost:
        sys.exit(1)


if __name__ == "__main__":
    command, use, path = sys.argv[1], {"form": form, "ledger": ledger, "notes": notes}[sys.argv[2]], pathlib.Path(sys.argv[3])
    if command == "add":
        add(use, path)
    else:
        compare(use, path, command == "forget")
