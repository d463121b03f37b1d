"""Rolls a die. The rolls exist only on the server, and usher_state keeps them when the session moves."""

import random

from shiny import App, Inputs, Outputs, Session, reactive, render, ui

import usher_state

page: ui.Tag = ui.page_fixed(
    ui.tags.script(usher_state.SHINY_RECONNECT),
    ui.h1("Dice"),
    ui.output_text("greeting"),
    ui.input_action_button("roll", "Roll"),
    ui.output_text("history"),
    title="Dice",
)


def server(input: Inputs, output: Outputs, session: Session) -> None:
    state = usher_state.get(session.http_conn.headers)
    rolls = reactive.value(state.get("rolls", []))

    @reactive.effect
    @reactive.event(input.roll, ignore_init=True)  # A reconnect must not count as a click.
    def roll() -> None:
        state["rolls"] = [*state.get("rolls", []), random.randint(1, 6)]
        rolls.set(state["rolls"])

    @render.text
    def greeting() -> str:
        return f"Hello, {session.user or 'guest'}."

    @render.text
    def history() -> str:
        return f"Rolls: {rolls()}"


app: usher_state.Recovery = usher_state.Recovery(App(page, server))
