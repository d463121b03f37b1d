"""A slow save. It writes "half", waits until the test has given its order, goes on for 20 seconds, and writes " rest"."""
import asyncio
import os
import pathlib
import time
from typing import Callable, Iterator

control: pathlib.Path = pathlib.Path(os.environ["CONTROL"])
page: str = """<button onclick="fetch('save', {method: 'POST'}).then(r => r.text())">Add</button>"""
stamp: str = "stamp %d %s" % (os.getpid(), os.environ.get("PASSWORD"))


def file() -> pathlib.Path:
    return control / (os.environ["USHER_APP"] + "-" + (control / "column").read_text())


def steps() -> Iterator[float]:
    saved: pathlib.Path = file()
    if saved.exists():  # The test clicks until the save has begun.
        return
    saved.write_text("half")
    while not saved.with_suffix(".go").exists():
        yield 0
    for step in range(40):
        yield step / 40
    saved.write_text("half rest")


def save(show: Callable[[float], object] = lambda _: None) -> None:
    for progress in steps():
        show(progress)
        time.sleep(0.5)


def progress() -> Iterator[str]:
    for share in steps():
        yield "%f\n" % share
        time.sleep(0.5)


async def save_later() -> str:
    for _ in steps():
        await asyncio.sleep(0.5)
    return "done"


def check(result: object) -> None:
    if result != "done":
        file().write_text("the page got the result %r" % result)
