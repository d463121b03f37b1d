package door

import (
	"cmp"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
)

// TestOptionsWithCurl checks each option, enabled and disabled, with a non-Go client over TLS and HTTP/2.
func TestOptionsWithCurl(t *testing.T) {
	testtier.E2E(t, "it runs curl")
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skip("NOT TESTED: there is no curl on PATH; Debian has it in the package curl")
	}
	engine, long := &bareEngine{listen(t)}, strings.Repeat("text ", 1000)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/login":
			w.Header().Set("Set-Cookie", "sid=1; Path=/; Domain=127.0.0.1")
			http.Redirect(w, r, "http://"+engine.Host()+"/home", http.StatusFound)
		case "/long":
			_, _ = io.WriteString(w, long)
		default:
			sid, _ := r.Cookie("sid")
			_, _ = io.WriteString(w, r.URL.Path+" ["+sid.String()+"] ")
		}
	})}
	go func() { _ = server.Serve(engine.l) }() // ends with Close
	t.Cleanup(func() { _ = server.Close() })
	var settings atomic.Pointer[Settings]
	settings.Store(DefaultSettings())
	cert, _ := certificate(t)
	var redirect net.Listener
	p := newPairBeside(t, engine, func(c *Config) {
		redirect = listenForUsers(t)
		c.TLS, c.Settings, c.Redirect = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}, settings.Load, redirect
	})
	at := func(l net.Listener) string { return strings.Replace(l.Addr().String(), "127.0.0.1", "app.example", 1) }
	// the other door has the engine and the redirect listener
	door, port := "https://"+at(p.users[0]), p.users[0].Addr().(*net.TCPAddr).Port

	for _, c := range []struct {
		name   string
		change func(*Settings)
		args   []string
		want   string // expected in curl's output or in the files that it saves
	}{
		{"a rate", func(s *Settings) { s.Guard = NewGuard(nil, 1, 1) }, []string{"-w", "%{http_code}", door + "/", door + "/"}, "429"},
		{"methods", func(s *Settings) { s.Guard = NewGuard([]string{"GET"}, 0, 0) }, []string{"-i", "-X", "DELETE", door + "/"}, "allow: GET, HEAD"},
		{"compression", func(s *Settings) { s.Compress = true }, []string{"--compressed", "-w", "%header{content-encoding}", door + "/long"}, long + "gzip"},
		{
			"redirects", func(s *Settings) { s.Rewrite = &RewriteSettings{Redirects: true} },
			[]string{"-L", "-w", "%{url_effective}", door + "/login"}, "/home [sid=1] " + door + "/home",
		},
		{"SameSite", func(s *Settings) { s.Rewrite = &RewriteSettings{Cookies: CookiesStrict} }, []string{"-i", door + "/login"}, "127.0.0.1; Secure; SameSite=Strict"},
		{
			"Partitioned", func(s *Settings) { s.Rewrite = &RewriteSettings{Cookies: CookiesPartitioned} },
			[]string{"-i", door + "/login"}, "127.0.0.1; Secure; SameSite=None; Partitioned",
		},
		{"names below the host", func(s *Settings) { s.HSTS, s.HSTSSubdomains = time.Hour, true }, []string{door + "/"}, "\n.app.example "},
		{"the public port", func(s *Settings) { s.PublicPort = port }, []string{"-L", "-w", "%{url_effective}", "http://" + at(redirect) + "/a"}, "/a [] " + door + "/a"},
		{"a prefix", func(s *Settings) {
			s.Rewrite = &RewriteSettings{Redirects: true}
			own := *s
			own.Application = ApplicationSettings{Name: "own", Hosts: []string{"app.example/wiki/"}, StripPrefix: true}
			s.AddApplications([]*Settings{&own}, func(string) string { return "own" })
		}, []string{"-L", "-w", "%{url_effective}", door + "/wiki/login"}, "/home [sid=1] " + door + "/wiki/home"},
	} {
		for _, on := range []bool{false, true} {
			set := DefaultSettings()
			if on {
				c.change(set)
			}
			settings.Store(set)
			hsts := filepath.Join(t.TempDir(), "hsts")
			args := []string{"-q", "-ksS", "--noproxy", "*", "--max-time", "60", "--connect-to", "app.example::127.0.0.1:", "-b", "", "--hsts", hsts}
			out, err := exec.CommandContext(t.Context(), "curl", append(args, c.args...)...).CombinedOutput()
			kept, errKept := os.ReadFile(hsts)
			if err = cmp.Or(err, errKept); err != nil || strings.Contains(string(out)+string(kept), c.want) != on {
				t.Errorf("%s, on %v: %v, %.400s %s", c.name, on, err, out, kept)
			}
		}
	}
}
