package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/scripts/kit/browser"
)

// savingApp is an app of one kind whose button Add calls act in testdata/saves, and shows the result.
type savingApp struct {
	kind, file string
	failure    string // the text or the ID of what its page shows if that fails
	code       string
}

// ways returns the names of the ways to save in the app's language.
func (a savingApp) ways() []string {
	if strings.HasSuffix(a.file, ".R") {
		return strings.Fields("write.csv saveRDS cat file.copy file.append file.rename file.create into.directory dir.create")
	}
	return strings.Fields("open to_csv makedirs SQLite write_text shutil.copy shutil.move")
}

// savingApps returns an app for each kind that gets a read-only copy.
func savingApps() []savingApp {
	const ended = "shiny-disconnected-overlay" // Shiny turns the page gray.
	cell := `import ipywidgets, saves
add, out = ipywidgets.Button(description="Add"), ipywidgets.Label()
add.on_click(lambda _: setattr(out, "value", saves.act_or_apologize()))
ipywidgets.VBox([add, out])`

	return []savingApp{
		{"shiny-r", "app.R", ended, `library(shiny)
source("saves.R")
shinyApp(fluidPage(actionButton("add", "Add")), function(input, output) {
  observeEvent(input$add, showNotification(act(), duration = NULL))
})
`},
		{"plumber", "plumber.R", "Internal server error", `source("saves.R")
#* @get /
#* @serializer html
function() "<button onclick=\"fetch('save', {method: 'POST'}).then(r => r.text()).then(t => out.textContent = t)\">Add</button><p id=out>"
#* @post /save
function() act()
`},
		{"shiny-python", "app.py", ended, `import saves
from shiny import reactive
from shiny.express import input, ui
ui.input_action_button("add", "Add")
@reactive.effect
@reactive.event(input.add)
def save() -> None:
    ui.notification_show(saves.act(), duration=None)
`},
		{"streamlit", "app.py", "encountered an error", `import saves, streamlit
if streamlit.button("Add"):
    streamlit.text(saves.act())
`},
		{"gradio", "app.py", "Error", `import gradio, saves
with gradio.Blocks() as demo:
    gradio.Button("Add").click(saves.act, None, gradio.Markdown())
`},
		{"fastapi", "app.py", "Internal Server Error", `import fastapi, saves
app = fastapi.FastAPI()
app.get("/")(lambda: fastapi.responses.HTMLResponse(saves.page))
app.post("/save")(saves.act)
`},
		{"flask", "app.py", "Internal Server Error", `import flask, saves
app = flask.Flask(__name__)
app.add_url_rule("/", "page", lambda: saves.page)
app.add_url_rule("/save", "save", saves.act, methods=["POST"])
`},
		{"dash", "app.py", "sorry", `import saves
from dash import Dash, Input, Output, html
app = Dash(__name__)
app.layout = html.Div([html.Button("Add", id="add"), html.P(id="out")])
app.callback(Output("out", "children"), Input("add", "n_clicks"), prevent_initial_call=True)(lambda _: saves.act_or_apologize())
`},
		{"panel", "app.py", "sorry", `import panel, saves
out = panel.pane.Str("")
add = panel.widgets.Button(name="Add", on_click=lambda _: setattr(out, "object", saves.act_or_apologize()))
panel.Column(add, out).servable()
`},
		{"voila", "index.ipynb", "sorry", `{"nbformat": 4, "nbformat_minor": 4,
 "metadata": {"kernelspec": {"name": "python3", "display_name": "Python"}},
 "cells": [{"cell_type": "code", "metadata": {}, "outputs": [], "execution_count": null, "source": ` + strconv.Quote(cell) + `}]}`},
	}
}

func TestEverySaveLastsOrFailsVisibly(t *testing.T) {
	testtier.E2E(t, "needs Chromium and the frameworks, and runs agents as processes")
	if err := exec.CommandContext(t.Context(), "python3", "-c", "import fastapi, streamlit, shiny, voila").Run(); err != nil {
		t.Skipf("python3 lacks the frameworks, which test.sh frameworks installs: %v", err)
	}
	c := openJobCluster(t)

	t.Run("deployments", func(t *testing.T) { forEachSaver(t, c, (*saver).tryEachValueOfData) })
	if t.Failed() {
		return
	}

	testkit.OK(t, c.usher(t, "node", "activate", "n2"))
	testkit.OK(t, c.usher(t, "node", "drain", "n1", "--deadline", "1s"))
	t.Run("drain", func(t *testing.T) { forEachSaver(t, c, (*saver).wantFilesOnSecondNode) })
}

// forEachSaver runs a subtest for each kind. Each has its own browser, because one lasts only ten minutes.
func forEachSaver(t *testing.T, c *jobCluster, test func(*saver)) {
	for _, a := range savingApps() {
		t.Run(a.kind, func(t *testing.T) {
			defer func() {
				if t.Failed() {
					log, _ := c.Agents[0].Usher(t.Context(), "app", "log", a.kind)
					t.Log(log.Out)
				}
			}()
			test(&saver{t, c, browser.Start(t), a})
		})
	}
}

// saver is the author, the user and the operator of one app.
type saver struct {
	*testing.T
	*jobCluster
	browser *browser.Browser
	app     savingApp
}

func (s *saver) tryEachValueOfData() {
	testkit.OK(s, os.CopyFS(s.folder(), os.DirFS("testdata/saves")))
	s.write(s.app.file, s.app.code)

	s.deploy("")
	for _, way := range s.app.ways() {
		s.click(s.app.failure, way)
		s.until("app_writes names "+way, func() bool { return strings.Contains(s.warning(), way) })
	}
	s.wantAdvice()

	for _, line := range []string{"data: false", "data: true"} {
		s.deploy(line)
		s.click("found 0 files")
		s.click(s.foundAll(), s.app.ways()...)
		s.until("app_writes has ended", func() bool { return s.warning() == "" })

		err := s.tryToDeploy("")
		if !strings.Contains(fmt.Sprint(err), "nothing was deployed") {
			s.Fatalf("dropping %s returns %v, want a refusal", line, err)
		}
	}

	s.write("version", "2")
	s.deploy("data: true")
	s.click(s.foundAll())
}

func (s *saver) wantFilesOnSecondNode() {
	s.click(s.foundAll())
	s.until("n2 reports the process", func() bool {
		app, err := s.Agents[0].Client.App(s.Context(), s.app.kind)
		testkit.OK(s, err)
		return slices.ContainsFunc(app.Nodes, func(n api.AppNode) bool { return n.Node.Name == "n2" && n.Processes > 0 })
	})
}

func (s *saver) folder() string { return filepath.Join(s.dir, s.app.kind) }

func (s *saver) foundAll() string { return fmt.Sprintf("found %d files", len(s.app.ways())) }

func (s *saver) write(name, text string) {
	testkit.OK(s, os.WriteFile(filepath.Join(s.folder(), name), []byte(text), 0o600))
}

func (s *saver) deploy(line string) { testkit.OK(s, s.tryToDeploy(line)) }

func (s *saver) tryToDeploy(line string) error {
	s.write("usher-app.yaml", fmt.Sprintf("kind: %s\nfile: %s\n%s\n", s.app.kind, s.app.file, line))
	return s.usher(s.T, "app", "deploy", s.folder(), "--yes")
}

// click opens the app, and saves in the given ways. The page must then show want, and no other result.
func (s *saver) click(want string, ways ...string) {
	s.Helper()
	const pageText = `(function all(root) {
		return [...root.querySelectorAll("*")].flatMap(e => [e, ...e.shadowRoot ? all(e.shadowRoot) : []])
	})(document).filter(e => e.checkVisibility()).map(e => e.id + " " + (e.innerText ?? "")).join()`
	testkit.OK(s, os.WriteFile(filepath.Join(s.control, s.app.kind), []byte(strings.Join(ways, "\n")), 0o600))

	tab, err := s.browser.Browser.Open()
	testkit.OK(s, err)
	defer tab.Close()
	testkit.OK(s, tab.Go("http://"+s.Agents[0].Door+"/"+s.app.kind+"/"))

	var text string
	polls, nextClick := 0, 1
	s.until("the page shows a result", func() bool {
		text, _ = tab.Eval(pageText) // This fails while a page that waits for the app reloads itself.
		hasResult := strings.Contains(text, "thanks") || strings.Contains(text, s.app.failure)

		// A click is lost until the page has connected. The pauses grow, because Streamlit drops the result of the last one.
		polls++
		if !hasResult && polls >= nextClick {
			_, _ = tab.Eval(clickAdd)
			nextClick = polls + 1 + polls/3
		}
		return hasResult
	})
	if !strings.Contains(text, want) {
		s.Fatalf("after saving with %q, the page shows %.500s, want %q", ways, text, want)
	}
}

// warning returns the text of app_writes for the app, or "".
func (s *saver) warning() string {
	l, err := s.Agents[0].Client.Warnings(s.Context())
	testkit.OK(s, err)
	for _, w := range l.Items {
		if w.Code == api.WarnAppWrites && strings.HasPrefix(w.Text, "app "+s.app.kind+" ") {
			return w.Text
		}
	}
	return ""
}

// wantAdvice checks that each command for authors names the line to add.
func (s *saver) wantAdvice() {
	for _, args := range [][]string{{"app", "list"}, {"app", "show", s.app.kind}, {"app", "log", s.app.kind, "--lines", "1000"}} {
		a, err := s.Agents[0].Usher(s.Context(), args...)
		testkit.OK(s, err)
		if text := strings.Join(strings.Fields(a.Out+a.Err), " "); !strings.Contains(text, "; add data: true to usher-app.yaml") {
			s.Errorf("%s prints %s, want the line to add", a.Line, text)
		}
	}
}

func (s *saver) until(what string, done func() bool) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), jobLimit)
	defer cancel()
	for !done() {
		if cadence.Sleep(ctx, time.Second) != nil {
			s.Fatalf("gave up waiting until %s", what)
		}
	}
}
