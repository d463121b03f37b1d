"""The usual ways to save in Python. Each writes the file that has its name. act does what the test has ordered."""
import contextlib
import os
import pathlib
import shutil
import sqlite3
import tempfile
from typing import Callable

page: str = """<button onclick="fetch('save', {method: 'POST'}).then(r => r.text()).then(t => out.textContent = t)">
Add</button><p id=out>"""


def upload() -> pathlib.Path:
    path: pathlib.Path = pathlib.Path(tempfile.mkdtemp(), "upload")
    path.write_text("row")
    return path


def append(file: str) -> None:
    with open(file, "a") as rows:
        rows.write("row\n")


def to_csv(file: str) -> None:
    import pandas

    pandas.DataFrame({"a": [1]}).to_csv(file)


def makedirs(file: str) -> None:
    os.makedirs(file, exist_ok=True)
    append(os.path.join(file, "rows"))


def insert(file: str) -> None:
    with contextlib.closing(sqlite3.connect(file)) as database:
        database.executescript("create table if not exists answers(a); insert into answers values (1)")


ways: "dict[str, Callable[[str], object]]" = {
    "open": append, "to_csv": to_csv, "makedirs": makedirs, "SQLite": insert,
    "write_text": lambda file: pathlib.Path(__file__).with_name(file).write_text("row"),
    "shutil.copy": lambda file: shutil.copy(upload(), file),
    "shutil.move": lambda file: shutil.move(upload(), file),
}


def act() -> str:
    for way in pathlib.Path(os.environ["CONTROL"], os.environ["USHER_APP"]).read_text().split():
        ways[way](way)
    return "thanks, found %d files" % sum(map(os.path.exists, ways))


def act_or_apologize() -> str:
    """Is for the frameworks that show their users nothing of an error in a callback."""
    try:
        return act()
    except Exception:
        return "sorry"
