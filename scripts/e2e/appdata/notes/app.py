"""Keeps its entries in memory, and saves them only at its exit, in a private temporary file that it then renames."""

import atexit
import os
import pathlib
import tempfile

from fastapi import FastAPI

app = FastAPI()
saved: pathlib.Path = pathlib.Path("notes.txt")
entries: list[str] = saved.read_text().split() if saved.exists() else []

# Only the owner of a file or directory can do this, which the app must be on every node.
pathlib.Path("starts").mkdir(exist_ok=True)
pathlib.Path("starts/last").touch()
for name in ["starts", "starts/last"]:
    os.chmod(name, 0o770)


@atexit.register
def save() -> None:
    with tempfile.NamedTemporaryFile("w", dir=".", delete=False) as file:
        file.write(" ".join(entries))
    os.replace(file.name, saved)


@app.get("/")
def add(entry: str = "") -> list[str]:
    if entry:
        entries.append(entry)
    return entries
