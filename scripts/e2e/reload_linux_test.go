package e2e

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/scripts/kit/browser"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/devtools"
)

// reloadHost has no TLS and is not loopback, so Chromium sends no Sec-Fetch headers that would tell a download from a page.
const reloadHost = "pages.example"

// reloadSite is an application of testdata/reload on two servers, which are named app and app-2 like their engines.
type reloadSite struct {
	*testing.T
	*jobCluster
	browser *browser.Browser
	url     string
	broken  string // the file that makes the pages of the first server die
}

func TestUsersLeaveASlowOrBrokenServerAndLoseNothing(t *testing.T) {
	testtier.E2E(t, "needs Chromium and the frameworks, and runs agents as processes")
	if err := exec.CommandContext(t.Context(), "python3", "-c", "import streamlit, shiny").Run(); err != nil {
		t.Skipf("python3 lacks the frameworks, which test.sh frameworks installs: %v", err)
	}

	for _, f := range []struct{ name, preset, command string }{
		{"Streamlit", "streamlit", "python3 -m streamlit run testdata/reload/streamlit_app.py --server.address=127.0.0.1 --server.port=%s " +
			"--server.headless=true --server.fileWatcherType=none --browser.gatherUsageStats=false"},
		{"R", "shiny", "Rscript -e shiny::runApp('testdata/reload',port=%s)"},
		{"Python", "shiny", "python3 -B -m shiny run --no-dev-mode --port=%s testdata/reload/shiny_app.py"},
	} {
		t.Run(f.name, func(t *testing.T) {
			s := openReloadSite(t, f.preset, f.command)
			s.leaveSlowServer()
			if f.preset == "shiny" {
				s.nameBrokenServer()
			}
		})
	}
}

func openReloadSite(t *testing.T, preset, command string) *reloadSite {
	binary, dir := os.Getenv("USHER_BINARY"), t.TempDir()
	if binary == "" {
		binary = buildUsher(t)
	}

	// The empty entry avoids --engine none, with which a node refuses the application's engines too.
	c, err := cluster.Open(t.Context(), cluster.Config{Binary: binary, Dir: dir, Nodes: 1, Engines: []string{""}})
	testkit.OK(t, err)
	t.Cleanup(func() { testkit.OK(t, c.Close()) })
	s := &reloadSite{T: t, jobCluster: &jobCluster{Cluster: c}, broken: filepath.Join(dir, "app.broken")}

	addresses, err := cluster.FreePorts(t.Context(), 2)
	testkit.OK(t, err)
	add := []string{"application", "add", "app", "--host", reloadHost, "--preset", preset, "--yes"}
	for i, name := range []string{"app", "app-2"} {
		_, port, _ := net.SplitHostPort(addresses[i])
		server := &cluster.Process{
			Name: name, Log: filepath.Join(dir, name+".log"), Args: strings.Fields(fmt.Sprintf(command, port)),
			Env: []string{"SERVER=" + name, "BROKEN=" + filepath.Join(dir, name+".broken")},
		}
		testkit.OK(t, server.StartAt(t.Context(), addresses[i]))
		t.Cleanup(func() { _ = server.Kill(context.Background()) })
		add = append(add, "--engine", "http://"+addresses[i])
	}
	testkit.OK(t, s.usher(t, add...))

	_, port, _ := net.SplitHostPort(c.Agents[0].Door)
	s.url = "http://" + reloadHost + ":" + port + "/"
	s.browser = browser.Start(t, "--host-resolver-rules=MAP "+reloadHost+" 127.0.0.1")
	return s
}

// offer drains or activates the second engine.
func (s *reloadSite) offer(second bool) {
	args := []string{"node", "activate", "n1", "--engine", "app-2"}
	if !second {
		args = []string{"node", "drain", "n1", "--engine", "app-2", "--detach"}
	}
	testkit.OK(s, s.usher(s.T, args...))
	testkit.OK(s, cadence.Sleep(s.Context(), 2*time.Second))
}

func (s *reloadSite) engine(name string) api.Engine {
	all, err := s.Agents[0].Client.Engines(s.Context(), api.WithDetails())
	testkit.OK(s, err)
	return all.Items[slices.IndexFunc(all.Items, func(e api.Engine) bool { return e.Name == name })]
}

// newUser opens the application in a browser context of its own, and waits for a condition.
func (s *reloadSite) newUser(condition string) *devtools.Tab {
	tab, err := s.browser.OpenPrivate()
	testkit.OK(s, err)
	testkit.OK(s, tab.Go(s.url))
	testkit.OK(s, tab.Until(2*time.Minute, condition))
	return tab
}

func shows(text string) string { return fmt.Sprintf("document.body?.innerText.includes(%q)", text) }

func button(label string) string {
	return fmt.Sprintf("[...document.querySelectorAll('button, a')].find(e => e.innerText.trim() == %q)", label)
}

// overload makes three users keep the first server busy, and returns a function that stops them.
func (s *reloadSite) overload() (stop func()) {
	var users []*devtools.Tab
	for range 3 {
		users = append(users, s.newUser(shows("runs 0.")+" && "+button("Work")))
	}
	for _, tab := range users {
		_, err := tab.Eval("let runs = 0; setInterval(() => { if (document.body.innerText.includes(`runs ${runs}.`)) { runs++; " +
			button("Work") + ".click() } }, 50)")
		testkit.OK(s, err)
	}

	return func() {
		for _, tab := range users {
			testkit.OK(s, tab.Close())
		}
	}
}

// reload reloads a page, and checks which server has it then.
func (s *reloadSite) reload(what string, tab *browser.Tab, want string) {
	const place = "[location.href, history.length, history.state?.step]"
	before := tab.Eval("window.isOld = true; " + place)
	tab.Do("Page.reload", nil, nil)
	tab.Until("!window.isOld && " + shows("runs 0."))

	if tab.Eval(shows("server "+want+"\n")) != "true" {
		s.Errorf("%s: the page shows %s, want the server %s", what, tab.Eval("document.body.innerText"), want)
	}
	if after := tab.Eval(place); after != before {
		s.Errorf("%s: the address and history are %s, want %s", what, after, before)
	}
}

// transfer uploads a file of some size in a page, and downloads the name of its server.
func (s *reloadSite) transfer(tab *browser.Tab, size int, server string) {
	tab.Until("document.querySelector('input[type=file]') && " + button("Save"))
	tab.Eval(fmt.Sprintf(`(input => {
		const files = new DataTransfer()
		files.items.add(new File(['x'.repeat(%d)], 'a.txt'))
		input.files = files.files
		input.dispatchEvent(new Event('change', {bubbles: true}))
	})(document.querySelector('input[type=file]'))`, size))
	tab.Until(shows(fmt.Sprint("uploaded ", size)))

	dir := s.TempDir()
	testkit.OK(s, s.browser.Do("Browser.setDownloadBehavior", map[string]string{"behavior": "allow", "downloadPath": dir}, nil))
	tab.Eval(button("Save") + ".click()")
	testkit.OK(s, cluster.Until(s.Context(), time.Minute, "the download", func(context.Context) error {
		got, err := os.ReadFile(filepath.Join(dir, "saved.txt"))
		if err == nil && string(got) != server {
			return fmt.Errorf("it has %q, want %q", got, server)
		}
		return err
	}))
}

func (s *reloadSite) leaveSlowServer() {
	s.offer(false)
	first, second := s.browser.Open(s.url+"?x=1"), s.browser.Open(s.url)
	first.Until(shows("runs 0."))
	second.Until(shows("runs 0."))
	first.Eval("history.pushState({step: 2}, '', '#part')")

	defer s.overload()()
	s.offer(true)
	testkit.OK(s, cadence.Sleep(s.Context(), 20*time.Second))

	const newcomers = 8
	for range newcomers {
		r, err := http.NewRequestWithContext(s.Context(), http.MethodGet, "http://"+s.Agents[0].Door, nil)
		testkit.OK(s, err)
		r.Host = reloadHost
		resp, err := http.DefaultClient.Do(r)
		testkit.OK(s, err)
		testkit.OK(s, resp.Body.Close())
		testkit.OK(s, cadence.Sleep(s.Context(), time.Second))
	}
	slow, other := s.engine("app"), s.engine("app-2")
	s.Logf("the slow server has the load %+v and %+v; the other has %d of %d new users", slow.Usage, slow.Recent, other.Sessions, newcomers)
	if other.Sessions < newcomers*3/4 {
		s.Errorf("the idle server has got %d of %d new users, want at least three quarters", other.Sessions, newcomers)
	}

	s.reload("beside another tab", second, "app")
	second.Close()
	first.Do("Page.bringToFront", nil, nil)
	s.transfer(first, 3, "app")

	s.reload("alone", first, "app-2")
	s.transfer(first, 5, "app-2")
	all, err := s.Agents[0].Client.Sessions(s.Context(), api.SessionFilter{})
	testkit.OK(s, err)
	if !slices.ContainsFunc(all.Items, func(one api.Session) bool { return one.Moved != nil && one.Moved.Reason == "engine-overloaded" }) {
		s.Errorf("the sessions are %+v, want one that has left an overloaded engine", all.Items)
	}
}

func (s *reloadSite) nameBrokenServer() {
	s.offer(false)
	testkit.OK(s, os.WriteFile(s.broken, nil, 0o600))
	began := time.Now()
	for range 5 {
		testkit.OK(s, s.newUser("document.querySelector('#shiny-disconnected-overlay')").Close())
	}

	testkit.OK(s, cluster.Until(s.Context(), time.Minute, "the warning", func(context.Context) error {
		if e := s.engine("app"); !e.Failing {
			return fmt.Errorf("the engine is %s with %+v", e.Condition(), e.Recent)
		}
		return nil
	}))
	status, err := s.Agents[0].Client.Status(s.Context())
	testkit.OK(s, err)
	s.Logf("%s after the server broke: %s", time.Since(began).Round(time.Second), status.Warnings)
}
