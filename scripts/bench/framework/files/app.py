# The question is a serial number and the seconds for which the process is blocked. Sleeping leaves the processors to the other servers.
import os
import time

from shiny import App, Inputs, Outputs, Session, render, ui


def server(input: Inputs, output: Outputs, session: Session) -> None:
    @render.text
    def answer() -> str:
        question: str = input.question()
        time.sleep(float(question.split()[1]))
        return question + os.environ.get("BENCH_SIGNATURE", "")


app: App = App(
    ui.page_sidebar(
        ui.sidebar(ui.input_text("question", "Question", "0 0"), ui.input_slider("unused", "A slider", 0, 9, 5)),
        ui.output_text("answer"),
    ),
    server,
)
