# Streamlit reads its script only when a user connects, so a broken version would seem to start. Check it first, without running it.
import ast
import contextlib
import importlib.util
import os
import pathlib
import runpy
import sys
import tempfile
import threading

script: pathlib.Path = pathlib.Path(sys.argv[2]).resolve()
sys.path.insert(0, str(script.parent))
for node in ast.parse(script.read_bytes(), script.name).body:
    names: "list[str]" = []
    if isinstance(node, ast.Import):
        names = [alias.name for alias in node.names]
    elif isinstance(node, ast.ImportFrom):
        names = [node.module] if node.module and not node.level else []
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        break  # Other statements may change where modules are found.
    for name in names:
        if importlib.util.find_spec(name.split(".")[0]) is None:
            sys.exit(f"ModuleNotFoundError: No module named {name!r}")

# The IDs of widgets include a hash of the script's absolute path, and each process has its own copy of the app. Leave the copy's
# directory out of that hash, or a page that reconnects to another process would lose its inputs. Streamlit has no option for this.
with contextlib.suppress(ImportError, AttributeError):
    from streamlit.runtime import pages_manager

    function: str = "calc_hash" if hasattr(pages_manager, "calc_hash") else "calc_md5"
    original, folder = getattr(pages_manager, function), str(pathlib.Path.cwd())
    setattr(pages_manager, function, lambda path: original(str(path).replace(folder, "", 1)))

# A cache with persist="disk" is in HOME and never expires, so it would keep the script's first output.
if os.environ.get("USHER_APP_REFRESHED"):
    with contextlib.suppress(ImportError):
        from streamlit.runtime.caching.storage import local_disk_cache_storage

        local_disk_cache_storage.get_cache_folder_path = lambda: os.path.join(tempfile.gettempdir(), "streamlit-cache")

if not os.environ.get("USHER_APP_SHOW_ERRORS"):
    from streamlit import config

    # Older versions accept only true and false, and show a traceback with either.
    levels: bool = hasattr(config, "ShowErrorDetailsConfigOptions")
    os.environ["STREAMLIT_CLIENT_SHOW_ERROR_DETAILS"] = "none" if levels else "false"

own: "dict[str, str]" = {name: os.environ[name] for name in os.environ.get("USHER_APP_SECRET_NAMES", "").split()}
if own:  # Add the app's secrets to st.secrets. A secrets.toml would put them on the disk.
    from streamlit.runtime.secrets import Secrets

    parse = Secrets._parse

    def with_own(secrets: Secrets, *arguments: object, **options: object) -> "dict[str, object]":
        try:
            return {**parse(secrets, *arguments, **options), **own}
        except FileNotFoundError as error:
            if error.__cause__ is not None:  # Streamlit reports a syntax error in secrets.toml with this class too.
                raise
            return dict(own)
        finally:
            os.environ.update(own)  # Streamlit copies the values of secrets.toml into the environment.

    Secrets._parse = with_own
# Streamlit does not wait for these threads when it exits.
report_work(lambda: any(thread.name == "ScriptRunner.scriptThread" for thread in threading.enumerate()))
require_engine()
runpy.run_module("streamlit", run_name="__main__", alter_sys=True)
