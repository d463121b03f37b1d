package apps

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// Each app saves a bookmark when a user connects, shows a restored one on its page, and writes SHINY_PORT to a file when it exits.
const (
	appInR = `library(shiny)
onStop(function() cat(Sys.getenv("SHINY_PORT"), file = Sys.getenv("EXIT_FILE")))
shinyApp(function(request) textInput("name", "", "nobody"), function(input, output, session) {
  observeEvent(input$name, session$doBookmark())
}, enableBookmarking = "server")`
	appInPython = `import atexit, os, pathlib
from shiny import App, reactive, ui
atexit.register(lambda: pathlib.Path(os.environ["EXIT_FILE"]).write_text(os.environ["SHINY_PORT"]))
def server(input, output, session):
    @reactive.effect
    @reactive.event(input.name)
    async def _():
        await session.bookmark()
    @session.bookmark.on_bookmarked
    async def _(url):
        await session.bookmark.update_query_string(url)
app = App(lambda request: ui.page_fluid(ui.input_text("name", "", "nobody")), server, bookmark_store="server")`
)

func TestRealShinyKeepsBookmarksAndRunsExitHooks(t *testing.T) {
	testtier.E2E(t, "needs Shiny for R or Python")
	for _, tt := range []struct {
		file, code string
		check      []string
	}{
		{"app.R", appInR, []string{"Rscript", "-e", "library(shiny)"}},
		{"app.py", appInPython, []string{"python3", "-c", "import shiny.bookmark"}},
	} {
		t.Run(tt.file, func(t *testing.T) {
			if err := exec.CommandContext(t.Context(), tt.check[0], tt.check[1:]...).Run(); err != nil {
				t.Skipf("%q: %v", tt.check, err)
			}
			root := t.TempDir()
			w := &testServer{T: t, o: Options{Dir: filepath.Join(root, "apps"), StateDir: t.TempDir()}}
			w.o.Config, _ = ParseConfig(nil)
			w.write("a/"+tt.file, tt.code)
			testkit.OK(w, os.Mkdir(filepath.Join(root, "app-data"), 0o700))
			var local, replicated string
			w.withShiny(func(url string) { local = w.bookmark(url, "Ada") })
			w.equal("a bookmark has created the app's folder", isDir(filepath.Join(root, "app-data", "a")), false)

			w.write("a/"+tt.file, tt.code+"\n# version 2")
			testkit.OK(w, os.Mkdir(filepath.Join(root, "app-data", "a"), 0o700))
			w.withShiny(func(url string) {
				w.contains(w.fetch(url+local), `value="Ada"`)
				replicated = w.bookmark(url, "Ben")
			})

			w.o.StateDir = t.TempDir() // An empty state directory simulates another node.
			w.withShiny(func(url string) {
				w.contains(w.fetch(url+replicated), `value="Ben"`)
				w.lacks(w.fetch(url+strings.Replace(replicated, "=", "=../shiny_bookmarks/", 1)), "Ben")
			})
		})
	}
}

func TestRealShinyInREndsOpenSessionsBeforeItsExitHook(t *testing.T) {
	testtier.E2E(t, "needs Shiny for R")
	if err := exec.CommandContext(t.Context(), "Rscript", "-e", "library(shiny)").Run(); err != nil {
		t.Skipf("Rscript with Shiny: %v", err)
	}
	w := &testServer{T: t, o: Options{Dir: filepath.Join(t.TempDir(), "apps"), StateDir: t.TempDir()}}
	w.o.Config, _ = ParseConfig(nil)
	w.write("a/app.R", `library(shiny)
result <- "the session has not ended"
onStop(function() cat(result, file = Sys.getenv("EXIT_FILE")))
shinyApp(fluidPage(), function(input, output, session) {
  session$onSessionEnded(function() result <<- Sys.getenv("SHINY_PORT"))
  session$sendCustomMessage("registered", TRUE)
})`)
	w.withShiny(func(url string) {
		c, _, err := websocket.Dial(t.Context(), url+"websocket/", nil)
		testkit.OK(w, err)
		t.Cleanup(func() { c.CloseNow() })
		testkit.OK(w, c.Write(t.Context(), websocket.MessageText, []byte(`{"method": "init", "data": {}}`)))
		for message := []byte{}; !strings.Contains(string(message), "registered"); {
			_, message, err = c.Read(t.Context())
			testkit.OK(w, err)
		}
	})
}

// withShiny starts an engine, passes the URL of the app to use, stops the engine, and checks how the app has exited.
func (w *testServer) withShiny(use func(url string)) {
	exitFile := filepath.Join(w.TempDir(), "exit")
	w.o.Environ = append(os.Environ(), "EXIT_FILE="+exitFile)
	s, err := Open(w.o)
	testkit.OK(w, err)
	defer s.Close()
	srv := httptest.NewServer(s)
	defer srv.Close()
	w.client = srv.Client()
	s.await(w.Context(), func() bool { return s.apps["a"] != nil && !s.apps["a"].updating })
	use(srv.URL + "/a/")
	var port string
	s.locked(func() { _, port, _ = strings.Cut(s.processes()[0].addr, ":") })
	testkit.OK(w, s.Close())
	got, _ := os.ReadFile(exitFile)
	w.equal("SHINY_PORT, as written by the exit code", string(got), port)
	w.lacks(string(encode(s.apps["a"].log.last(100))), "Shiny Server", "discarding")
}

func (w *testServer) fetch(url string) string {
	resp, err := w.client.Get(url)
	testkit.OK(w, err)
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	testkit.OK(w, err)
	return string(b)
}

// bookmark connects as Shiny's page does, and returns the query of the bookmark that the app saves.
func (w *testServer) bookmark(url, name string) string {
	ctx, cancel := context.WithTimeout(w.Context(), 3*time.Minute) // The timeout keeps the test from hanging.
	defer cancel()
	c, _, err := websocket.Dial(ctx, url+"websocket/", nil)
	testkit.OK(w, err)
	defer c.CloseNow()
	testkit.OK(w, c.Write(ctx, websocket.MessageText, []byte(`{"method": "init", "data": {"name": "`+name+`", ".clientdata_url_protocol": "http:",
		".clientdata_url_hostname": "apps.example", ".clientdata_url_port": "", ".clientdata_url_pathname": "/a/",
		".clientdata_url_search": ""}}`)))
	for link := regexp.MustCompile(`\?_state_id_=\w+`); ; {
		_, message, err := c.Read(ctx)
		testkit.OK(w, err)
		if query := link.Find(message); query != nil {
			return string(query)
		}
	}
}

func TestRealUvicornAppRunsItsExitHookDespiteARequestInProgress(t *testing.T) {
	testtier.E2E(t, "needs Shiny for Python and FastAPI")
	const common = `import asyncio, atexit, os, sys
from starlette.responses import StreamingResponse
port = os.environ.get("SHINY_PORT") or sys.orig_argv[-2]
atexit.register(lambda: open(os.environ["EXIT_FILE"], "w").write(port))
async def parts():
    yield "first"
    await asyncio.sleep(3600)
def slow(request): return StreamingResponse(parts())
`
	for kind, tt := range map[string]struct{ module, code string }{
		"fastapi": {"fastapi, uvicorn", `app = fastapi.FastAPI(); app.add_route("/slow", slow)`},
		"shiny-python": {"shiny, starlette.routing", `app = shiny.App(shiny.ui.page_fluid(), None)
app.starlette_app.routes.insert(0, starlette.routing.Route("/slow", slow))`},
	} {
		t.Run(kind, func(t *testing.T) {
			if err := exec.CommandContext(t.Context(), "python3", "-c", "import "+tt.module).Run(); err != nil {
				t.Skipf("import %s: %v", tt.module, err)
			}
			w := &testServer{T: t, o: Options{Dir: filepath.Join(t.TempDir(), "apps"), StateDir: t.TempDir()}}
			w.o.Config, _ = ParseConfig(nil)
			w.write("a/"+settingsFile, "kind: "+kind, "a/app.py", common+"import "+tt.module+"\n"+tt.code)
			w.withShiny(func(url string) {
				req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url+"slow", nil)
				testkit.OK(w, err)
				resp, err := w.client.Do(req)
				testkit.OK(w, err)
				t.Cleanup(func() { resp.Body.Close() })
				w.equal("status of the stream", resp.StatusCode, http.StatusOK)
			})
		})
	}
}
