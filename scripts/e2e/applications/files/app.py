# Shiny for Python: one counter lives as long as the page's WebSocket, another as long as the process. /headers returns
# the request's headers, and /events is an endless event stream.
import asyncio
import os

from shiny import App, reactive, render, ui
from starlette.responses import JSONResponse, StreamingResponse
from starlette.routing import Route

total = 0

page = ui.page_fluid(
    # Browsers fetch the icon at an unpredictable time, and a request while the agent is down would move the session.
    ui.head_content(ui.tags.link(rel="icon", href="data:,")),
    ui.input_action_button("add", "Add"),
    ui.p("process: ", ui.output_text("process", inline=True)),
    ui.p("user: ", ui.output_text("user", inline=True)),
    ui.p("in this session: ", ui.output_text("own", inline=True)),
    ui.p("in this process: ", ui.output_text("all", inline=True)),
)


def server(input, output, session):
    @render.text
    def process():
        return str(os.getpid())

    @render.text
    def user():
        return str(session.user)

    @render.text
    def own():
        return str(input.add())

    @reactive.effect
    @reactive.event(input.add)
    def count():
        global total
        total += 1

    @render.text
    def all():
        input.add()
        return str(total)


async def headers(request):
    return JSONResponse([[name, value] for name, value in request.headers.items()])


async def events(request):
    async def forever():
        while True:
            yield "data: still here\n\n"
            await asyncio.sleep(1)

    return StreamingResponse(forever(), media_type="text/event-stream")


app = App(page, server)
app.starlette_app.router.routes[:0] = [Route("/headers", headers), Route("/events", events)]
