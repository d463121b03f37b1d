package apps

import (
	"io"
	"net/http"
	"os/exec"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

func openDash(t *testing.T, code string) *realApp {
	return openRealApp(t, fstest.MapFS{settingsFile: {Data: []byte("kind: dash")}, "app.py": {Data: []byte(code)}})
}

func (r *realApp) onlyProcess() (p *process) {
	r.s.locked(func() { p = r.s.apps["a"].processes[0] })
	return p
}

const dashButton = `
app.layout = html.Div([html.Button("Add", id="add"), html.P(id="out")])
`

func TestRealDashCanPickleTheFunctionsOfItsScript(t *testing.T) {
	testtier.E2E(t, "needs Chromium and Dash")
	needProgram(t, "python3", "-c", "import dash")

	r := openDash(t, `from concurrent.futures import ProcessPoolExecutor
from dash import Dash, Input, Output, html
app = Dash(__name__)`+dashButton+`
def double(n: int) -> int:
    return 2 * n
@app.callback(Output("out", "children"), Input("add", "n_clicks"), prevent_initial_call=True)
def click(n: int) -> str:
    try:
        with ProcessPoolExecutor(1) as pool:
            return "result: %d" % pool.submit(double, n).result()
    except Exception as error:
        return "result: %r" % error
`)
	tab := r.openTab("Add")
	r.act(tab, addButton+".click()", "result: ")
	r.contains(r.eval(tab, pageText), "result: 2")
}

func TestRealBackgroundCallbackOfDashIsAJob(t *testing.T) {
	testtier.E2E(t, "needs Chromium and Dash")
	needProgram(t, "python3", "-c", "import dash, diskcache, multiprocess, psutil")

	// The callback lasts until the launcher has reported it, and gives up if that does not happen.
	r := openDash(t, `import diskcache, os, tempfile, time
from dash import Dash, DiskcacheManager, Input, Output, html
app = Dash(__name__, background_callback_manager=DiskcacheManager(diskcache.Cache(tempfile.gettempdir() + "/cache")))`+dashButton+`
@app.callback(Output("out", "children"), Input("add", "n_clicks"), prevent_initial_call=True, background=True)
def click(_: int) -> str:
    for _ in range(300):
        if os.path.exists(tempfile.gettempdir() + "/`+workingFile+`"):
            return "result: reported"
        time.sleep(0.1)
    return "result: unknown"
`)
	tab := r.openTab("Add")
	r.act(tab, addButton+".click()", "result: ")
	r.contains(r.eval(tab, pageText), "result: reported")

	for began := time.Now(); r.onlyProcess().reportsWork(); time.Sleep(100 * time.Millisecond) {
		if time.Since(began) > time.Minute { // The limit keeps the test from hanging.
			t.Fatal("the launcher still reports the job, want that to end with it")
		}
	}
}

func TestRealDashWithAnASGIBackendServesOnlyTheEngine(t *testing.T) {
	testtier.E2E(t, "needs Chromium, and a Dash that has backends")
	for name, test := range map[string]struct{ backend, before string }{
		"FastAPI":               {"fastapi", ""},
		"Quart":                 {"quart", ""},
		"Quart without uvicorn": {"quart", "import sys; sys.modules['uvicorn'] = None\n"},
	} {
		t.Run(name, func(t *testing.T) {
			// The pinned Dash has no backends, so this skip must not fail a strict run.
			if exec.CommandContext(t.Context(), "python3", "-c", "import dash.backends, "+test.backend).Run() != nil {
				t.Skip("by hand: install Dash 4.3 or later, and " + test.backend)
			}

			r := openDash(t, test.before+`from dash import Dash, Input, Output, html
app = Dash(__name__, backend="`+test.backend+`")`+dashButton+`
app.callback(Output("out", "children"), Input("add", "n_clicks"), prevent_initial_call=True)(lambda n: "clicks=%d" % n)
if __name__ == "__main__":
    app.run(debug=True)
`)
			r.act(r.openTab("Add"), addButton+".click()", "clicks=1")

			resp, err := http.Get("http://" + r.onlyProcess().addr + "/")
			testkit.OK(t, err)
			defer resp.Body.Close()
			if page, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusUnauthorized || strings.Contains(string(page), "dash") {
				t.Errorf("a request without the engine's secret gets %d, want 401 and no page", resp.StatusCode)
			}
		})
	}
}
