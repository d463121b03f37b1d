package apps

import (
	"errors"
	"fmt"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/engine"
)

// A slow save writes half of a file, waits until the test creates the file "go", and writes the rest. Further clicks do nothing.
const (
	saveInR = `save <- function() {
  if (file.exists("saved")) return()
  cat("half", file = "saved")
  while (!file.exists("go")) Sys.sleep(0.1)
  cat(" rest", file = "saved", append = TRUE)
}
`
	saveInPython = `import os, time
def save(*_):
    if os.path.exists("saved"):
        return "again"
    with open("saved", "w") as f:
        print("half", end="", file=f, flush=True)
        while not os.path.exists("go"):
            time.sleep(0.1)
        print(" rest", end="", file=f)
    return "done"
`
	savePage = `"<button onclick='fetch(` + "`save`" + `, {method: ` + "`POST`" + `})'>Add</button>"`
)

func TestRealAppOfEachKindFinishesASlowSaveBeforeItStops(t *testing.T) {
	testtier.E2E(t, "needs Chromium and the frameworks")
	notebook := `{"nbformat": 4, "nbformat_minor": 4, "metadata": {"kernelspec": {"name": "python3", "display_name": "Python"}},
 "cells": [{"cell_type": "code", "metadata": {}, "outputs": [], "execution_count": null, "source": ` +
		strconv.Quote(saveInPython+"import ipywidgets\nadd = ipywidgets.Button(description='Add')\nadd.on_click(save)\nadd") + `}]}`
	for _, tt := range []struct{ kind, check, file, code string }{
		{"shiny-r", "library(shiny)", "app.R", saveInR + `library(shiny)
shinyApp(fluidPage(actionButton("add", "Add")), function(input, output) observeEvent(input$add, save()))`},
		{"rmarkdown", "library(shiny); stopifnot(rmarkdown::pandoc_available())", "index.Rmd",
			"---\ntitle: a\noutput: html_document\nruntime: shiny\n---\n\n```{r, echo = FALSE}\n" + saveInR +
				"actionButton('add', 'Add')\nobserveEvent(input$add, save())\n```\n"},
		{"plumber", "library(plumber)", "plumber.R",
			saveInR + "#* @get /\n#* @serializer html\nfunction() " + savePage + "\n\n#* @post /save\nfunction() save()\n"},
		{"shiny-python", "import shiny", "app.py", saveInPython + `from shiny import App, reactive, ui
def server(input, output, session):
    reactive.effect(reactive.event(input.add)(lambda: save()))
app = App(ui.page_fluid(ui.input_action_button("add", "Add")), server)`},
		{"streamlit", "import streamlit", "app.py", saveInPython + "import streamlit\nif streamlit.button('Add'):\n    save()\n"},
		{"dash", "import dash", "app.py", saveInPython + `from dash import Dash, Input, Output, html
app = Dash(__name__)
app.layout = html.Div([html.Button("Add", id="add"), html.P(id="out")])
app.callback(Output("out", "children"), Input("add", "n_clicks"), prevent_initial_call=True)(save)`},
		{"flask", "import flask", "app.py", saveInPython + "import flask\napp = flask.Flask(__name__)\napp.post('/save')(save)\n" +
			"app.get('/')(lambda: " + savePage + ")"},
		{"fastapi", "import fastapi, uvicorn", "app.py", saveInPython + "import fastapi\napp = fastapi.FastAPI()\n" +
			"app.post('/save')(lambda: save())\napp.get('/')(lambda: fastapi.responses.HTMLResponse(" + savePage + "))"},
		{"gradio", "import gradio", "app.py", saveInPython + "import gradio\nwith gradio.Blocks() as demo:\n" +
			"    gradio.Button('Add').click(lambda: save(), None, gradio.Markdown())\n"},
		{"panel", "import panel", "app.py", saveInPython + "import panel\npanel.widgets.Button(name='Add', on_click=save).servable()\n"},
		{"voila", "import voila, ipywidgets, ipykernel", "index.ipynb", notebook},
	} {
		t.Run(tt.kind, func(t *testing.T) {
			command := standardKinds()[tt.kind].Command
			if err := exec.CommandContext(t.Context(), command[0], command[1], tt.check).Run(); err != nil {
				t.Skipf("%s: %v", tt.check, err)
			}
			r := openRealApp(t, fstest.MapFS{tt.file: {Data: []byte(tt.code)}, settingsFile: {Data: []byte("data: true\nkind: " + tt.kind)}})
			r.addLibrary()
			r.saveDuring("deployment", func() { r.write("a/version", "v2") }, nil)
			r.saveDuring("reload", func() { go r.order("reload", `{"document": "a", "timeout_seconds": 600}`) }, nil)
			r.saveDuring("drain", r.disconnect, func() { r.order("unload", `{"document": "a"}`) })
		})
	}
}

// order makes a call of the engine API, as the agent does.
func (r *realApp) order(call, body string) {
	req := httptest.NewRequest("POST", engine.DefaultPrefix+call, strings.NewReader(body))
	if call == "reload" {
		r.s.postReload(req)
	} else {
		r.s.appCall(r.s.postUnload)(req)
	}
}

// saveDuring begins a slow save, calls stop, and then calls repeat, which may be nil, until the process has exited. The agent
// repeats its order in the same way.
func (r *realApp) saveDuring(cause string, stop, repeat func()) {
	tab := r.openTab("Add")
	var p *process
	r.s.locked(func() { p = r.s.apps["a"].sessions["ada"].process })
	data := r.s.dataFolder(p.app)
	saved := func() string { b, _ := os.ReadFile(filepath.Join(data, "saved")); return string(b) }
	logged := func(text string) bool {
		return strings.Contains(fmt.Sprint(p.app.log.last(engine.MaxLogLines)), fmt.Sprintf("[%d] usher: %s", p.number, text))
	}
	r.until("the page's connection and the save", func() bool {
		if saved() == "" { // A click is lost if the page has not connected yet.
			r.eval(tab, addButton+".click()")
		}
		return saved() == "half"
	})

	repeatUntilLogged := func(what string, texts ...string) {
		r.until(what, func() bool {
			if repeat != nil {
				repeat()
			}
			return slices.ContainsFunc(texts, logged)
		})
	}
	stop()
	repeatUntilLogged("the stop", waitingText, "the process is still exiting", "stopped")
	testkit.OK(r, os.WriteFile(filepath.Join(data, "go"), nil, 0o644))
	repeatUntilLogged("the exit", "stopped")

	r.equal("the file after a "+cause, saved(), "half rest")
	testkit.OK(r, tab.Go("about:blank"))
	testkit.OK(r, errors.Join(os.Remove(filepath.Join(data, "go")), os.Remove(filepath.Join(data, "saved"))))
}

// until polls a condition. The limit keeps the test from hanging.
func (r *realApp) until(what string, done func() bool) {
	r.Helper()
	for limit := time.Now().Add(5 * time.Minute); !done(); time.Sleep(500 * time.Millisecond) {
		if time.Now().After(limit) {
			r.Fatalf("gave up waiting for %s", what)
		}
	}
}
