package main

import (
	"context"
	"encoding/csv"
	"fmt"
	"html"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/clustertest"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
)

// adminSite is a cluster of one node in fake time, which an administrator changes by command, in the console, or with a cluster file. It
// starts with the application wiki, which has the node's only engine.
type adminSite struct {
	*clustertest.Cluster
	dir      string // replaces $DIR in command lines
	browser  *http.Client
	language string // the browser's Accept-Language
}

// A siteAction does something to a site, and returns what the administrator sees.
type siteAction func(*adminSite) string

// inSite runs the actions in a new site, and then calls check.
func inSite(t *testing.T, given []siteAction, check func(*adminSite)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &adminSite{dir: t.TempDir()}
		s.Cluster = clustertest.New(t, 1, func(n *clustertest.Node) { n.Config.API.Listen = n.Host.IP() + ":14748" })
		for name, text := range map[string]string{"long": "a long password", "short": "short", "secrets": "{long: a long password, short: short}"} {
			commandtest.PutFile(t, filepath.Join(s.dir, name), text, 0o600)
		}

		mustRun("application add wiki --host wiki.internal --engines builtin")(s)
		for _, do := range given {
			do(s)
		}
		check(s)
	})
}

// command runs a command line. At a terminal, it declines every question.
func (s *adminSite) command(line string, isTerminal bool) string {
	s.T.Helper()
	words := csv.NewReader(strings.NewReader(line))
	words.Comma = ' '
	args, err := words.Read()
	testkit.OK(s.T, err)
	for i := range args {
		args[i] = strings.ReplaceAll(args[i], "$DIR", s.dir)
	}

	f, n := newFixture(s.T), s.Node(1)
	f.Vars["USHER_ADDRESS"] = "unix:" + n.Config.API.Socket
	f.Dial, f.Now, f.Poll = n.Host.DialContext, time.Now, 200*time.Millisecond
	f.Terminal.In, f.Stdin = isTerminal, strings.NewReader("n\n")
	code, stdout, stderr := f.Do(args...)
	return fmt.Sprintf("%s%sexit %d", stderr, stdout, code)
}

// typed runs a command at a terminal.
func typed(line string) siteAction { return func(s *adminSite) string { return s.command(line, true) } }

// script runs a command without a terminal.
func script(line string) siteAction {
	return func(s *adminSite) string { return s.command(line, false) }
}

// mustRun is like script for a command that has to succeed.
func mustRun(line string) siteAction {
	return func(s *adminSite) string {
		said := s.command(line, false)
		if !strings.HasSuffix(said, "exit 0") {
			s.T.Fatalf("usher %s: %s", line, said)
		}
		s.Settle()
		return said
	}
}

// applied applies a cluster file as a script does.
func applied(text string, flags ...string) siteAction {
	return func(s *adminSite) string {
		commandtest.PutFile(s.T, filepath.Join(s.dir, "cluster.yaml"), text, 0o600)
		return s.command(strings.Join(append([]string{"cluster apply $DIR/cluster.yaml --yes"}, flags...), " "), false)
	}
}

// written creates a file in $DIR.
func written(name, text string) siteAction {
	return func(s *adminSite) string {
		path := filepath.Join(s.dir, name)
		testkit.OK(s.T, os.MkdirAll(filepath.Dir(path), 0o700))
		return commandtest.PutFile(s.T, path, text, 0o600)
	}
}

// request returns a page of the console after any redirects. With a form, it sends a POST.
func (s *adminSite) request(path string, form url.Values) string {
	s.T.Helper()
	if s.browser == nil {
		token, err := s.Node(1).API().CreateToken(s.T.Context(), api.TokenSpec{Name: "console", Role: "admin"})
		testkit.OK(s.T, err)
		s.browser = s.Browser()
		s.browser.CheckRedirect = nil
		s.browser.Jar, _ = cookiejar.New(nil) // never fails
		s.request("enter", url.Values{"token": {token.Secret}})
	}

	method := http.MethodGet
	if form != nil {
		method = http.MethodPost
	}
	address := "http://" + s.Node(1).Config.API.Listen + "/console/" + path
	r, err := http.NewRequestWithContext(s.T.Context(), method, address, strings.NewReader(form.Encode()))
	testkit.OK(s.T, err)
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	r.Header.Set("Accept-Language", s.language)

	response, err := s.browser.Do(r)
	testkit.OK(s.T, err)
	defer response.Body.Close()
	page, err := io.ReadAll(response.Body)
	testkit.OK(s.T, err)
	_, content, _ := strings.Cut(string(page), "<main")
	return html.UnescapeString(content)
}

// opened opens a page or a form of the console.
func opened(path string) siteAction { return func(s *adminSite) string { return s.request(path, nil) } }

// submitted opens a form of the console, and submits it with its etag and these fields, each written as NAME=VALUE.
func submitted(path string, fields ...string) siteAction {
	return func(s *adminSite) string {
		form := url.Values{}
		if etag := regexp.MustCompile(`name="etag" value="(.*?)">`).FindStringSubmatch(s.request(path, nil)); etag != nil {
			form.Set("etag", etag[1])
		}
		for _, field := range fields {
			name, value, _ := strings.Cut(field, "=")
			form.Set(name, value)
		}
		return s.request(path, form)
	}
}

// openPage keeps a page of the application open until the test ends.
func openPage(s *adminSite) string {
	s.Settle()
	client := s.Browser()
	client.Timeout = 0
	options := &websocket.DialOptions{HTTPClient: client, Host: "wiki.internal"}
	socket, _, err := websocket.Dial(s.T.Context(), s.Node(1).Door()+"/doc/sales/ws", options) //nolint:bodyclose // the socket owns it
	testkit.OK(s.T, err)

	go func() {
		for err := error(nil); err == nil; {
			_, _, err = socket.Read(context.Background())
		}
	}()
	s.T.Cleanup(func() { _ = socket.CloseNow() })
	s.Settle()
	return ""
}

// expectShown checks that the text has each of the parts. A part that begins with "no: " must be absent.
func expectShown(t *testing.T, text string, parts []string) {
	t.Helper()
	for _, part := range parts {
		absent, mustLack := strings.CutPrefix(part, "no: ")
		if strings.Contains(text, absent) == mustLack {
			t.Errorf("want %q in:\n%.2500s", part, regexp.MustCompile(`<[^>]*>`).ReplaceAllString(text, " "))
		}
	}
}

// awaitLogLibrary waits until the cluster has created the library for archived logs.
func awaitLogLibrary(s *adminSite) string {
	s.Eventually(time.Hour, "the library for logs exists", func() bool { return s.Node(1).Agent.View().ArchivedLogs() != nil })
	return ""
}

// addNode lets a second node join.
func addNode(s *adminSite) string {
	s.JoinNode(s.Add())
	s.Settle()
	return ""
}

// confirmed submits a form, and then submits it again with consent to the API's questions, as a browser does.
func confirmed(path string, fields ...string) siteAction {
	return func(s *adminSite) string {
		_, shown, _ := strings.Cut(submitted(path, fields...)(s), `name="shown" value="`)
		shown, _, _ = strings.Cut(shown, `"`)
		return submitted(path, append(slices.Clip(fields), "shown="+shown, "needs_consent=yes")...)(s)
	}
}

func speakGerman(s *adminSite) string {
	s.language = "de"
	return ""
}

// storeListGrant stores the grant hr with a list as its pattern, which earlier releases accepted, and a restore still does.
func storeListGrant(s *adminSite) string {
	const file = `grants: {hr: {application: wiki, path: "/hr/*, /pay/*", reach: path, to: ["group:hr"]}}`
	_, err := s.Node(1).API().ApplyCluster(s.T.Context(), api.ClusterApply{File: []byte(file), KeepSecrets: true})
	testkit.OK(s.T, err)
	return ""
}
