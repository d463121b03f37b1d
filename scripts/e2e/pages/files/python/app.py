# Shows its node, a counter on the server and an uploaded file, and echoes each click.
import pathlib
import socket

from shiny import App, Inputs, Outputs, Session, reactive, render, ui


def server(input: Inputs, output: Outputs, session: Session) -> None:
    clicks: reactive.Value[int] = reactive.Value(0)

    @reactive.effect
    @reactive.event(input.click)
    async def count() -> None:
        clicks.set(clicks.get() + 1)
        click = input.click()
        await session.send_custom_message("echo", {"number": click["number"], "text": click["text"] * click["times"]})

    @render.text
    def state() -> str:
        uploaded = [pathlib.Path(file["datapath"]).read_text().strip() for file in input.file() or []]
        return " ".join([socket.gethostname(), str(clicks.get()), *uploaded])


app: App = App(ui.page_fluid(ui.input_file("file", "File"), ui.output_text("state")), server)
