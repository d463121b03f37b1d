package apps

import (
	"encoding/json"
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/wire/resume"
)

const (
	asShiny = "kind: shiny-python\nfile: main\nidle_timeout: 10s\n"
	asAda   = `{"user": "ada"}`
)

// link opens a WebSocket as the script of Ada's page does. It returns the greeting, if the engine says that one follows.
func (w *testServer) link(path string) (_ *websocket.Conn, greeting string) {
	c, resp, err := websocket.Dial(w.Context(), "ws://10.0.0.1:80"+path, &websocket.DialOptions{
		HTTPClient: w.client, HTTPHeader: http.Header{headerSession: {"1"}, headerCredentials: {asAda}, "Accept-Language": {"de"}},
	})
	testkit.OK(w, err)
	w.Cleanup(func() { c.CloseNow() })
	if resp.Header.Get(resume.Header) == "" {
		return c, ""
	}
	_, text, err := c.Read(w.Context())
	testkit.OK(w, err)
	return c, strings.TrimPrefix(string(text), "usher:")
}

// detachedPage opens a page of the app a, drops its link, and returns the path at which it resumes.
func (w *testServer) detachedPage() string {
	c, text := w.link("/a/websocket/?usher-resume=new")
	w.contains(text, "Neu laden")
	var greeting struct{ ID string }
	testkit.OK(w, json.Unmarshal([]byte(text), &greeting))
	w.echo(c)
	c.CloseNow()
	w.wait(time.Second)
	return "/a/websocket/?usher-resume=" + greeting.ID + "&got=1"
}

func TestPageResumesOnlyForItsOwnerAndOutlastsADeployment(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one", "a/"+settingsFile, asShiny, "b/main", "other", "b/"+settingsFile, asShiny)
		path := w.detachedPage()
		w.contains(w.get("2", path, headerCredentials, asAda), "410")
		w.contains(w.get("1", path, headerCredentials, `{"user": "ben"}`), "410")
		w.contains(w.get("1", path), "410")
		w.contains(w.get("1", "/b"+path[2:], headerCredentials, asAda), "410")
		w.equal("starts", w.starts.Load(), 1)
		w.deploy("a/main", "two", "a/"+settingsFile, asShiny+"check_session: false")
		w.wait(100 * time.Second)
		w.contains(w.get("1", path, headerCredentials, asAda), "204")
		c, _ := w.link(path)
		_, _, err := c.Read(w.Context()) // the acknowledgment that has become due
		testkit.OK(w, err)
		w.echo(c)
	})
}

func TestDetachedPageDoesNotDelayTheMoveOfAHome(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one", "a/"+settingsFile, asShiny)
		path := w.detachedPage()
		for range 2 {
			w.api("POST", "unload", `{"document": "a"}`)
			w.wait(time.Second)
		}
		w.equal("processes", w.alive.Load(), 0)
		w.contains(w.get("1", path, headerCredentials, asAda), "410")
	})
}

func TestOnlyShinyAppsResumeAndMayTurnItOff(t *testing.T) {
	for settings, want := range map[string]bool{asShiny: true, asShiny + "resume: false": false, "": false} {
		withTestServer(t, func(w *testServer) {
			w.deploy("a/main", "one", "a/"+settingsFile, settings)
			c, greeting := w.link("/a/websocket/?usher-resume=new")
			w.echo(c)
			w.equal("a greeting with "+settings, greeting != "", want)
			w.equal("the script with "+settings, strings.Contains(w.get("1", "/a/shared/shiny.js"), "createSocket"), want)
		})
	}
}

func TestRetiringEngineWaitsForItsPagesAndForAValidFile(t *testing.T) {
	for _, obstacle := range []string{"page", "file"} {
		withTestServer(t, func(w *testServer) {
			w.contains(w.api("POST", "retire", ""), "409")
			w.stop()
			var exited, invalid atomic.Bool
			w.o.Version, w.o.Exit = "v1", func() { exited.Store(true) }
			w.o.CheckConfig = func() error { return map[bool]error{true: errors.ErrUnsupported}[invalid.Load()] }
			w.open()
			w.deploy("a/main", "one", "a/"+settingsFile, asShiny+"keep: 1")
			c, _ := w.link("/a/websocket/?usher-resume=new")
			if obstacle == "file" {
				invalid.Store(true)
				c.CloseNow()
			}
			w.contains(w.api("POST", "retire", ""), "204")
			w.wait(10 * time.Minute)
			w.equal("an exit despite the "+obstacle, exited.Load(), false)
			w.contains(w.api("GET", "load", ""), `"retiring":"v1"`)
			invalid.Store(false)
			c.CloseNow()
			w.wait(2*resume.Grace + retireEvery)
			w.equal("an exit without the "+obstacle, exited.Load(), true)
		})
	}
}
