# Precedes the launchers of frameworks that use uvicorn. At a stop, uvicorn waits for requests in progress without a limit, so a
# stream would get the process killed before it runs its exit code. The frameworks do not pass on the option for this.
from typing import Any


def limit_shutdown() -> None:
    import uvicorn

    original = uvicorn.Server.shutdown

    async def shutdown(server: uvicorn.Server, *arguments: object, **options: object) -> None:
        server.config.timeout_graceful_shutdown = 10  # half of exitGrace
        await original(server, *arguments, **options)

    uvicorn.Server.shutdown = shutdown


def report_work_after_responses() -> None:
    """Reports the ASGI calls that have sent their whole response and have not returned, as with Starlette's background tasks."""
    import uvicorn

    original = uvicorn.Config.load
    continuing: "set[object]" = set()

    def load(config: Any) -> None:
        original(config)
        app: Any = config.loaded_app

        async def watched(scope: "dict[str, Any]", receive: Any, send: Any) -> None:
            async def note_end(message: "dict[str, Any]") -> None:
                if message["type"] == "http.response.body" and not message.get("more_body"):
                    continuing.add(note_end)
                await send(message)

            try:
                await app(scope, receive, note_end)
            finally:
                continuing.discard(note_end)

        config.loaded_app = watched

    uvicorn.Config.load = load
    report_work(lambda: bool(continuing))


