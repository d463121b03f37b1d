# The page names its server, and has a button that blocks it, an upload and a download. Pages die while the file BROKEN exists.
import os
import time
from collections.abc import Iterator

from shiny import App, Inputs, Outputs, Session, render, ui

name: str = os.environ["SERVER"]


def serve(input: Inputs, output: Outputs, session: Session) -> None:
    if os.path.exists(os.environ["BROKEN"]):
        raise FileNotFoundError("absent.csv")

    @render.text
    def server() -> str:
        return f"server {name}"

    @render.text
    def runs() -> str:
        time.sleep(0.6 * min(input.work(), 1))
        return f"runs {input.work()}."

    @render.text
    def upload() -> str:
        return f"uploaded {input.file()[0]['size']}" if input.file() else ""

    @render.download(filename="saved.txt")
    def save() -> Iterator[str]:
        yield name


app: App = App(
    ui.page_fluid(
        ui.output_text("server"),
        ui.input_action_button("work", "Work"),
        ui.output_text("runs"),
        ui.input_slider("n", "N", 1, 9, 5),
        ui.input_file("file", "File"),
        ui.output_text("upload"),
        ui.download_button("save", "Save"),
    ),
    serve,
)
