# Shiny for Python: shows the ID of its process, and computes forever once a user asks for it.
import os

from shiny import App, Inputs, Outputs, Session, reactive, render, ui

page = ui.page_fluid(ui.input_checkbox("compute", "Compute"), ui.output_text("process"))


def server(input: Inputs, output: Outputs, session: Session) -> None:
    @render.text
    def process() -> str:
        return str(os.getpid())

    @reactive.effect
    def compute() -> None:
        if input.compute():
            while True:
                pass


app = App(page, server)
