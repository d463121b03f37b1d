import pathlib
from typing import Iterator

from shiny.express import input, render, ui

ui.input_action_button("add", "Add")
ui.input_file("file", "")


@render.text
def count() -> str:
    return f"clicks={input.add()} uploaded={input.file() and input.file()[0]['size']} {pathlib.Path('version').read_text()}"


@render.text
def error() -> str:
    raise ValueError("PASSWORD")


@render.download(filename="version")
def get() -> Iterator[str]:
    yield pathlib.Path("version").read_text()
