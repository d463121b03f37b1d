package apps

import (
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"testing"
	"testing/fstest"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// folderOf returns a folder with the files that are given as names and texts, and their names.
func folderOf(pairs ...string) (fs.FS, []string) {
	folder := fstest.MapFS{}
	for pair := range slices.Chunk(pairs, 2) {
		folder[pair[0]] = &fstest.MapFile{Data: []byte(pair[1])}
	}
	return folder, slices.Sorted(maps.Keys(folder))
}

func TestDeploymentDetectsAppsAsPeopleWriteThemAndOnlyItsRecordPublishesThem(t *testing.T) {
	const st, flask, dash = "import streamlit as st", "from flask import Flask\napp = Flask(__name__)", "import dash\napp = dash.Dash()"
	connect := func(metadata string) string { return `{"version": 1, "metadata": {` + metadata + `}}` }
	c, _ := ParseConfig(nil)
	for _, tt := range [][]string{ // Each case is the wanted result, followed by pairs of file name and text.
		{"streamlit Home.py", "Home.py", st, "pages/1_A.py", st, "tools.py", st, "index.html", ""},
		{"streamlit 👋_Hello.py", "👋_Hello.py", st + "\nfrom utils import show", "utils.py", st, "test_it.py", st},
		{"streamlit Home.py", "Home.py", st, settingsFile, "kind: streamlit"},
		{"streamlit Hello.py", "Hello.py", st, "utils.py", st, "pages/a.py", "from utils import show"},
		{"streamlit src/ui.py", "src/ui.py", st, "setup.py", ""},
		{"dash app.py", "app.py", "import flask\nserver = flask.Flask('a')\n" + dash},
		{"dash index.py", "app.py", dash, "index.py", "from app import app, server"},
		{"dash b.py", "a.py", dash, "b.py", dash, settingsFile, "file: b.py"},
		{"flask app.py", "app.py", flask, "init_db.py", "from app import app, db"},
		{"flask wsgi.py", "shop/__init__.py", flask, "wsgi.py", "from shop import create_app"},
		{"flask shop/__init__.py", "shop/__init__.py", flask, "shop/db.py", "import flask", "tests/conftest.py", flask},
		{"fastapi app/main.py", "app/main.py", "import gradio, fastapi\ngradio.Blocks()\napp = fastapi.FastAPI()"},
		{"gradio run.py", "run.py", "import gradio as gr\ndemo = gr.ChatInterface(f)", "run.ipynb", ""},
		{"panel board.py", "board.py", "import panel as pn\npn.Row().servable()"},
		{"shiny-python app-express.py", "app-express.py", "from shiny.express import ui"},
		{"shiny-r tool.R", "tool.R", "shinyApp(ui, server)", "helpers.R", ""},
		{"plumber api.R", "api.R", "#* @get /sum"},
		{"plumber entrypoint.R", "entrypoint.R", "", "plumber.R", "#* @post /sum"},
		{"rmarkdown report.Rmd", "report.Rmd", "", "README.Rmd", ""},
		{"rmarkdown index.Rmd", "index.Rmd", "---\nruntime: shiny\n---", "part/app.R", "shinyApp(ui, server)"},
		{"voila index.ipynb", "index.ipynb", "", "draft.ipynb", ""},
		{"static index.html", "index.html", "", "manifest.json", `{"name": "a web app"}`},
		{"streamlit b.py", "a.py", st, "b.py", "", "manifest.json", connect(`"appmode": "python-streamlit", "entrypoint": "b.py"`)},
		{"flask api/v1.py", "api/v1.py", "", "manifest.json", connect(`"appmode": "python-api", "entrypoint": "api.v1:app"`)},
		{"static a.html", "a.html", "", "a.Rmd", "", "manifest.json", connect(`"appmode": "static", "primary_html": "a.html"`)},
		{`add the line "file: a.py" or "file: b.py" to usher-app.yaml`, "a.py", st, "b.py", st},
		{`add the line "kind: flask" or "kind: streamlit"`, "api.py", flask, "ui.py", st},
		{`add the line "kind: rmarkdown" or "kind: static"`, "index.Rmd", "", "index.html", ""},
		{"no app found", "index.html", "", "src/site.py", "import bottle"},
		{`no main file of the kind panel found`, "a.py", st, settingsFile, "kind: panel"},
		{"no app found", "notes.txt", "", "manifest.json", connect(`"appmode": "python-api", "entrypoint": "../b/app.py"`)},
	} {
		w := &testServer{T: t, o: Options{Dir: t.TempDir()}}
		folder, files := folderOf(tt[1:]...)
		r, err := Describe(folder, files, nil)
		w.contains(fmt.Sprintln(r.Kind, r.File, err), tt[0])
		w.equal("whether "+tt[0]+" needs a confirmation", r.Unconfirmed, tt[0] == "static index.html")
		testkit.OK(t, os.CopyFS(w.o.Dir, folder))
		if s, err := c.inspect(w.o.Dir); err == nil {
			t.Errorf("without a record, %q is an app of the kind %s, want an error", files, s.Kind)
		}
		if w.write(RecordFile, string(r.Encode())); err == nil {
			s, err := c.inspect(w.o.Dir)
			w.equal("the app with its record", fmt.Sprintln(s.Kind, s.File, err), tt[0]+" <nil>\n")
		}
	}
}

func TestFolderThatIsAnAppWithoutARecordKeepsItsKind(t *testing.T) {
	w := &testServer{T: t, o: Options{Dir: t.TempDir()}}
	folder, files := folderOf("app.py", "import streamlit", "main.py", "import flask\nflask.Flask('a')", "data/a.csv", "")
	r, err := Describe(folder, files, []string{".", "data", "out", "out/empty"})
	w.equal("the record", fmt.Sprintln(r.Kind, r.Directories, err), " [out/empty] <nil>\n")

	c, err := ParseConfig([]byte("kinds: {own: {imports: flask, command: 'own {port}'}}"))
	testkit.OK(t, err)
	w.write("app.py", "import flask", RecordFile, `{"kind": "flask", "file": "app.py"}`)
	s, err := c.inspect(w.o.Dir)
	w.equal("the kind from the node's file", fmt.Sprintln(s.Kind, err), "own <nil>\n")
}

func TestProcessGetsTheAppsEmptyDirectories(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one", "a/"+RecordFile, `{"directories": ["../outside", "responses/new"]}`)
		w.get("ada", "/a/write?name=responses/new/a")
		w.contains(w.get("ada", "/a/file?name=responses/new/a"), "written")
		w.contains(w.api("GET", "log?document=a", ""), "cannot create an empty directory")
	})
}

func TestDeploymentNamesFilesThatHaveNoEffectOrMayBePrivate(t *testing.T) {
	w := &testServer{T: t}
	w.contains(fmt.Sprint(Warnings(folderOf("pyproject.toml", "dependencies = []", "environment.yml", "", ".python-version", "",
		".env", "", ".gitignore", "raw/", "raw/a.csv", "", "app.py", ""))),
		"in pyproject.toml are not", "in environment.yml are not", ".python-version has no", "node: .env, raw/a.csv;").lacks("app.py")
	w.contains(fmt.Sprint(Warnings(folderOf("index.html", "", "data/Credentials.json", ""))),
		"node: data/Credentials.json; a static app also serves")
	for _, text := range []string{"\ufeff{}", `{"a": 1,}`} {
		w.contains(fmt.Sprint(Warnings(folderOf("manifest.json", text))), "not valid JSON")
	}
	w.lacks(fmt.Sprint(Warnings(folderOf("manifest.json", "{}"))), "manifest")
	const manifest = `{"packages": {"shiny": {}, "DT": {}}}`
	w.contains(fmt.Sprint(Warnings(folderOf("manifest.json", manifest))), "are not installed (DT, shiny)")
	w.equal("the warnings with a lock file", Warnings(folderOf("manifest.json", manifest, renvLock, "")), "[]")
	w.equal("the warnings", Warnings(folderOf("pyproject.toml", "dependencies = []", uvLock, "")), "[]")
}
