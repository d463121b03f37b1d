# Starts an app as a server does. The arguments are the framework, the main file, the port and the app's public path.
import contextlib
import importlib
import importlib.util
import json
import logging
import os
import pathlib
import runpy
import secrets
import sys
import tempfile
import types
import urllib.parse
from typing import Any, Callable

framework, file, port, prefix = sys.argv[1:]
script: pathlib.Path = pathlib.Path(file).resolve()
show_errors: bool = bool(os.environ.get("USHER_APP_SHOW_ERRORS"))
sys.argv, sys.path[:1] = [file], [str(script.parent), os.getcwd()]


def find(names: "dict[str, Any]", of: type) -> Any:
    """Returns the app among a script's variables."""
    for value in [names.get("app"), names.get("demo"), *reversed(list(names.values()))]:
        if isinstance(value, of):
            return value
    sys.exit("usher: " + file + " has no variable of the type " + of.__name__)


def run_as_main() -> "dict[str, Any]":
    """Runs the script and returns its variables. Unlike runpy, it leaves the module in place, where pickle looks for its functions."""
    module: types.ModuleType = types.ModuleType("__main__")
    module.__file__ = sys.argv[0] = str(script)
    sys.modules["__main__"] = module
    exec(compile(script.read_bytes(), str(script), "exec"), vars(module))
    return vars(module)


def run_script(of: type, method: str, **forced: Any) -> None:
    """Runs the script, and starts its app if the script does not. A port, debugger or public link in the script is meant for a laptop."""
    original: Callable[..., Any] = getattr(of, method)

    def start(app: Any, *_: Any, **options: Any) -> None:
        original(app, **dict(options, **forced))
        sys.exit()

    setattr(of, method, start)
    start(find(run_as_main(), of))


def report_work_in_gradio() -> None:
    from gradio.queueing import Queue

    original: Callable[..., Any] = Queue.start

    def start(queue: Any, *arguments: Any, **options: Any) -> Any:
        report_work(lambda: any(queue.active_jobs) or len(queue) > 0)
        return original(queue, *arguments, **options)

    Queue.start = start


def report_work_in_voila() -> None:
    from voila.app import Voila

    report_work(lambda: any(kernel.execution_state == "busy" for kernel in list(Voila._instance.kernel_manager._kernels.values())))


def report_work_in_flask() -> None:
    import flask

    original: Callable[..., Any] = flask.Flask.__call__

    def call(*arguments: Any) -> Any:
        with in_request():
            return original(*arguments)

    flask.Flask.__call__ = call
    report_work_that_requests_start()


def report_work_in_dash() -> None:
    """Reports background callbacks, whose processes Dash itself starts."""
    from dash import DiskcacheManager

    original: Callable[..., int] = DiskcacheManager.call_job_fn
    jobs: "dict[int, Any]" = {}

    def call(manager: Any, *arguments: Any, **options: Any) -> int:
        job: int = original(manager, *arguments, **options)
        jobs[job] = manager
        return job

    def is_working() -> bool:
        for job, manager in list(jobs.items()):
            if not shows_work(lambda: manager.job_running(job)):
                del jobs[job]
        return bool(jobs)

    DiskcacheManager.call_job_fn = call
    report_work(is_working)


def report_work_in_fastapi() -> None:
    from starlette.applications import Starlette

    original: Callable[..., Any] = Starlette.__call__

    async def call(app: Any, scope: "dict[str, Any]", receive: Any, send: Any) -> None:
        with in_request() if scope["type"] != "lifespan" else contextlib.nullcontext():
            await original(app, scope, receive, send)

    Starlette.__call__ = call
    report_work_that_requests_start()
    report_work_after_responses()


def run_command(*arguments: str) -> None:
    sys.argv[1:] = arguments
    runpy.run_module(framework, run_name="__main__", alter_sys=True)


def use_packages_in_jupyter() -> None:
    """Makes Jupyter use the app's own packages in its kernels, and find the templates and extensions of the node's packages."""
    own: str = tempfile.mkdtemp()
    kernel: pathlib.Path = pathlib.Path(own, "kernels", "python3")  # The node's kernel of this name may run another Python.
    kernel.mkdir(parents=True)
    command: "list[str]" = [sys.executable, "-m", "ipykernel_launcher", "-f", "{connection_file}"]
    (kernel / "kernel.json").write_text(json.dumps({"argv": command, "display_name": "Python 3", "language": "python"}))
    shared: "list[str]" = [os.path.abspath(name + "/../../../share/jupyter") for name in sys.path if name.endswith("site-packages")]
    os.environ["JUPYTER_PATH"] = os.pathsep.join(filter(None, [own, os.environ.get("JUPYTER_PATH"), *shared]))


def import_script() -> "dict[str, Any]":
    """Imports the script as part of its package, so that relative imports work, and returns its variables."""
    return vars(importlib.import_module(".".join(part for part in pathlib.Path(file).with_suffix("").parts if part != "__init__")))


def serve_flask(app: Any, *_: Any, **__: Any) -> None:
    from werkzeug.serving import run_simple

    def below_prefix(environ: "dict[str, Any]", respond: Any) -> Any:
        environ["SCRIPT_NAME"] = urllib.parse.unquote(prefix, "latin-1")
        environ["wsgi.url_scheme"] = environ.get("HTTP_X_FORWARDED_PROTO", "http")
        return app(environ, respond)

    if app.config["APPLICATION_ROOT"] == "/":  # This is the path of the session cookie, whose name all Flask apps share.
        app.config["APPLICATION_ROOT"] = prefix or "/"
    app.debug = False
    run_simple("127.0.0.1", int(port), below_prefix, threaded=True)
    sys.exit()


def serve_asgi_in_dash() -> None:
    """Serves the backends FastAPI and Quart. Dash would look for the first in the launcher, and run the second without the guard."""
    import dash
    import flask

    original: Callable[..., Any] = dash.Dash.run

    def run(app: Any, **options: Any) -> None:
        if isinstance(app.server, flask.Flask):
            original(app, **options)
        elif importlib.util.find_spec("uvicorn"):
            import uvicorn

            limit_shutdown()
            uvicorn.run(app.server, host="127.0.0.1", port=int(port), log_level="warning")
        else:  # Quart comes with another server.
            if caller_secret:
                app.server.asgi_app = guard_asgi(app.server.asgi_app)
            original(app, **options)

    dash.Dash.run = run


def report_errors_in_panel() -> None:
    """Fails the engine's check of a session if the script raises an error, which Bokeh only logs."""
    from bokeh.application import Application

    original: Callable[..., None] = Application.initialize_document

    def initialize(app: Any, document: Any) -> None:
        original(app, document)
        headers: Any = getattr(getattr(document.session_context, "request", None), "headers", {})
        if headers.get("User-Agent") == "usher-session-check":
            for handler in app.handlers:
                if handler.failed:
                    raise RuntimeError(handler.error)

    Application.initialize_document = initialize


def report_errors_in_voila() -> None:
    """Begins a traceback with the sentence that the engine's check looks for. Voilà writes it only in place of a hidden traceback."""
    from voila.execute import VoilaExecutor

    original: Callable[..., Any] = VoilaExecutor.execute_cell

    async def execute(executor: Any, cell: Any, *arguments: Any, **options: Any) -> Any:
        try:
            return await original(executor, cell, *arguments, **options)
        finally:
            for output in cell.get("outputs", []):
                if output["output_type"] == "error":
                    output["traceback"].insert(0, "There was an error when executing cell [%s]." % cell["execution_count"])

    VoilaExecutor.execute_cell = execute


# Gradio calls one of these itself. They only report that it has started.
require_engine(*["/gradio_api/startup-events", "/startup-events"] if framework == "gradio" else [])
logging.getLogger("werkzeug").setLevel(logging.WARNING)  # It would log each request of Flask and Dash.
if framework == "dash":
    os.environ["DASH_REQUESTS_PATHNAME_PREFIX"] = prefix + "/"
    os.environ.update(HOST="127.0.0.1", PORT=port)  # Some versions prefer these to the arguments.
    import dash

    report_work_in_flask()
    with contextlib.suppress(ImportError, AttributeError):  # Versions before 2.6 lack it.
        report_work_in_dash()
    serve_asgi_in_dash()
    run_script(dash.Dash, "run", host="127.0.0.1", port=port, debug=False, use_reloader=False, dev_tools_ui=False)
elif framework == "gradio":
    os.environ.setdefault("GRADIO_ANALYTICS_ENABLED", "False")
    import gradio

    with contextlib.suppress(ImportError, AttributeError):  # Another version may differ, and must still start.
        report_work_in_gradio()
    run_script(gradio.Blocks, "launch", server_name="127.0.0.1", server_port=int(port), root_path=prefix, show_error=show_errors,
               share=False, inbrowser=False, prevent_thread_lock=False)
elif framework == "fastapi":
    import starlette.applications
    import uvicorn

    report_work_in_fastapi()  # The script may import the functions that this wraps.
    api: Any = find(import_script(), starlette.applications.Starlette)
    api.debug = show_errors
    limit_shutdown()
    if "gradio" in sys.modules:  # The app has mounted it.
        with contextlib.suppress(ImportError, AttributeError):
            report_work_in_gradio()
    uvicorn.run(api, host="127.0.0.1", port=int(port), root_path=prefix, log_level="warning")
elif framework == "flask":
    import flask

    report_work_in_flask()
    flask.Flask.run = serve_flask
    # A script that starts its app often prepares a database first. Any other is written for "flask run" or gunicorn, which import it.
    starts: bool = b"__main__" in script.read_bytes() and b".run(" in script.read_bytes() and script.name != "__init__.py"
    variables: "dict[str, Any]" = run_as_main() if starts else import_script()
    if "create_app" in variables and not any(isinstance(value, flask.Flask) for value in variables.values()):
        variables = {"app": variables["create_app"]()}
    serve_flask(find(variables, flask.Flask))
elif framework == "panel":
    report_errors_in_panel()
    # The page's token holds the request's headers. Unless it is signed, a user could put another name into it.
    os.environ.update(BOKEH_SECRET_KEY=secrets.token_hex(32), BOKEH_SIGN_SESSIONS="yes")
    run_command("serve", file, "--address=127.0.0.1", "--port=" + port, "--allow-websocket-origin=*", "--session-ids=signed")
elif framework == "voila":
    if os.environ.get("VIRTUAL_ENV"):
        use_packages_in_jupyter()
    if show_errors:
        report_errors_in_voila()
    report_work_in_voila()
    if os.environ.get("USHER_APP_READ_ONLY"):
        os.environ["PYTHONSTARTUP"] = os.path.abspath("../launch_writes.py")
    private: "list[str]" = []
    if sys.platform == "linux":
        # Any program could read a kernel's output from a TCP port. The path of a Unix socket must be short, as this alias is.
        alias: str = "/proc/%d/fd/%d" % (os.getpid(), os.open(tempfile.gettempdir(), os.O_RDONLY))
        private = ["--KernelManager.transport=ipc", "--Voila.connection_dir_root=" + alias]
    run_command(file, "--no-browser", "--Voila.ip=127.0.0.1", "--port=" + port, "--Voila.port_retries=0", "--server_url=/",
                "--base_url=" + prefix + "/", "--show_tracebacks=" + str(show_errors), *private,
                "--MappingKernelManager.cull_idle_timeout=120", "--MappingKernelManager.cull_interval=60")  # for kernels without a page
