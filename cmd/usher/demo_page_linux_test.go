package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/cmd/usher/internal/demo"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/scripts/kit/browser"
)

// demoTab follows the demo's page in Chromium, and has the admin API of each node to compare it with.
type demoTab struct {
	*browser.Tab
	t     *testing.T
	demo  *demoProcess
	nodes []demo.ReadyNode
	apis  map[string]*api.Client // by the node's name
	shots int

	chromium *browser.Browser
	address  string // of the first page
}

// With -artifacts, the test keeps screenshots of each step. How fast the spread of users evens out depends on the machine's
// load, so that is only logged.
func TestDemoPageAgreesWithTheAPIFromStartToEnd(t *testing.T) {
	testtier.E2E(t, "runs the demo and Chromium for about four minutes")
	v := openDemoTab(t)

	v.next("select")
	v.Until("document.body.classList.contains('live')")

	// A step that the visitor opens out of turn stays open while the page changes.
	v.Click("#step-kill summary", 1)
	v.Click(`[data-filter="region:North"]`, 1)
	v.Until("document.querySelector('.done #step-select')")
	v.next("kill")
	v.Click("#step-door summary", 1)

	v.next("door")
	v.Visit(v.nodes[1].Door + "/doc/sales")
	home := v.session().Node.Name

	v.placement(home)
	v.license()

	v.next("kill")
	saved := v.session().State.Bytes
	v.kill(home)
	v.Until(fmt.Sprintf("document.querySelector('#story').textContent.includes('%s is down, and your session has survived')", home))
	v.Until("document.querySelector('[data-filter=\"region:North\"][aria-current]')")

	v.next("setting")
	v.run()
	v.replicas("valid | 1 of 5 | 4 | 25m", home)
	v.restart()

	v.next("central")
	v.awaitSaved(saved + len(`,"kill","setting","restart"`))
	central := v.central(home)
	v.kill(central)
	v.replicas("valid | 1 of 5 | 4 | 25m", central)
	v.restart()
	v.schedule()

	v.next("operate")
	v.run()
	v.replicas("none | 25m", "")
	if open := v.texts("#steps li:not(.done) summary"); !slices.Equal(open, []string{"Operate the cluster"}) {
		t.Errorf("the steps %q are not done, want only the last", open)
	}
}

func TestDemoPageFollowsAnEarlyKillAndAnotherTab(t *testing.T) {
	testtier.E2E(t, "runs the demo and Chromium for about half a minute")
	v := openDemoTab(t, "--sign-in")
	v.Until("[...document.links].some(a => a.textContent.includes('Ada'))")
	v.Eval("[...document.links].find(a => a.textContent.includes('Ada')).click()")
	v.Until("document.body?.classList.contains('live')")

	// The other tab's selection arrives. A hidden tab does not follow the cluster.
	other := v.chromium.Open(v.address)
	other.Until("document.body.classList.contains('live')")
	other.Click(`[data-filter="region:North"]`, 1)
	other.Until("document.querySelector('.done #step-select')")
	v.Do("Page.bringToFront", nil, nil)
	v.Until("document.querySelector('[data-filter=\"region:North\"][aria-current]')")
	v.Until("document.querySelector('[data-column=region]').value === 'region:North'")

	v.awaitSaved(1)
	v.Click("#step-central summary", 1)
	v.run()
	v.Until("document.querySelector('.done #step-central')")
	if offered := v.texts("#step-central code, #step-kill code"); len(offered) > 0 {
		t.Errorf("the page offers %q, which would lose the quorum", offered)
	}

	other.Do("Page.bringToFront", nil, nil)
	other.Click(`[href="/usher/sign-out"]`, 1)
	other.Until("document.title.includes('signed out')")
	v.Do("Page.bringToFront", nil, nil)
	v.shows("#refusal:not([hidden]) b, td", func() []string { return []string{"You need to sign in to access this page."} })
}

func openDemoTab(t *testing.T, args ...string) *demoTab {
	chromium := browser.Start(t)
	v := &demoTab{t: t, chromium: chromium, demo: startDemoProcess(t, "patient", args...), apis: map[string]*api.Client{}}
	t.Cleanup(func() {
		testkit.OK(t, v.demo.parent.Process.Signal(os.Interrupt))
		testkit.OK(t, v.demo.parent.Wait())
	})

	ready := readReady(t, bufio.NewReader(v.demo.out))
	v.nodes = ready.Nodes
	for _, n := range v.nodes {
		c, err := api.NewClient(api.ClientConfig{Address: n.API, Token: ready.Token})
		testkit.OK(t, err)
		t.Cleanup(c.Close)
		v.apis[n.Name] = c
	}

	v.address = cmp.Or(ready.SignIn, v.nodes[0].Door) + "/doc/sales"
	v.Tab = chromium.Open("about:blank")
	v.Do("Page.navigate", map[string]any{"url": v.address}, nil) // Unlike Open, this allows a redirect to the sign-in.
	v.Until("location.href !== 'about:blank' && document.readyState === 'complete'")
	return v
}

// texts returns the text of each matching element. The cells of a table's row are separated by " | ".
func (v *demoTab) texts(selector string) (out []string) {
	v.t.Helper()
	script := "[...document.querySelectorAll(%q)].map(e => e.cells ? " +
		"[...e.cells].map(c => c.textContent).filter(Boolean).join(' | ') : e.textContent)"
	testkit.OK(v.t, json.Unmarshal([]byte(v.Eval(fmt.Sprintf(script, selector))), &out))
	return out
}

// poll repeats check until it returns "". It is slower than await, because its requests are load that placement would see.
func (v *demoTab) poll(check func() (problem string)) {
	v.t.Helper()
	deadline := time.After(hangDeadline)
	for problem := check(); problem != ""; problem = check() {
		select {
		case <-time.After(50 * time.Millisecond):
		case <-deadline:
			v.t.Fatalf("%s; the page is:\n%s", problem, v.Eval("document.body.innerText"))
		}
	}
}

// shows waits until the matching elements have the texts that want returns.
func (v *demoTab) shows(selector string, want func() []string) {
	v.t.Helper()
	v.poll(func() string {
		if got, want := v.texts(selector), want(); !slices.Equal(got, want) {
			return fmt.Sprintf("%s shows %q, want %q", selector, got, want)
		}
		return ""
	})
}

// next waits until the named step is the only open one, and checks the page in a wide and a narrow window.
func (v *demoTab) next(step string) {
	v.t.Helper()
	v.Until(fmt.Sprintf("[...document.querySelectorAll('#steps [open]')].map(e => e.id).join() === 'step-%s'", step))

	// The news and the way of the request come before the document's title on purpose.
	expected := regexp.MustCompile(`\d+ px, \w+: h2 "[^"]*": a heading of level 2 follows one of level 0\n?`)
	if faults := expected.ReplaceAllString(v.Faults(), ""); faults != "" {
		v.t.Errorf("at the step %s: %s", step, faults)
	}

	v.shots++
	for _, width := range []int{390, 1280} {
		var shot struct{ Data []byte }
		v.Show(width, 800, "light")
		v.Do("Page.captureScreenshot", map[string]any{"captureBeyondViewport": true}, &shot)
		name := fmt.Sprintf("%02d-%s-%d.png", v.shots, step, width)
		testkit.OK(v.t, os.WriteFile(filepath.Join(v.t.ArtifactDir(), name), shot.Data, 0o600))
	}
}

func (v *demoTab) press(button string) {
	v.t.Helper()
	selector := "#steps [open] [data-press=" + button + "]"
	v.Until(fmt.Sprintf("document.querySelector(%q)", selector))
	v.Click(selector, 1)
}

// terminal returns the command of the open step, in a new terminal that is outside the checkout and has no usher on its PATH.
func (v *demoTab) terminal() *exec.Cmd {
	v.t.Helper()
	v.Until("document.querySelector('#steps [open] code')?.textContent")
	cmd := exec.Command("sh", "-ec", v.texts("#steps [open] code")[0])
	cmd.Dir = v.t.TempDir()
	cmd.Env = []string{stubEnv + "=patient", "PATH=" + cmd.Dir, "TMPDIR=" + v.demo.temp}
	return cmd
}

func (v *demoTab) run() {
	v.t.Helper()
	cmd := v.terminal()
	if out, err := cmd.CombinedOutput(); err != nil {
		v.t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
}

// sessions lists the sessions of all nodes, oldest first.
func (v *demoTab) sessions() []api.Session {
	v.t.Helper()
	list, err := v.apis["node-1"].Sessions(v.t.Context(), api.SessionFilter{})
	testkit.OK(v.t, err)
	slices.SortFunc(list.Items, func(a, b api.Session) int { return a.Created.Compare(b.Created) })
	return list.Items
}

// session returns the visitor's session, which must be the only one.
func (v *demoTab) session() api.Session {
	v.t.Helper()
	all := v.sessions()
	if len(all) != 1 {
		v.t.Fatalf("there are %d sessions, want only the visitor's", len(all))
	}
	return all[0]
}

func (v *demoTab) central(asked string) string {
	v.t.Helper()
	var central api.Central
	v.poll(func() string {
		var err error
		central, err = v.apis[asked].Central(v.t.Context())
		if err != nil || central.Node == nil {
			return fmt.Sprintf("%s knows no central node (%v)", asked, err)
		}
		return ""
	})
	return central.Node.Name
}

func (v *demoTab) placement(home string) {
	v.next("placement")
	v.press("slow")
	v.wave("slow", home)

	v.next("placement")
	v.wave("even", home)
	if now := v.session().Node.Name; now != home {
		v.t.Errorf("the visitor's session is on %s, want it to stay on %s", now, home)
	}
}

// wave sends users, and compares the table of that kind with the sessions and the figures that the API has reported meanwhile.
func (v *demoTab) wave(kind, home string) {
	own := v.session().ID
	rows := "#wave-" + kind + " tbody tr"
	placed := map[string]string{} // the node of each session
	reported := map[string]bool{} // "node | load | score"
	var shown []string            // likewise

	v.press("users")
	v.poll(func() string {
		for _, s := range v.sessions() {
			if s.ID != own {
				placed[s.ID] = s.Node.Name
			}
		}
		route, err := v.apis[home].ExplainRoute(v.t.Context(), api.RouteQuery{Document: "sales"}, "")
		testkit.OK(v.t, err)
		for _, e := range route.Engines {
			reported[fmt.Sprintf("%s | %s | %d", e.Node.Name, output.Load(e.Usage), e.Score)] = true
		}
		for _, row := range v.texts(rows) {
			shown = append(shown, strings.Join(slices.Delete(strings.Split(row, " | "), 1, 2), " | "))
		}

		if !slices.Contains(v.texts("#wave-"+kind+" > small"), "0 of 36 users moved to another engine. They have left.") {
			return "the users have not all stayed on their engines and then left"
		}
		return ""
	})

	got := map[string]int{}
	for _, node := range placed {
		got[node]++
	}
	table := v.texts(rows)
	v.t.Logf("%s wave, with the visitor on %s: %q", kind, home, table)
	for i, n := range v.nodes {
		if want := fmt.Sprintf("%s | %d | ", n.Name, got[n.Name]); !strings.HasPrefix(table[i], want) {
			v.t.Errorf("the %s wave has the row %q, want %q", kind, table[i], want)
		}
		// Even with all cores busy, the slow engine has got at most 3 users, and each other at least 14.
		if kind == "slow" && n.Name != home && 2*got[home] >= got[n.Name] {
			v.t.Errorf("the slow engine got %d users, want less than half of the %d on %s", got[home], got[n.Name], n.Name)
		}
		// The figures keep changing, and the page and the test read them at different moments.
		if !slices.ContainsFunc(shown, func(row string) bool { return strings.HasPrefix(row, n.Name) && reported[row] }) {
			v.t.Errorf("the API has reported none of the loads and scores that the page has shown for %s", n.Name)
		}
	}
}

func (v *demoTab) license() {
	v.next("license")
	v.replicas("none | 30m", "")

	// The command would ask for confirmation until gossip has reported that the users have left.
	v.poll(func() string {
		for name, c := range v.apis {
			if s, err := c.Status(v.t.Context()); err != nil || s.Counts.Sessions != 1 {
				return fmt.Sprintf("%s counts %d sessions (%v), want 1", name, s.Counts.Sessions, err)
			}
		}
		return ""
	})
	v.run()
	v.replicas("valid | 1 of 5 | 0 | 30m", "")

	v.next("license")
	v.press("users")
	v.replicas("valid | 5 of 5 | 0 | 30m", "")
	saved := v.sessions()[0].State.Bytes
	v.shows("#wave-seats", func() []string {
		refused := 0
		list, err := v.apis["node-1"].TurnedAway(v.t.Context())
		testkit.OK(v.t, err)
		for _, row := range list.Items {
			refused += row.Count
		}
		return []string{fmt.Sprintf("Of 8 other users, 4 got a seat, and %d were refused. They have left.", refused)}
	})
	v.replicas("valid | 1 of 5 | 4 | 30m", "")
	v.awaitSaved(saved + len(`,"license"`))
}

// awaitSaved waits until the session's saved state has grown to that size. The test is faster than a person, and must not kill a node
// before the completed steps have been saved.
func (v *demoTab) awaitSaved(bytes int) {
	v.t.Helper()
	v.poll(func() string {
		if state := v.session().State; state.Bytes < bytes || state.Keeper == "" {
			return fmt.Sprintf("the session's state is %+v, want %d bytes on a second node", state, bytes)
		}
		return ""
	})
}

// replicas waits until both the page and each node's own API show the row, except for the node that is down.
func (v *demoTab) replicas(row, down string) {
	v.t.Helper()
	var want []string
	for _, n := range v.nodes {
		if n.Name == down {
			want = append(want, down+" | down")
			continue
		}

		want = append(want, n.Name+" | "+row)
		v.poll(func() string {
			if got := v.replica(n.Name); got != row {
				return fmt.Sprintf("the API of %s has %q, want %q", n.Name, got, row)
			}
			return ""
		})
	}
	v.shows("#raft tbody tr", func() []string { return want })
}

func (v *demoTab) replica(node string) string {
	license, err := v.apis[node].License(v.t.Context(), api.Stale())
	if err != nil {
		return err.Error()
	}
	setting, err := v.apis[node].Setting(v.t.Context(), "session.idle_timeout", api.Stale())
	if err != nil {
		return err.Error()
	}

	cells := []string{license.Standing}
	for _, s := range license.Seats {
		if s.Owned > 0 {
			cells = append(cells, fmt.Sprintf("%d of %d | %d", s.Owned-s.Free-s.Returning, s.Owned, s.Returning))
		}
	}
	return strings.Join(append(cells, setting.Value), " | ")
}

// kill runs the open step's command, which must kill the node. If that was the visitor's door, it takes the first that the page offers.
func (v *demoTab) kill(node string) {
	v.t.Helper()
	door := v.texts("#facts dd")[0]

	v.run()
	if door == node {
		v.Until("document.body.classList.contains('offline')")
		var link string
		testkit.OK(v.t, json.Unmarshal([]byte(v.Eval("document.querySelector('#offline a').href")), &link))
		v.Visit(link)
	}
	v.shows("#gossip h2 small, #raft h2 small", func() []string { return []string{"2 of 3 nodes up", "2 of 3 voters up"} })
}

// restart starts the killed node with the page's command, and waits until it has caught up.
func (v *demoTab) restart() {
	v.t.Helper()
	v.next("restart")
	cmd := v.terminal()
	testkit.OK(v.t, cmd.Start())
	v.t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait() // fails, because the process was killed
	})

	v.replicas("valid | 1 of 5 | 4 | 25m", "")
	v.shows("#gossip h2 small", func() []string { return []string{"3 of 3 nodes up"} })
}

// schedule compares the central node's card with the task's history, once a run has followed the election.
func (v *demoTab) schedule() {
	central := v.central("node-1")
	v.shows("#central h2 small", func() []string { return []string{central} })
	v.Until("document.querySelector('.election')?.previousElementSibling?.textContent.includes('succeeded')")

	var runs []api.Occurrence
	v.shows("#central tbody tr:not(.election)", func() (want []string) {
		list, err := v.apis[central].TaskOccurrences(v.t.Context(), "reload-sales", api.Page(6, ""))
		testkit.OK(v.t, err)
		runs = list.Items
		for _, run := range runs {
			row := run.Due.UTC().Format(time.TimeOnly) + " | " + run.State
			if run.Node != nil {
				row += " on " + run.Node.Name
			}
			if run.Attempt > 1 {
				row += fmt.Sprintf(", attempt %d", run.Attempt)
			}
			want = append(want, row)
		}
		return want
	})
	for i := 1; i < len(runs); i++ {
		if gap := runs[i-1].Due.Sub(runs[i].Due); gap != 30*time.Second {
			v.t.Errorf("two runs are due %s apart, want none lost or doubled", gap)
		}
	}

	log, err := v.apis[central].NodeLog(v.t.Context(), central, api.LogFilter{Search: "scheduling begins"})
	testkit.OK(v.t, err)
	began := log.Lines[len(log.Lines)-1].At.UTC().Format(time.TimeOnly)
	v.shows(".election", func() []string { return []string{began + " | ★ " + central + " was elected"} })
}
