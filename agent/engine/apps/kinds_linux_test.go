package apps

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/fstest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/scripts/kit/browser"
	"github.com/ushercluster/usher/scripts/kit/devtools"
)

// Each app in testdata/kinds has a button that counts clicks, and most have a part that fails with the text PASSWORD.
const (
	everything = `(function all(root) { return [...root.querySelectorAll("*")].flatMap(e => [e, ...e.shadowRoot ? all(e.shadowRoot) : []]) })(document)`
	pageText   = everything + `.filter(e => e.checkVisibility()).map(e => e.innerText ?? "").join()`
	addButton  = everything + `.find(e => e.tagName === "BUTTON" && e.textContent.trim() === "Add")`
	uploadFile = `{
		const input = document.querySelector("input[type=file]"), chosen = new DataTransfer();
		chosen.items.add(new File(["x".repeat(4e6)], "a.txt"));
		input.files = chosen.files;
		input.dispatchEvent(new Event("change", {bubbles: true}));
	}`
	downloadFile = `fetch(document.querySelector("#get")?.href ?? document.querySelector("audio").src).then(r => r.text())`
)

func TestRealAppOfEachKindWorksInChromiumAndHidesItsErrors(t *testing.T) {
	testtier.E2E(t, "needs Chromium and the frameworks")
	for _, tt := range []struct {
		kind, check string
		hidden      string // what the page shows instead of the error
		tabs        bool   // the app has an upload and a download
	}{
		{"shiny-r", "library(shiny)", "An error has occurred", true},
		{"shiny-python", "import shiny", "An error has occurred", true},
		{"streamlit", "import streamlit", "has encountered an error", true},
		{"dash", "import dash", "", false},
		{"fastapi", "import fastapi, uvicorn", "Internal Server Error", false},
		{"flask", "import flask", "Internal Server Error", false},
		{"gradio", "import gradio", "Error", false},
		{"panel", "import panel", "", false},
		{"plumber", "library(plumber)", "Internal server error", false},
		{"rmarkdown", "library(shiny); stopifnot(rmarkdown::pandoc_available())", "An error has occurred", false},
		{"static", "", "", false},
		{"voila", "import voila, ipywidgets, ipykernel", "There was an error", false},
	} {
		t.Run(tt.kind, func(t *testing.T) {
			if command := standardKinds()[tt.kind].Command; command != nil {
				if err := exec.CommandContext(t.Context(), command[0], command[1], tt.check).Run(); err != nil {
					t.Skipf("%s: %v", tt.check, err)
				}
			}
			t.Run("modes", func(t *testing.T) {
				r := openRealAppWith(t, os.DirFS("testdata/kinds/"+tt.kind), false)
				r.act(r.openTab("clicks=0", "Add"), addButton+".click()", "clicks=1", tt.hidden)
			})

			r := openRealApp(t, os.DirFS("testdata/kinds/"+tt.kind))
			old := r.openTab("clicks=0", "Add")
			r.act(old, addButton+".click()", "clicks=1", tt.hidden)
			r.lacks(r.eval(old, pageText), "PASSWORD")
			r.lacks(r.documents(), "refused")
			if !tt.tabs {
				return
			}
			r.write("a/version", "v2", "a/"+settingsFile, "show_errors: true")
			r.s.await(t.Context(), func() bool { return r.s.apps["a"].serving().ShowErrors })
			next := r.openTab("v2", "PASSWORD")
			for version, tab := range map[string]*devtools.Tab{"v1": old, "v2": next} {
				r.act(tab, "")
				testkit.OK(t, tab.Until(5*time.Minute, `document.querySelectorAll("input[type=file], #get[href^=session], audio").length === 2`))
				r.act(tab, uploadFile, "uploaded=4000000 "+version)
				r.equal("download", r.eval(tab, downloadFile), `"`+version+`"`)
			}
		})
	}
}

func TestRealVoilaOfTheNodeShowsANotebookThatHasItsOwnPackages(t *testing.T) {
	testtier.E2E(t, "needs Chromium, uv and Voilà")
	needProgram(t, "uv", "--version")
	needProgram(t, "python3", "-c", "import voila, ipywidgets, ipykernel")
	const toy = "toy-3.0-py3-none-any.whl"
	const notebook = `{"nbformat": 4, "nbformat_minor": 4, "metadata": {"kernelspec": {"name": "python3", "display_name": "Python"}},
 "cells": [{"cell_type": "code", "metadata": {}, "outputs": [], "execution_count": null,
  "source": "import ipywidgets, toy; ipywidgets.Label('toy ' + toy.version)"}]}`
	openRealApp(t, fstest.MapFS{
		settingsFile: {Data: []byte("kind: voila")}, "index.ipynb": {Data: []byte(notebook)},
		requirementsFile: {Data: []byte("./" + toy)}, toy: {Data: []byte(wheel("3.0"))},
	}).openTab("toy 3.0")
}

// realApp is an engine with real processes, behind a stand-in for the door, and a browser. Its only app is at /bi/a/.
type realApp struct {
	*testServer
	s       *Server
	url     string
	browser *browser.Browser

	conns   sync.Map // the door's connections
	refuses atomic.Bool
}

// disconnect makes the door end all connections and refuse further requests, as in a drain.
func (r *realApp) disconnect() {
	r.refuses.Store(true)
	for conn := range r.conns.Range {
		conn.(net.Conn).Close()
	}
}

func openRealApp(t *testing.T, files fs.FS) *realApp { return openRealAppWith(t, files, true) }

// openRealAppWith deploys an app as the API does, so its folder is read-only unless it has the key data.
func openRealAppWith(t *testing.T, files fs.FS, isolate bool) *realApp {
	r := &realApp{testServer: &testServer{T: t, o: Options{Dir: t.TempDir(), Environ: append(os.Environ(), "HOME="+t.TempDir())}}}
	var err error
	r.o.Config, err = ParseConfig(fmt.Appendf(nil, "{prefix: /bi, isolate: %t, build: true, defaults: {start_timeout: 5m}}", isolate))
	if !isolate {
		r.o.system = &ordinaryUser{}
	}
	testkit.OK(t, errors.Join(err, os.CopyFS(filepath.Join(r.o.Dir, "a"), files)))
	r.write("a/version", "v1", "a/"+ReadOnlyFile, ReadOnlyContent, "_shared/version.R", "shared <- 'shared'")
	r.s, err = Open(r.o)
	testkit.OK(t, err)
	door := httptest.NewUnstartedServer(http.StripPrefix("/bi", http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if r.refuses.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		for name, value := range map[string]string{
			headerSession: "ada", headerPrefix: "/bi", "X-Forwarded-Host": req.Host, "X-Forwarded-Proto": "http", "X-Forwarded-For": "192.0.2.1",
		} {
			req.Header.Set(name, value)
		}
		r.s.ServeHTTP(w, req)
	})))
	door.Config.ConnState = func(conn net.Conn, _ http.ConnState) { r.conns.Store(conn, true) }
	door.Start()
	t.Cleanup(func() {
		testkit.OK(t, r.s.Close())
		door.Close()
		if a := r.s.apps["a"]; a != nil && t.Failed() {
			for _, line := range a.log.last(100) {
				t.Log(line.Text)
			}
		}
	})
	r.url, r.browser = strings.Replace(door.URL, "127.0.0.1", "apps.example", 1)+"/bi/a/", browser.Start(t)
	return r
}

func (r *realApp) documents() string { return string(encode(r.s.documents())) }

func (r *realApp) openTab(texts ...string) *devtools.Tab {
	tab, err := r.browser.Browser.Open()
	testkit.OK(r, err)
	testkit.OK(r, tab.Go(r.url))
	r.act(tab, "", texts...)
	return tab
}

func (r *realApp) eval(tab *devtools.Tab, script string) string {
	got, err := tab.Eval(script)
	testkit.OK(r, err)
	return got
}

// act brings a tab to the front, because hidden tabs render nothing, runs a script, and waits until the page shows the texts.
func (r *realApp) act(tab *devtools.Tab, script string, texts ...string) {
	r.Helper()
	testkit.OK(r, tab.Do("Page.bringToFront", nil, nil))
	r.eval(tab, script)
	const failed = `/could not start|has stopped/.test(document.title)`
	for _, text := range texts {
		shows := fmt.Sprintf("%s.includes(%q)", pageText, text)
		// The limit keeps the test from hanging.
		if err := tab.Until(5*time.Minute, shows+" || "+failed); err != nil || r.eval(tab, failed) == "true" {
			r.Fatalf("the page lacks %q, and shows %s", text, r.eval(tab, `[location.href, document.body.innerText,
				...performance.getEntriesByType("resource").filter(e => e.responseStatus >= 400).map(e => e.name)]`))
		}
	}
}
