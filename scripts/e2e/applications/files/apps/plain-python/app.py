"""An app that knows nothing about usher. It bookmarks its input in the URL."""

from shiny import App, Inputs, Outputs, Session, reactive, render, ui
from starlette.requests import Request


def page(request: Request) -> ui.Tag:
    return ui.page_fixed(ui.input_checkbox("tick", "Tick"), ui.input_action_button("roll", "Roll"), ui.output_text("report"))


def server(input: Inputs, output: Outputs, session: Session) -> None:
    clicks = reactive.value(0)
    session.bookmark.exclude.append("roll")

    @reactive.effect
    @reactive.event(input.roll)
    async def count() -> None:
        clicks.set(clicks() + 1)
        await session.bookmark()

    @session.bookmark.on_bookmarked
    async def show(url: str) -> None:
        await session.bookmark.update_query_string(url)

    @render.text
    def report() -> str:
        return f"input={int(input.tick())} server={clicks()}"


app: App = App(page, server, bookmark_store="url")
