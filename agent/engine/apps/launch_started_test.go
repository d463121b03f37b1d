package apps

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// startsWork is an app that starts work in each way that the launcher follows. The work lasts until its pipe is closed.
const startsWork = `
import asyncio, os, subprocess, sys, threading

def library(work):  # Its code has no file in the app's folder.
    eval("work.start()")

async def wait(pipe):
    await asyncio.to_thread(os.read, pipe, 1)

def start_thread(pipe, start=lambda thread: thread.start()):
    thread = threading.Thread(target=os.read, args=(pipe, 1))
    start(thread)
    return asyncio.to_thread(thread.join)

def start_child(pipe):
    return asyncio.to_thread(subprocess.Popen([sys.executable, "-c", "input()"], stdin=pipe).wait)

async def check(launcher):
    is_working = launcher["signs_of_work"][0]
    for name, counts, start in [
        ("a thread", True, start_thread),
        ("a library's thread", False, lambda pipe: start_thread(pipe, library)),
        ("a child", True, start_child),
        ("a task", True, lambda pipe: asyncio.create_task(wait(pipe))),
        ("a task of the loop", True, lambda pipe: asyncio.get_running_loop().create_task(wait(pipe))),
        ("an executor", True, lambda pipe: asyncio.get_running_loop().run_in_executor(None, os.read, pipe, 1)),
    ]:
        pipe, finish = os.pipe()
        with launcher["in_request"]():
            done = start(pipe)
            during = is_working()
        after = is_working()
        os.write(finish, b"\n")
        await done
        got, want = (during, after, is_working()), (False, counts, False)
        assert got == want, f"work during the request, after it and at the end of {name}: got {got}, want {want}"
`

func TestLauncherReportsTheWorkThatAnAppStartsInARequest(t *testing.T) {
	testtier.E2E(t, "needs Python")
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip(err)
	}

	dir := t.TempDir()
	testkit.OK(t, os.WriteFile(filepath.Join(dir, "app.py"), []byte(startsWork), 0o600))
	const main = `
report_work = signs_of_work.append
report_work_that_requests_start()
sys.path[0] = os.getcwd()
import app
asyncio.run(app.check(globals()))
if "uvloop" in sys.modules:
    sys.modules["uvloop"].run(app.check(globals()))`

	cmd := exec.CommandContext(t.Context(), "python3", "-c", launchWork+launchStarted+main)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}
