package main

import (
	"bufio"
	"html"
	"io"
	"net"
	"net/http"
	"net/http/cookiejar"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
)

// page is what a browser shows.
type page struct{ address, text string }

// row returns the value of a labeled field on a page of the built-in engine.
func (p page) row(name string) string {
	m := regexp.MustCompile(`<dt>` + name + `</dt><dd>([^<]*)`).FindStringSubmatch(p.text)
	if m == nil {
		return ""
	}
	return m[1]
}

// demoBrowser follows links, and keeps cookies.
type demoBrowser struct {
	t      *testing.T
	client *http.Client
}

func newDemoBrowser(t *testing.T) *demoBrowser {
	t.Helper()
	jar, err := cookiejar.New(nil)
	testkit.OK(t, err)
	return &demoBrowser{t, &http.Client{Jar: jar}}
}

func (b *demoBrowser) ask(method, address string) page {
	b.t.Helper()
	r, err := http.NewRequestWithContext(b.t.Context(), method, address, nil)
	testkit.OK(b.t, err)
	r.Header.Set("Accept", "text/html")
	resp, err := b.client.Do(r)
	testkit.OK(b.t, err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	testkit.OK(b.t, err)
	return page{resp.Request.URL.String(), string(text)}
}

// choose follows the link for a user on the identity provider's page.
func (b *demoBrowser) choose(p page, user string) page {
	b.t.Helper()
	m := regexp.MustCompile(`href="([^"]*)">` + user).FindStringSubmatch(p.text)
	if m == nil {
		b.t.Fatalf("%s offers no link to sign in as %s: %s", p.address, user, p.text)
	}
	address, _, _ := strings.Cut(p.address, "?")
	return b.ask(http.MethodGet, address+html.UnescapeString(m[1]))
}

// TestDemoSignInWorksAsTheManualDescribes follows the walkthrough in docs/serve/sign-in.md.
func TestDemoSignInWorksAsTheManualDescribes(t *testing.T) {
	testtier.E2E(t, "runs agents as processes")
	k := startDemoProcess(t, "real", "--sign-in")
	ready := readReady(t, bufio.NewReader(k.out))
	// Ada signs in once, and is known at every door.
	b, sales := newDemoBrowser(t), ready.SignIn+"/doc/sales"
	first := b.choose(b.ask(http.MethodGet, sales), "Ada")
	if first.address != sales || first.row("user") != "ada" {
		t.Fatalf("signing in led to %s, want the document as ada: %s", first.address, first.text)
	}
	finance := ready.SignIn + "/doc/finance"
	if p := b.ask(http.MethodGet, finance); p.row("user") != "ada" {
		t.Errorf("Ada opened %s, want the document as ada: %s", p.address, p.text)
	}
	for _, n := range ready.Nodes {
		if p := b.ask(http.MethodGet, n.Door+"/doc/sales"); p.row("user") != "ada" {
			t.Errorf("the door %s led to %s, want the document as ada: %s", n.Door, p.address, p.text)
		}
	}
	// Her session survives the loss of its door.
	for _, n := range ready.Nodes {
		if n.Name == first.row("door") {
			testkit.OK(t, kill(n.PID))
			await(t, "the door is dead", func() bool { // a dying process still accepts connections for a moment
				conn, err := net.Dial("tcp", strings.TrimPrefix(n.Door, "http://"))
				if err == nil {
					_ = conn.Close()
				}
				return err != nil
			})
		}
	}
	next := b.ask(http.MethodGet, sales)
	if next.row("user") != "ada" || next.row("session at the door") != first.row("session at the door") ||
		next.row("door") == first.row("door") {
		t.Errorf("after the door was killed, %s shows %s; want the same session at another door", next.address, next.text)
	}
	// She signs out. Ben signs in, and has no access to finance.
	if p := b.ask(http.MethodPost, ready.SignIn+"/usher/sign-out"); !strings.Contains(p.text, "You are signed out") {
		t.Errorf("signing out led to %s, want a confirmation: %s", p.address, p.text)
	}
	if p := b.choose(b.ask(http.MethodGet, sales), "Ben"); p.row("user") != "ben" {
		t.Errorf("signing in as Ben led to %s, want the document as ben: %s", p.address, p.text)
	}
	if p := b.ask(http.MethodGet, finance); !strings.Contains(p.text, "do not have access to") {
		t.Errorf("Ben opened %s, want a denial: %s", p.address, p.text)
	}
	testkit.OK(t, k.parent.Process.Signal(os.Interrupt))
	if err := k.parent.Wait(); err != nil {
		t.Errorf("the interrupted demo ended with %v, %s; want exit 0", err, k.errs.String())
	}
	k.nothingLeft(t)
}

// The test starts no app, so it needs no interpreter.
func TestDemoListsAppsInEveryNodesPortal(t *testing.T) {
	testtier.E2E(t, "runs agents as processes")
	dir := t.TempDir()
	commandtest.PutFile(t, filepath.Join(dir, "app.R"), "library(shiny)\n", 0o600)
	commandtest.PutFile(t, filepath.Join(dir, "usher-app.yaml"), "title: Sales by region\n", 0o600)
	k := startDemoProcess(t, "real", "--sign-in", "--apps", dir)
	ready, b := readReady(t, bufio.NewReader(k.out)), newDemoBrowser(t)
	b.choose(b.ask(http.MethodGet, ready.SignIn+"/usher/?all=1"), "Ada")
	for _, n := range ready.Nodes {
		if p := b.ask(http.MethodGet, n.Door+"/usher/?all=1"); !strings.Contains(p.text, "Sales by region") {
			t.Errorf("the portal of %s lacks the app's title: %s", n.Name, p.text)
		}
	}
	testkit.OK(t, k.parent.Process.Kill())
	_ = k.parent.Wait()
	k.nothingLeft(t)
}

func TestDemoDetectsAnAppsKindAndGivesItItsSecrets(t *testing.T) {
	testtier.E2E(t, "runs agents as processes, and needs Flask")
	if err := exec.CommandContext(t.Context(), "python3", "-c", "import flask").Run(); err != nil {
		t.Skipf("import flask: %v", err)
	}

	const code = "import flask, os\napp = flask.Flask(__name__)\napp.get('/')(lambda: 'got ' + os.environ['PASSWORD'])\n"
	dir := filepath.Join(t.TempDir(), "sales")
	testkit.OK(t, os.Mkdir(dir, 0o700))
	commandtest.PutFile(t, filepath.Join(dir, "app.py"), code, 0o600)
	k := startDemoProcess(t, "real", "--nodes", "1", "--apps", dir)
	ready := readReady(t, bufio.NewReader(k.out))

	c, err := api.NewClient(api.ClientConfig{Address: ready.Nodes[0].API, Token: ready.Token})
	testkit.OK(t, err)
	defer c.Close()
	_, err = c.PutAppSecret(t.Context(), "sales", "PASSWORD", "hunter2")
	testkit.OK(t, err)

	b := newDemoBrowser(t)
	for began, text := time.Now(), ""; text != "got hunter2"; time.Sleep(100 * time.Millisecond) {
		if time.Since(began) > 2*time.Minute { // The limit keeps the test from hanging.
			t.Fatalf("the app responds with %.500q, want its secret", text)
		}
		text = b.ask(http.MethodGet, ready.Nodes[0].Door+"/sales/").text
	}

	testkit.OK(t, k.parent.Process.Kill())
	_ = k.parent.Wait()
	k.nothingLeft(t)
}
