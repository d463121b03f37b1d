package apps

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestInspectRecognizesAppKindAndValidatesSettings(t *testing.T) {
	c, _ := ParseConfig(nil)
	for _, tt := range [][]string{ // Each case is the wanted result, followed by pairs of file name and text.
		{"shiny-r app.r <nil>", "app.r", ""},
		{"shiny-r server.R <nil>", "ui.R", "", "server.R", ""},
		{"shiny-python app.py <nil>", "app.py", "\ufefffrom shiny.express import ui\r\n"},
		{"streamlit app.py <nil>", "app.py", "# import shiny\nimport shinyswatch, streamlit as st"},
		{"streamlit streamlit_app.py <nil>", "streamlit_app.py", "", "app.py", "import shiny"},
		{"streamlit src/Home.py <nil>", "src/Home.py", "import streamlit", "app.R", "", settingsFile, "file: src/Home.py"},
		{"shiny-python app.py <nil>", "app.py", "", settingsFile, "kind: shiny-python"},
		{"no app found", "app.py", "import flask"},
		{`such as "file: NAME"`, settingsFile, "kind: streamlit"},
		{`add the lines "kind: streamlit" and "file: Home.py"`, "Home.py", "import streamlit"},
		{"rename it", "app.R", "", "usher-app.yml", ""},
		{`no file "a.py"`, settingsFile, "file: a.py"},
		{"inside the app's folder", settingsFile, "file: ../b/app.R"},
		{`no kind "bokeh"`, settingsFile, "kind: bokeh"},
		{"could be several apps", "index.html", "", "plumber.R", "", "a.Rmd", "", "a.ipynb", ""},
		{"no app found", "app.py", "import dash, fastapi, gradio, panel", settingsFile, "file: app.py"},
		{"dash app.py <nil>", "app.py", "import shiny", "main.py", "", settingsFile, "kind: dash"},
		{"fastapi api/v1.py <nil>", "api/v1.py", "", "main.py", "", settingsFile, "{kind: fastapi, file: api/v1.py}"},
		{"plumber plumber.R <nil>", "plumber.R", "", "app.R", "", settingsFile, "kind: plumber"},
		{"rmarkdown index.Rmd <nil>", "a.Rmd", "", "index.Rmd", "", settingsFile, "kind: rmarkdown"},
		{"voila a.ipynb <nil>", "a.ipynb", "", "--b.ipynb", "", settingsFile, "kind: voila"},
		{`"file: a.ipynb" or "file: b.ipynb"`, "a.ipynb", "", "b.ipynb", "", settingsFile, "kind: voila"},
		{"no main file of the kind static", "app.R", "", settingsFile, "kind: static"},
		{`no environment "x"`, settingsFile, "environment: x"},
		{`"command" is not known`, settingsFile, "command: sh"},
		{"line 2: app.memory", settingsFile, "title: x\nmemory: 512"},
		{"such as 90s", settingsFile, "idle_timeout: 15"},
		{"keep must be", settingsFile, "keep: 9"},
		{"at least 1", settingsFile, "users_per_process: 0"},
		{"begin with a slash", settingsFile, "ready_path: '@x'"},
	} {
		w := &testServer{T: t, o: Options{Dir: t.TempDir()}}
		w.write(tt[1:]...)
		s, err := c.inspect(w.o.Dir)
		w.contains(fmt.Sprintln(s.Kind, s.File, err), tt[0])
	}
}

func TestParseConfigRejectsInvalidKindsAndEnvironments(t *testing.T) {
	for text, want := range map[string]string{
		"kinds: {shiny: {interpreter: R}}":         "shiny-r",
		"kinds: {a: {variables: {P: '{port}'}}}":   "needs a command",
		"kinds: {dash: {variables: {a=b: c}}}":     "not the name of a variable",
		"prefix: bi":                               "slash",
		"kinds: {a: {command: serve}}":             "{port}",
		`kinds: {a: {command: 'a "{port}'}}`:       "not closed",
		"kinds: {streamlit: {user_header: 'a b'}}": "user_header",
		"kinds: {streamlit: {stop_signal: KILL}}":  "not SIGINT or SIGTERM",
		"environments: {a: {path: bin}}":           "absolute",
		"defaults: {environment: a}":               "no environment",
	} {
		_, err := ParseConfig([]byte(text))
		(&testServer{T: t}).contains(fmt.Sprint(err), want)
	}
}

func TestExampleConfigInManualBuildsExpectedCommands(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("the manual has Unix paths")
	}
	w := &testServer{T: t}
	manual, err := os.ReadFile("../../../docs/reference/apps.md")
	testkit.OK(w, err)
	text, _, _ := strings.Cut(string(manual[strings.Index(string(manual), "kinds:\n"):]), "```")
	c, err := ParseConfig([]byte(text))
	testkit.OK(w, err)
	for text, want := range map[string][]string{
		"kind: streamlit":                       {"[/opt/streamlit/bin/python3 -c", "--server.port=1234", "PATH=/opt/streamlit/bin:/bin", "LANG=C.UTF-8"},
		"{kind: node, file: a.js}":              {"[node a.js]", "PORT=1234"},
		"{kind: shiny-r, environment: finance}": {"[/opt/finance/bin/Rscript", "PATH=/opt/finance/bin:/bin", "R_LIBS=/opt"},
	} {
		s, err := c.parseSettings([]byte(text))
		testkit.OK(w, err)
		w.equal("memory", s.Memory, int64(4<<30))
		p := &process{app: &app{}, version: &version{settings: s}, addr: "127.0.0.1:1234"}
		cmd := c.command(p, []string{"PATH=/bin", "USHER_TOKEN=x"})
		w.contains(fmt.Sprint(cmd.Args, cmd.Env), want...).lacks("TOKEN")
	}
}

func TestKindInNodesFileKeepsItsMeaningIfItsNameIsBuiltIn(t *testing.T) {
	for _, name := range []string{"dash", "fastapi", "flask", "gradio", "panel", "plumber", "rmarkdown", "static", "voila"} {
		w := &testServer{T: t, o: Options{Dir: t.TempDir()}}
		c, err := ParseConfig([]byte("kinds: {" + name + ": {file: own, command: 'serve {port}'}}"))
		testkit.OK(w, err)
		w.equal(name, c.Kinds[name], kind{File: []string{"own"}, Command: words{"serve", "{port}"}})
		w.write("own", "")
		s, err := c.inspect(w.o.Dir)
		w.equal("kind, file, static and error", fmt.Sprintln(s.Kind, s.File, s.static, err), name+" own false <nil>\n")
	}
}

func TestKindsVariablesCombineWithAnEnvironment(t *testing.T) {
	w, bin := &testServer{T: t}, t.TempDir()
	c, err := ParseConfig(fmt.Appendf(nil, `{prefix: /bi/, environments: {e: {path: %q, variables: {MODE: e}}},
  kinds: {a: {command: serve, variables: {PORT: "{port}", ROOT: "{prefix}/", MODE: kind}}}}`, bin))
	testkit.OK(w, err)
	for text, showsErrors := range map[string]bool{"show_errors: true": true, "": false} {
		s, err := c.parseSettings([]byte("kind: a\nenvironment: e\n" + text))
		testkit.OK(w, err)
		cmd := c.command(&process{app: &app{name: "my app"}, version: &version{settings: s}, addr: "127.0.0.1:1234"}, nil)

		got := fmt.Sprint(cmd.Args, cmd.Environ())
		w.contains(got, filepath.Join(bin, "serve"), "PORT=1234", "ROOT=/bi/my%20app/", "MODE=e").lacks("MODE=kind")
		w.containsIf(showsErrors, got, "USHER_APP_SHOW_ERRORS")
		w.containsIf(showsErrors, got, "USHER_APP_SHOW_ERRORS=1")
	}
}

// Without --one-writer, users on two nodes would overwrite each other's changes to an app's data files.
func TestManualRecommendsOneWriterForAppData(t *testing.T) {
	w := &testServer{T: t}
	manual, err := os.ReadFile("../../../docs/reference/apps.md")
	testkit.OK(w, err)
	w.contains(string(manual), "usher library add app-data --mode folder --one-writer '*'\n").lacks("omit `--one-writer`")
}

func FuzzFiles(f *testing.F) {
	f.Add([]byte("kinds: {a: {file: a, command: 'a {port}'}}\ndefaults: {keep: 1}"), []byte("kind: a\nmemory: 1G\nfile: b/c"))
	f.Fuzz(func(t *testing.T, node, own []byte) {
		c, err := ParseConfig(node)
		if err != nil {
			return
		}
		s, err := c.parseSettings(own)
		noCommand := s.Kind != "" && len(c.Kinds[s.Kind].Command) == 0
		if err == nil && (noCommand || filepath.IsAbs(s.File) || s.Memory <= 0 || s.MaxProcesses < 1) {
			t.Errorf("parseSettings accepted %+v, want an error", s)
		}
	})
}
