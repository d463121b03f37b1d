# Precedes the launchers of frameworks that use uvicorn. At a stop, uvicorn waits for requests in progress without a limit, so a
# stream would get the process killed before it runs its exit code. The frameworks do not pass on the option for this.
def limit_shutdown() -> None:
    import uvicorn

    original = uvicorn.Server.shutdown

    async def shutdown(server: uvicorn.Server, *arguments: object, **options: object) -> None:
        server.config.timeout_graceful_shutdown = 10  # half of exitGrace
        await original(server, *arguments, **options)

    uvicorn.Server.shutdown = shutdown


