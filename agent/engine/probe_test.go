package engine

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/fsm/peer"
)

func TestParseProbe(t *testing.T) {
	get := func(p Probe) Probe {
		p.Kind = ProbeHTTP
		if p.Method == "" {
			p.Method = "GET"
		}
		return p
	}
	for in, want := range map[string]Probe{
		"tcp": {Kind: ProbeTCP}, "/": get(Probe{Path: "/"}), "/a?b=c": get(Probe{Path: "/a?b=c"}), " GET  /a 204 ": get(Probe{Path: "/a", Status: 204}),
		"HEAD /a 200 host=app.example.com:80": get(Probe{Method: "HEAD", Path: "/a", Status: 200, Host: "app.example.com:80"}),
		"OPTIONS /a host=[::1] 401":           get(Probe{Method: "OPTIONS", Path: "/a", Status: 401, Host: "[::1]"}),
	} {
		if got, err := ParseProbe(in); err != nil || got != want {
			t.Errorf("%q: %+v, %v", in, got, err)
		}
	}
	for _, in := range []string{"", " ", "udp", "tcp /", "healthz", "POST /", "get /", "HEAD", "/ 20", "/ 0", "/ 600", "/ 200 201", "/ 2xx", "/ host=", "/ host=a host=b", "/ host=a/b", "/ #x", "/\x01"} {
		if got, err := ParseProbe(in); err == nil {
			t.Errorf("%q is taken for %+v", in, got)
		}
	}
}

func TestParseProbes(t *testing.T) {
	of, err := ParseProbes([]string{"/first", "a=tcp", "/all?x=y", "b=HEAD /b 200"}, []string{"a", "b", "c"})
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{"a": "", "b": "/b", "c": "/all?x=y"} {
		if p, ok := of(name); !ok || p.Path != want {
			t.Errorf("%s: %+v, %v", name, p, ok)
		}
	}
	if none, err := ParseProbes(nil, []string{"a"}); err != nil {
		t.Error(err)
	} else if _, ok := none("a"); ok {
		t.Error("there is a probe where none was given")
	}
	if _, err := ParseProbes([]string{"z=tcp"}, []string{"a", "b"}); err == nil || !strings.Contains(err.Error(), "no engine z, only a, b") {
		t.Errorf("a probe of no engine: %v", err)
	}
}

func TestProbeCommand(t *testing.T) {
	for in, want := range map[string]string{
		"tcp": "nc -vz 127.0.0.1 3838", "/": "curl -v http://127.0.0.1:3838", "/up/ 204": "curl -v http://127.0.0.1:3838/up/",
		"HEAD /up 200 host=app.example.com": "curl -v --head -H 'Host: app.example.com' http://127.0.0.1:3838/up",
		"OPTIONS /a?b='c'&d":                `curl -v -X OPTIONS 'http://127.0.0.1:3838/a?b='\''c'\''&d'`,
	} {
		p, err := ParseProbe(in)
		if got := p.Command("http://127.0.0.1:3838"); err != nil || got != want {
			t.Errorf("%s: %s, %v, want %s", in, got, err, want)
		}
	}
}

// The health check request matches the probe's configuration.
func TestProbeAsksAsItSays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		f.serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method != "HEAD" || r.RequestURI != "/up?x" || r.Host != "app.example.com" {
				w.WriteHeader(http.StatusNotFound)
				_, _ = io.WriteString(w, r.Method+r.RequestURI+r.Host)
				return
			}
			w.Header().Set("Content-Length", "5")
			w.WriteHeader(http.StatusAccepted)
		}))
		defer f.stop()
		e := f.engine(func(c *Config) {
			var err error
			if c.Health, err = ParseProbe("HEAD /up?x 202 host=app.example.com"); err != nil {
				t.Error(err)
			}
		})
		defer run(t, e)()
		wantHealth(t, e, peer.Healthy)
	})
}
