# Precedes the other launchers, and runs in each of Voilà's kernels. It prints the denied writes that reach the code of a read-only app,
# because that code may catch them, and some frameworks show them only to the user. The engine finds them in the output.
import os
import sys
import types


def report_denied_writes() -> None:
    standard_library: str = os.path.dirname(os.__file__)
    denials: "tuple[str, ...]" = ("Errno 13", "Permission denied", "readonly database", "unable to open database")

    def on_raise(code: types.CodeType, _: int, error: BaseException) -> None:
        kind: str = type(error).__name__
        if kind not in ("PermissionError", "OperationalError", "IOException"):  # The others come from SQLite and DuckDB.
            return

        # A library may only be trying to fill its cache.
        is_library: bool = "-packages" + os.sep in code.co_filename or code.co_filename.startswith((standard_library, "<"))
        if not is_library and any(denial in str(error) for denial in denials):
            first_line: str = str(error).splitlines()[0]  # The rest may quote a statement with its values.
            os.write(2, f"{kind}: {first_line}\n".encode(errors="replace"))

    # Unlike an audit hook, this costs nothing until an exception is raised.
    tool: int = 4  # Python assigns this ID to no kind of tool.
    sys.monitoring.use_tool_id(tool, "usher")
    sys.monitoring.register_callback(tool, sys.monitoring.events.RAISE, on_raise)
    sys.monitoring.set_events(tool, sys.monitoring.events.RAISE)


if os.environ.get("USHER_APP_READ_ONLY") and sys.version_info >= (3, 12):
    report_denied_writes()

