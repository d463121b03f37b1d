package e2e

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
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

const (
	jobLimit = 4 * time.Minute // for each wait, so that the test does not hang
	clickAdd = `(function all(root) { return [...root.querySelectorAll("*")].flatMap(e => [e, ...e.shadowRoot ? all(e.shadowRoot) : []]) })(document)
		.find(e => e.tagName === "BUTTON" && e.textContent.trim() === "Add")?.click()`
)

// jobCluster has two nodes that run apps. n2 is drained until the last column, so that one drain moves all apps.
type jobCluster struct {
	*cluster.Cluster
	dir      string
	control  string        // the directory in which the apps save, and find the test's signals
	starts   chan struct{} // limits how many apps and pages start at once
	browsing sync.Mutex    // a browser takes one call at a time
	deployed sync.Map      // has the names of the apps that an earlier column has deployed
}

// The rows are the ways in which each framework works, and the columns the reasons to stop an app. The cells of a column run concurrently.
// USHER_BINARY may name another build to test.
func TestEveryJobFinishesAndEveryClientGetsTheNewVersion(t *testing.T) {
	testtier.E2E(t, "needs Chromium and the frameworks, and runs agents as processes")
	if err := exec.CommandContext(t.Context(), "python3", "-c", "import fastapi, streamlit, shiny, voila").Run(); err != nil {
		t.Skipf("python3 lacks the frameworks, which test.sh frameworks installs: %v", err)
	}
	c := openJobCluster(t)

	for _, column := range []string{"code", "same-files", "secret", "drain"} {
		t.Run(column, func(t *testing.T) {
			testkit.OK(t, os.WriteFile(filepath.Join(c.control, "column"), []byte(column), 0o600))
			b := browser.Start(t)

			var saving, cells sync.WaitGroup
			saving.Add(len(jobApps()))
			drain := sync.OnceValue(func() error {
				return errors.Join(c.usher(t, "node", "activate", "n2"), c.usher(t, "node", "drain", "n1", "--deadline", "1s"))
			})
			for _, a := range jobApps() {
				cells.Go(func() {
					begun := sync.OnceFunc(saving.Done)
					defer begun()
					t.Run(a.name(), func(t *testing.T) {
						cell := &jobCell{T: t, jobCluster: c, app: a, saved: filepath.Join(c.control, a.name()+"-"+column)}
						cell.beginSave(b)
						begun()

						if column == "drain" {
							saving.Wait()
							cell.check(drain)
						} else {
							cell.check(func() error { return cell.change(column) })
						}
					})
				})
			}
			cells.Wait()
		})
	}
}

func openJobCluster(t *testing.T) *jobCluster {
	c := &jobCluster{dir: t.TempDir(), control: t.TempDir(), starts: make(chan struct{}, 3)}
	binary := os.Getenv("USHER_BINARY")
	if binary == "" {
		binary = buildUsher(t)
	}
	ports, err := cluster.FreePorts(t.Context(), 2)
	testkit.OK(t, err)

	cfg := cluster.Config{Binary: binary, Dir: t.TempDir(), Nodes: 2, Libraries: true, Flags: []string{"--election-timeout", "5s"}}
	for i, name := range []string{"n1", "n2"} {
		own := filepath.Join(cfg.Dir, name+"-apps")
		text := fmt.Sprintf(`{isolate: true, ports: %[1]d000-%[1]d999, access: {"*": {write: %q}}, defaults: {start_timeout: 10m}}`, 24+i, c.control)
		testkit.OK(t, os.WriteFile(own+".yaml", []byte(text), 0o600))
		e := &cluster.Process{Name: "engine of " + name, Log: own + ".log", Env: []string{"CONTROL=" + c.control}, Args: []string{
			binary, "engine", "--apps", filepath.Join(cfg.Dir, name, "libraries/apps"), "--listen", ports[i],
			"--state-dir", own, "--apps-config", own + ".yaml",
		}}
		testkit.OK(t, e.StartAt(t.Context(), ports[i]))
		t.Cleanup(func() { _ = e.Kill(context.Background()) })
		cfg.Engines = append(cfg.Engines, "apps=http://"+ports[i])
	}

	c.Cluster, err = cluster.Open(t.Context(), cfg)
	testkit.OK(t, err)
	t.Cleanup(func() { testkit.OK(t, c.Close()) })

	first := filepath.Join(c.dir, "first")
	testkit.OK(t, errors.Join(os.Mkdir(first, 0o700), os.WriteFile(filepath.Join(first, "index.html"), nil, 0o600)))
	testkit.OK(t, c.usher(t, "app", "deploy", first, "--host", "127.0.0.1", "--yes"))
	testkit.OK(t, c.usher(t, "library", "add", "app-data", "--mode", "folder", "--one-writer", "*"))
	testkit.OK(t, c.usher(t, "node", "drain", "n2", "--deadline", "1s"))
	return c
}

func (c *jobCluster) usher(t *testing.T, args ...string) error {
	a, err := c.Agents[0].Usher(t.Context(), args...)
	if err == nil && a.Status != 0 {
		err = fmt.Errorf("%s exited with %d: %s%s", a.Line, a.Status, a.Out, a.Err)
	}
	return err
}

// jobCell is one cell of the table.
type jobCell struct {
	*testing.T
	*jobCluster
	app    jobApp
	saved  string // the file that the slow save writes
	client *http.Client
	stamp  string // the client's first response
	began  time.Time
}

func (c *jobCell) url() string { return "http://" + c.Agents[0].Door + "/" + c.app.name() + "/" }

func (c *jobCell) folder() string { return filepath.Join(c.dir, c.app.name()) }

func (c *jobCell) deploy() error { return c.usher(c.T, "app", "deploy", c.folder(), "--yes") }

func (c *jobCell) text() string {
	b, _ := os.ReadFile(c.saved)
	return string(b)
}

// beginSave makes the first calls of a client without a page, and starts the slow save from a page that stays open.
func (c *jobCell) beginSave(b *browser.Browser) {
	c.starts <- struct{}{}
	defer func() { <-c.starts }()
	c.Cleanup(func() {
		if c.Failed() {
			c.Log(c.log())
		}
	})

	if _, known := c.deployed.LoadOrStore(c.app.name(), true); !known {
		settings := fmt.Sprintf("{kind: %s, file: %s, data: %t}", c.app.kind, c.app.file, !c.app.noData)
		testkit.OK(c, os.CopyFS(c.folder(), os.DirFS("testdata/jobs")))
		testkit.OK(c, os.WriteFile(filepath.Join(c.folder(), c.app.file), []byte(c.app.code), 0o600))
		testkit.OK(c, os.WriteFile(filepath.Join(c.folder(), "usher-app.yaml"), []byte(settings), 0o600))
		testkit.OK(c, c.deploy())
	}

	jar, _ := cookiejar.New(nil)
	c.client = &http.Client{Jar: jar}
	for range 2 { // A client counts as a user once it has come back.
		c.until("the app responds", func() (ok bool) {
			c.stamp, ok = c.poll()
			return ok
		})
	}
	c.began = time.Now()

	tab := c.openPage(b)
	c.until("the save has begun", func() bool {
		c.browsing.Lock()
		defer c.browsing.Unlock()
		if c.text() == "" {
			_, _ = tab.Eval(clickAdd) // A click fails or is lost until the page has connected.
		}
		return c.text() != ""
	})
}

func (c *jobCell) openPage(b *browser.Browser) *devtools.Tab {
	c.browsing.Lock()
	defer c.browsing.Unlock()

	tab, err := b.OpenPrivate()
	testkit.OK(c, err)
	testkit.OK(c, tab.Go(c.url()))
	return tab
}

// change gives the order of a column other than the drain.
func (c *jobCell) change(column string) error {
	switch column {
	case "secret":
		file := filepath.Join(c.TempDir(), "password")
		return cmp.Or(os.WriteFile(file, []byte("hunter2"), 0o600), c.usher(c.T, "secret", "set", "PASSWORD", "--app", c.app.name(), "--file", file))
	case "code":
		return cmp.Or(os.WriteFile(filepath.Join(c.folder(), "version"), []byte("2"), 0o600), c.deploy())
	}
	return c.deploy()
}

// check gives an order during the save, while the client keeps polling.
func (c *jobCell) check(order func() error) {
	testkit.OK(c, os.WriteFile(c.saved+".go", nil, 0o600))
	var ordered sync.WaitGroup
	defer ordered.Wait()
	ordered.Go(func() {
		if err := order(); err != nil {
			c.Error(err)
		}
	})

	c.until("the polling client has the new process", func() bool {
		// The processes of an app with data never overlap, so only a new one can respond after the old one's stop.
		hasStopped := slices.ContainsFunc(c.lines(), func(line api.DocumentLine) bool {
			return line.Time.After(c.began) && strings.Contains(line.Text, "usher: stopped")
		})
		stamp, ok := c.poll()
		if strings.Contains(c.stamp, "stamp ") {
			return ok && stamp != c.stamp
		}
		return ok && hasStopped
	})

	if c.app.noData { // Its old process goes on beside the new one.
		c.until("the save has ended", func() bool { return c.text() != "half" })
	}
	if got := c.text(); got != "half rest" {
		c.Errorf("the save has written %q, want %q", got, "half rest")
	}
	if log := c.log(); strings.Contains(log, "still working") || strings.Contains(log, "was killed") {
		c.Error("the app's log warns of interrupted work, want no warning")
	}
}

// poll makes one call of the client, and reports whether the app has responded. Most apps do so with 404.
func (c *jobCell) poll() (body string, ok bool) {
	req, _ := http.NewRequestWithContext(c.Context(), http.MethodGet, c.url()+"poll", nil)
	resp, err := c.client.Do(req)
	if err != nil {
		return "", false
	}
	defer resp.Body.Close()

	b, err := io.ReadAll(resp.Body)
	return string(b), err == nil && resp.StatusCode < http.StatusInternalServerError
}

func (c *jobCell) lines() []api.DocumentLine {
	l, _ := c.Agents[0].Client.AppLog(context.WithoutCancel(c.Context()), c.app.name(), api.Page(api.MaxPage, ""))
	return l.Items
}

func (c *jobCell) log() string {
	var b strings.Builder
	for _, line := range c.lines() {
		fmt.Fprintln(&b, line.Time.Format(time.TimeOnly), line.Node.Name, line.Text)
	}
	return b.String()
}

func (c *jobCell) until(what string, done func() bool) {
	c.Helper()
	ctx, cancel := context.WithTimeout(c.Context(), jobLimit)
	defer cancel()
	for !done() {
		if cadence.Sleep(ctx, 2*time.Second) != nil {
			c.Fatalf("gave up waiting until %s; the save has written %q", what, c.text())
		}
	}
}
