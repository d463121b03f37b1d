package apps

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/engine"
)

// tryReal runs a trial of the app a on an engine with real processes, and returns its result and its process.
func tryReal(t *testing.T, s *Server, id string) (result engine.Trial, p *process) {
	s.requestScan()
	s.await(t.Context(), func() bool { return s.apps["a"] != nil })
	request := func() engine.Trial {
		body := string(encode(engine.TrialRequest{Document: "a", ID: id, SecretsTag: "1"}))
		return s.postTrial(httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/", strings.NewReader(body))).(engine.Trial)
	}
	request()
	s.await(t.Context(), func() bool {
		last := s.apps["a"].trials[len(s.apps["a"].trials)-1]
		p = last.process
		return last.State != api.TrialStarting
	})
	return request(), p
}

func TestRealAppsRefuseOtherCallersAndFailTheirSessionCheckOnlyIfBroken(t *testing.T) {
	testtier.E2E(t, "needs the frameworks")
	notebook := `{"nbformat": 4, "nbformat_minor": 4, "metadata": {"kernelspec": {"name": "python3", "display_name": "Python"}},
		"cells": [{"cell_type": "code", "metadata": {}, "outputs": [], "execution_count": null, "source": "FAULT"}]}`
	// FAULT becomes harmless code, and then code that fails in every session. Observers fail for lack of inputs, which must not count.
	for _, tt := range []struct{ kind, needs, file, code, socket string }{
		{"shiny-r", "library(shiny)", "app.R", `library(shiny)
			shinyApp(fluidPage(textInput("x", "")), function(input, output, session) {
				session$onSessionEnded(stopApp); observe(if (input$x == "a") 1); FAULT })`, "/websocket/"},
		{"rmarkdown", "stopifnot(rmarkdown::pandoc_available())", "a.Rmd", "---\nruntime: shiny\n---\n```{r}\nFAULT\n```\n", "/websocket/"},
		{"shiny-python", "import shiny", "app.py", `from shiny import App, reactive, ui
def server(input, output, session):
    reactive.effect(lambda: 1 / 0)
    FAULT
app = App(ui.page_fluid(), server)`, "/websocket/"},
		{"streamlit", "import streamlit", "app.py", `import streamlit as st
st.exception(ValueError("only shown"))
st.write(st.secrets["PASSWORD"])
FAULT
st.stop()`, "/_stcore/stream"},
		{"panel", "import panel", "app.py", "import panel\nFAULT\npanel.Row('a').servable()", "/app/ws"},
		{"voila", "import voila, ipykernel", "a.ipynb", notebook, ""},
		{"voila\nshow_errors: true", "import voila, ipykernel", "a.ipynb", notebook, ""},
		{"dash", "import dash", "app.py", "import dash\napp = dash.Dash()\napp.layout = dash.html.P()", ""},
		{"flask", "import flask", "app.py", "import flask\ndef create_app():\n    return flask.Flask('a')", ""},
		{"fastapi", "import fastapi, uvicorn", "app.py", "import fastapi\napp = fastapi.FastAPI()", ""},
		{"gradio", "import gradio", "app.py", "import gradio\ndemo = gradio.Interface(str, 'text', 'text')", ""},
		{"plumber", "library(plumber)", "plumber.R", "#* @get /\n#* @preempt __first__\nfunction() 1\n", ""},
	} {
		t.Run(tt.kind, func(t *testing.T) {
			command := standardKinds()[strings.Fields(tt.kind)[0]].Command
			if err := exec.CommandContext(t.Context(), command[0], command[1], tt.needs).Run(); err != nil {
				t.Skipf("%s: %v", tt.needs, err)
			}
			w := &testServer{T: t, o: Options{Dir: filepath.Join(t.TempDir(), "apps"), Environ: os.Environ()}}
			var err error
			w.o.Config, err = ParseConfig([]byte("{isolate: true, defaults: {start_timeout: 5m, keep: 1}}"))
			testkit.OK(t, err)
			s, err := Open(w.o)
			testkit.OK(t, err)
			defer s.Close()
			if !s.isolated() {
				t.Skip("the kernel has no Landlock")
			}
			secrets, _ := json.Marshal(engine.Secrets{Tag: "1", Apps: map[string]engine.AppSecrets{
				"a": {Variables: map[string][]byte{"PASSWORD": []byte("hunter2")}},
			}})
			s.putSecrets(httptest.NewRequestWithContext(t.Context(), http.MethodPut, "/", strings.NewReader(string(secrets))))

			w.write("a/"+settingsFile, "kind: "+tt.kind, "a/"+tt.file, strings.ReplaceAll(tt.code, "FAULT", "1"))
			result, p := tryReal(t, s, "1")
			if result.State != api.TrialReady || result.Warning != "" {
				t.Fatalf("the working version gives %+v, want it ready without a warning", result)
			}
			for _, secret := range []string{"", "guessed"} {
				checkRefused(t, p.addr, tt.socket, secret)
			}
			if !strings.Contains(tt.code, "FAULT") {
				return
			}
			w.write("a/"+tt.file, strings.ReplaceAll(tt.code, "FAULT", "undefined_name"))
			result, _ = tryReal(t, s, "2")
			w.contains(result.State+" "+result.Detail+strings.Join(result.Output, "\n"), "failed a session fails", "undefined_name")
			if tt.kind == "streamlit" { // usher's own secrets must not hide an error in the app's file.
				w.write("a/"+tt.file, strings.ReplaceAll(tt.code, "FAULT", "1"), "a/.streamlit/secrets.toml", "not TOML")
				result, _ = tryReal(t, s, "3")
				w.contains(result.State+" "+result.Detail+strings.Join(result.Output, "\n"), "failed", "secrets.toml")
			}
		})
	}
}

// checkRefused calls a process as another app on the node would.
func checkRefused(t *testing.T, addr, socket, secret string) {
	h := http.Header{headerCaller: {secret}, "X-User": {"ada"}}
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+addr+"/", nil)
	testkit.OK(t, err)
	req.Header, req.Close = h, true
	resp, err := http.DefaultTransport.RoundTrip(req)
	testkit.OK(t, err)
	if resp.Body.Close(); resp.StatusCode != http.StatusUnauthorized && resp.StatusCode != http.StatusForbidden {
		t.Errorf("GET / with the secret %q returned %d, want it refused", secret, resp.StatusCode)
	}
	if socket == "" {
		return
	}
	ctx, cancel := context.WithTimeout(t.Context(), sessionTimeout) // This keeps the test from hanging.
	defer cancel()
	conn, _, err := websocket.Dial(ctx, "ws://"+addr+socket, &websocket.DialOptions{HTTPHeader: h})
	if err == nil { // Shiny for R accepts the handshake, and then closes the connection.
		defer conn.CloseNow()
		err = conn.Write(ctx, websocket.MessageText, []byte(shinyInit))
		_, _, closed := conn.Read(ctx)
		err = cmp.Or(err, closed)
	}
	if err == nil || errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a WebSocket with the secret %q gives %v, want it refused", secret, err)
	}
}

func TestRealBuildOfAnIsolatedAppUsesTheEnginesProxy(t *testing.T) {
	testtier.E2E(t, "needs uv")
	if _, err := exec.LookPath("uv"); err != nil {
		t.Skip(err)
	}
	var requested atomic.Value
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requested.Store(r.Method + " " + r.Host)
		w.WriteHeader(http.StatusForbidden)
	}))
	defer proxy.Close()
	environ := []string{"PATH=" + os.Getenv("PATH"), "HTTPS_PROXY=" + proxy.URL, "UV_HTTP_RETRIES=0"}
	w := &testServer{T: t, o: Options{Dir: filepath.Join(t.TempDir(), "apps"), Environ: environ}}
	var err error
	w.o.Config, err = ParseConfig([]byte("{isolate: true, build: true, packages: {pypi: 'https://mirror.invalid/simple'}}"))
	testkit.OK(t, err)
	s, err := Open(w.o)
	testkit.OK(t, err)
	defer s.Close()
	if !s.isolated() {
		t.Skip("the kernel has no Landlock")
	}
	s.putSecrets(httptest.NewRequestWithContext(t.Context(), http.MethodPut, "/", strings.NewReader(string(encode(engine.Secrets{Tag: "1"})))))
	w.write("a/app.py", "import streamlit", "a/requirements.txt", "toy")
	if result, _ := tryReal(t, s, "1"); requested.Load() != "CONNECT mirror.invalid:443" {
		t.Errorf("the proxy has received %v, want a tunnel to the mirror; the trial gives %+v", requested.Load(), result)
	}
}
