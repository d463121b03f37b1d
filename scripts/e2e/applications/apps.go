//go:build unix

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/devtools"
)

const (
	appsHost    = "apps.example"
	examplesDir = "docs/examples/apps"
	saveEvery   = time.Second
)

// examples are the manual's apps, with the file that holds each one's greeting.
var examples = []struct{ name, file string }{{"shiny-python", "app.py"}, {"shiny-r", "app.R"}, {"streamlit", "dice.py"}}

// unchanged lists apps that have no support for usher's session recovery. Ada ticks a box and clicks a button twice. before is what the
// page then shows, and after is what it shows once its node has been killed.
var unchanged = []struct {
	name, before, after string
	reload              bool // the page must be reloaded, because it does not reconnect
	click               bool // the page shows its old output until the next click
}{
	{"plain-python", "input=1 server=2", "input=1 server=0", true, false},
	{"forced-r", "input=1 server=2", "input=1 server=1", false, false}, // Shiny treats the resent click count as a new click.
	{"plain-streamlit", "input=1 server=2 url=2", "input=1 server=1 url=3", false, true},
}

// appsTrial tests usher engine --apps and session recovery with real frameworks.
type appsTrial struct {
	*trial
	engines []*server // by node
	rolls   map[string]int
}

func (t *trial) runApps(ctx context.Context, binary string) (err error) {
	if !installed("chromium") || !installed("shiny") || !installed("streamlit") || !installed("Rscript") {
		return nil
	}
	a := &appsTrial{trial: t, rolls: map[string]int{}}
	defer func() {
		for _, e := range a.engines {
			err = errors.Join(err, e.Stop(context.WithoutCancel(ctx)))
		}
	}()
	engines, err := a.startEngines(ctx, binary)
	if err != nil {
		return err
	}
	if err := t.open(ctx, binary, engines); err != nil {
		return err
	}
	return t.browse(ctx, devtools.Find(), []step{
		{"the helper passes its tests", a.testHelper},
		{"each app takes two commands", a.deploy},
		{"Ada sees only her apps in the portal, and opens each", a.openExamples},
		{"she keeps her work when an app's node is killed", a.killExamples},
		{"she keeps her work when it is drained", a.drainExamples},
		{"she notices nothing of a new version until she reloads", a.redeploy},
		{"a version that does not start leaves the old one serving", a.deployBroken},
		{"unchanged apps recover what the manual says", a.killUnchanged},
		{"idle apps end", a.leave},
	})
}

// python returns the interpreter of the environment that has Streamlit.
func python() string {
	streamlit, _ := exec.LookPath("streamlit") // runApps has found it
	return filepath.Join(filepath.Dir(streamlit), "python3")
}

// startEngines starts an engine for each node, and returns the agents' --engine values.
func (a *appsTrial) startEngines(ctx context.Context, binary string) (flags []string, err error) {
	config := filepath.Join(a.dir, "apps.yaml")
	text := fmt.Appendf(nil, "kinds:\n  shiny-python: {interpreter: %q}\n  streamlit: {interpreter: %[1]q}\ndefaults: {idle_timeout: 20s}\n", python())
	err = errors.Join(os.WriteFile(config, text, 0o600), os.CopyFS(a.dir, files), os.CopyFS(a.folder(""), os.DirFS(examplesDir)),
		os.CopyFS(a.folder("payroll"), os.DirFS(filepath.Join(examplesDir, "shiny-r"))), os.RemoveAll(a.folder("report")))
	if err != nil {
		return nil, err
	}
	for i := range nodes {
		node := fmt.Sprintf("n%d", i+1)
		e, err := a.startServer(ctx, "apps-"+node, "", func(port string) []string {
			return []string{binary, "engine", "--apps", filepath.Join(a.dir, node, "libraries", "apps"), "--listen", "127.0.0.1:" + port,
				"--apps-config", config, "--state-dir", filepath.Join(a.dir, "apps-"+node, "state")}
		})
		if err != nil {
			return nil, err
		}
		a.engines, flags = append(a.engines, e), append(flags, "builtin apps="+e.url)
	}
	return flags, nil
}

// folder returns the author's copy of an app.
func (a *appsTrial) folder(app string) string { return filepath.Join(a.dir, "files", "apps", app) }

func (a *appsTrial) testHelper(ctx context.Context) (string, error) {
	cmd := exec.CommandContext(ctx, python(), "-B", filepath.Join(a.dir, "files", "usher_state_test.py"))
	cmd.Env = append(os.Environ(), "PYTHONPATH="+a.folder("streamlit"))
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("%w: %s", err, out)
	}
	return "", nil
}

func (a *appsTrial) deploy(ctx context.Context) (string, error) {
	lines := [][]string{
		{"library", "add", "apps"}, {"application", "add", "apps", "--host", appsHost, "--engines", "apps", "--preset", "apps"},
		{"setting", "set", "session.save_every", saveEvery.String()},
	}
	apps, err := os.ReadDir(a.folder(""))
	if err != nil {
		return "", err
	}
	for _, app := range apps {
		group := "group:finance"
		if app.Name() == "payroll" {
			group = "group:personnel"
		}
		lines = append(lines, []string{"file", "put", a.folder(app.Name()), "apps/"},
			[]string{"grant", "add", "--yes", "--application", "apps", "--document", app.Name(), "--to", group})
	}
	err = a.usher(ctx, lines...)
	for _, app := range apps {
		if err == nil {
			listed := func(d api.Document) bool { return len(d.Versions) == 1 && d.Processes == 0 }
			_, err = a.awaitApp(ctx, app.Name(), "is listed without a process", listed)
		}
	}
	return "", err
}

// awaitApp waits until the app's entry in usher document list satisfies ok.
func (a *appsTrial) awaitApp(ctx context.Context, app, what string, ok func(api.Document) bool) (found api.Document, err error) {
	err = cluster.Until(ctx, stepWithin, app+" "+what, func(ctx context.Context) error {
		list, err := a.cluster.Agents[0].Client.Documents(ctx)
		if i := slices.IndexFunc(list.Items, func(d api.Document) bool { return d.Key == "apps:"+app }); i >= 0 {
			if found = list.Items[i]; ok(found) {
				return nil
			}
		}
		return errors.Join(err, fmt.Errorf("the list shows %+v", found))
	})
	return found, err
}

// JavaScript for the apps' pages.
const (
	canRoll     = `[...document.querySelectorAll("button")].find(b => b.textContent.trim() === "Roll" && !b.disabled)`
	clickRoll   = canRoll + ".click()"
	rollsShown  = `JSON.parse(document.body?.innerText.match(/Rolls: (\[.*\])/)?.[1] ?? "null")`
	reconnected = `live.length > sockets && live.at(-1).opened && !live.at(-1).ended`
)

func showsText(text string) string { return fmt.Sprintf("document.body?.innerText.includes(%q)", text) }

// act brings an app's tab to the front, because hidden tabs render nothing, runs a script, and waits for a condition.
func (a *appsTrial) act(app, script, condition string) error {
	tab := a.ada.tabs[app]
	if err := tab.Do("Page.bringToFront", nil, nil); err != nil {
		return err
	}
	if _, err := tab.Eval(script); err != nil {
		return a.ada.shows(app, err)
	}
	return a.ada.sees(app, condition)
}

// reload reloads an app's page, and waits for a text.
func (a *appsTrial) reload(app, text string) error {
	return a.act(app, "window.old = true; location.reload()", "!window.old && "+showsText(text))
}

// roll adds a roll. The server must return all earlier ones with it, which a page that merely still shows them would not prove.
func (a *appsTrial) roll(app string) error {
	a.rolls[app]++
	if err := a.act(app, "", canRoll); err != nil {
		return err
	}
	return a.act(app, clickRoll, fmt.Sprintf("%s?.length === %d", rollsShown, a.rolls[app]))
}

func (a *appsTrial) openExamples(context.Context) (string, error) {
	a.provider.Lock()
	a.provider.User = map[string]any{"sub": "1", "preferred_username": "ada", "groups": []string{"finance"}}
	a.provider.Unlock()
	tiles := fmt.Sprintf(`document.querySelectorAll("h3 a").length === %d && !document.body.innerHTML.includes("payroll")`,
		len(examples)+len(unchanged))
	for _, e := range examples {
		if err := a.ada.open(e.name, a.url(appsHost, "/"), tiles); err != nil {
			return "", err
		}
		click := fmt.Sprintf(`document.querySelector("h3 a[href$='%%3a%s' i]").click()`, e.name)
		if err := a.act(e.name, click, showsText("Hello, ada.")+" && "+rollsShown); err != nil {
			return "", err
		}
		if err := a.roll(e.name); err != nil {
			return "", err
		}
	}
	return "", a.act(examples[0].name, `void fetch("/payroll/").then(r => window.denied = r.status)`, "window.denied === 403")
}

// nodeOf returns the index of the node that has Ada's session of an app.
func (a *appsTrial) nodeOf(ctx context.Context, app string) (int, error) {
	all, err := a.sessions(ctx, "ada")
	for _, s := range all {
		if slices.ContainsFunc(s.Documents, func(key string) bool { return strings.TrimPrefix(key, "apps:") == app }) && s.WebSockets > 0 {
			return slices.IndexFunc(a.cluster.Agents, func(n *cluster.Agent) bool { return n.Name == s.Node.Name }), nil
		}
	}
	text, _ := json.Marshal(all)
	return 0, errors.Join(err, fmt.Errorf("no session of %s among %s", app, text))
}

// kill kills the agent and engine that serve an app, calls resume, and starts them again. It describes how long resume took.
func (a *appsTrial) kill(ctx context.Context, app string, resume func() error) (string, error) {
	node, err := a.nodeOf(ctx, app)
	if err = errors.Join(err, a.act(app, "window.sockets = live.length", "true")); err != nil {
		return "", err
	}
	a.lead((node + 1) % nodes)
	agent, engine := a.cluster.Agents[node], a.engines[node]
	// The manual promises to recover only work that is older than two save intervals.
	if err := errors.Join(cadence.Sleep(ctx, 2*saveEvery), agent.Kill(ctx), engine.Kill(ctx)); err != nil {
		return "", err
	}
	killed := time.Now()
	if err := resume(); err != nil {
		return "", err
	}
	said := fmt.Sprintf(", %s after %.1f s", app, time.Since(killed).Seconds())
	return said, errors.Join(engine.Start(), agent.Start(), a.cluster.Whole(ctx, stepWithin))
}

// resume continues an example's work after its WebSocket has closed. Only the R example needs a reload.
func (a *appsTrial) resume(app string) (err error) {
	if app == "shiny-r" {
		err = a.reload(app, "Rolls: ")
	} else {
		err = a.act(app, "", reconnected)
	}
	if err != nil {
		return err
	}
	return a.roll(app)
}

func (a *appsTrial) killExamples(ctx context.Context) (all string, err error) {
	for _, e := range examples {
		// Reload the page first, because an earlier kill may have disconnected it.
		if err := a.reload(e.name, "Rolls: "); err != nil {
			return "", err
		}
		said, err := a.kill(ctx, e.name, func() error { return a.resume(e.name) })
		if all += said; err != nil {
			return "", err
		}
	}
	return all, nil
}

func (a *appsTrial) drainExamples(ctx context.Context) (string, error) {
	for _, app := range []string{"shiny-python", "streamlit"} {
		if err := a.reload(app, "Rolls: "); err != nil {
			return "", err
		}
		node, err := a.nodeOf(ctx, app)
		if err = errors.Join(err, a.act(app, "window.sockets = live.length", "true"), a.roll(app)); err != nil {
			return "", err
		}
		name := a.cluster.Agents[node].Name
		// The browser may reconnect through the drained node's door. Without a deadline, the drain would wait five minutes for that
		// connection.
		if err := a.usher(ctx, []string{"node", "drain", name, "--move", "--yes", "--deadline", "30s"}); err != nil {
			return "", err
		}
		if err := errors.Join(a.resume(app), a.usher(ctx, []string{"node", "activate", name})); err != nil {
			return "", err
		}
	}
	return "", nil
}

// edit replaces a text in one of an app's files, and uploads the app.
func (a *appsTrial) edit(ctx context.Context, app, file, from, to string) error {
	path := filepath.Join(a.folder(app), file)
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if err := os.WriteFile(path, []byte(strings.Replace(string(text), from, to, 1)), 0o600); err != nil {
		return err
	}
	return a.usher(ctx, []string{"file", "put", a.folder(app), "apps/"})
}

func (a *appsTrial) redeploy(ctx context.Context) (string, error) {
	for _, e := range examples {
		old, err := a.awaitApp(ctx, e.name, "has one version", func(d api.Document) bool { return len(d.Versions) == 1 })
		if err = errors.Join(err, a.reload(e.name, "Rolls: "), a.edit(ctx, e.name, e.file, "Hello,", "Welcome,")); err != nil {
			return "", err
		}
		replaced := func(d api.Document) bool { return len(d.Versions) == 1 && d.Versions[0] != old.Versions[0] }
		_, err = a.awaitApp(ctx, e.name, "has a new version", replaced)
		undisturbed := showsText("Hello, ada.") + " && live.length === 1 && !live[0].ended"
		if err = errors.Join(err, a.roll(e.name), a.act(e.name, "", undisturbed)); err != nil {
			return "", err
		}
		if err := errors.Join(a.reload(e.name, "Welcome, ada."), a.roll(e.name)); err != nil {
			return "", err
		}
	}
	return "", nil
}

func (a *appsTrial) deployBroken(ctx context.Context) (string, error) {
	const app, module = "shiny-python", "missing_module"
	if err := a.edit(ctx, app, "app.py", "import random", "import "+module); err != nil {
		return "", err
	}
	if _, err := a.awaitApp(ctx, app, "has failed", func(d api.Document) bool { return d.Error != "" }); err != nil {
		return "", err
	}
	for _, agent := range a.cluster.Agents {
		if said, err := agent.Usher(ctx, "document", "log", "apps:"+app); err != nil || !strings.Contains(said.Out, module) {
			return "", errors.Join(err, fmt.Errorf("%s on %s lacks the error: %s%s", said.Line, agent.Name, said.Out, said.Err))
		}
	}
	return "", errors.Join(a.reload(app, "Welcome, ada."), a.roll(app))
}

// upload gives Streamlit a file of three bytes. Uploads need a cookie from the server, which may be that of the killed node.
const upload = `{
	const input = document.querySelector("input[type=file]"), chosen = new DataTransfer();
	chosen.items.add(new File(["abc"], "a.txt"));
	input.files = chosen.files;
	input.dispatchEvent(new Event("change", {bubbles: true}));
}`

func (a *appsTrial) killUnchanged(ctx context.Context) (all string, err error) {
	for _, u := range unchanged {
		if err := errors.Join(a.closeTabs(), a.ada.open(u.name, a.url(appsHost, "/"), "true")); err != nil {
			return "", err
		}
		const box = `document.querySelector("input[type=checkbox]")`
		for _, s := range [][2]string{
			{fmt.Sprintf(`location = "/%s/"`, u.name), "input=0"}, {box + ".click()", "input=1"},
			{clickRoll, "server=1"}, {clickRoll, u.before},
		} {
			if err := a.act(u.name, s[0], showsText(s[1])+" && "+box+" && "+canRoll); err != nil {
				return "", err
			}
		}
		said, err := a.kill(ctx, u.name, func() error {
			if u.reload {
				return errors.Join(a.act(u.name, "", `document.querySelector("#usher-notice button")`), a.reload(u.name, u.after))
			}
			if u.click {
				return errors.Join(a.act(u.name, "", reconnected+" && "+canRoll), a.act(u.name, clickRoll, showsText(u.after)))
			}
			return a.act(u.name, "", reconnected+" && "+showsText(u.after))
		})
		if all += said; err != nil {
			return "", err
		}
	}
	return all, a.act("plain-streamlit", upload, showsText("uploaded=3"))
}

func (a *appsTrial) closeTabs() (err error) {
	for _, tab := range a.ada.tabs {
		err = errors.Join(err, tab.Close())
	}
	clear(a.ada.tabs)
	return err
}

func (a *appsTrial) leave(ctx context.Context) (string, error) {
	if err := a.closeTabs(); err != nil {
		return "", err
	}
	// The kernel's list also shows processes that a killed engine has left behind.
	return "", cluster.Until(ctx, stepWithin, "no process of an app is left", func(context.Context) error {
		links, err := filepath.Glob("/proc/[0-9]*/cwd")
		for _, link := range links {
			if dir, _ := os.Readlink(link); strings.HasPrefix(dir, filepath.Join(a.dir, "apps-")) {
				return fmt.Errorf("%s is %s", link, dir)
			}
		}
		return err
	})
}
