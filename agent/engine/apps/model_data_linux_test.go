package apps

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/supervise"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/library/content"
	onDisk "github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// dataModel runs an app that reads a set of entries when it starts, and writes the whole set at each request or at its exit.
type dataModel struct {
	*cluster
	story
	r *rand.Rand

	planned   bool // nothing crashes or is cut off, so no entry may be set aside
	atExit    bool
	exitDelay time.Duration
	file      string
	settings  string
	steps     int
	tabs      sync.WaitGroup

	mu       sync.Mutex
	sets     map[fsm.Content][]string // all that the app has written
	promised []string                 // the entries that must not vanish
	checked  uint64                   // the revision of the last version that was compared with its predecessor
	last     []string                 // the entries of that version
}

func TestAppLosesNoSavedEntry(t *testing.T) {
	forSeeds(t, 8, 200, func(t *testing.T, r *rand.Rand) {
		synctest.Test(t, func(t *testing.T) {
			d := newDataModel(t, r)
			for range 14 {
				d.step()
				time.Sleep(time.Duration(r.IntN(2500)) * time.Millisecond)
				d.checkPublished()
			}
			d.finish()
		})
	})
}

func TestAppFindsTheOnlyNodeOnWhichItStarts(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	forSeeds(t, 2, 30, func(t *testing.T, r *rand.Rand) {
		synctest.Test(t, func(t *testing.T) {
			d := newDataModel(t, r)
			d.planned = true
			d.add(d.machines[0])
			fit := d.machine(d.View().Home(d.library(), "a").Node)
			for _, m := range d.machines {
				m.unfit.Store(m != fit)
			}
			d.must(&fsm.SetNodeState{ID: fit.id, State: peer.StateDraining, Until: fsm.StampOf(time.Now().Add(time.Millisecond))})
			fit.Displace(t.Context(), "", false)
			time.Sleep(20 * time.Second)
			if _, ok := d.ask(fit, "list", 5+r.IntN(20)); ok {
				t.Fatal("the app responds although it can start on no active node")
			}
			d.must(&fsm.SetNodeState{ID: fit.id, State: peer.StateActive})
			d.add(fit)
			d.finish()
		})
	})
}

func TestAppLeavesAHomeWhoseEngineIsDown(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	forSeeds(t, 2, 10, func(t *testing.T, r *rand.Rand) {
		synctest.Test(t, func(t *testing.T) {
			d := newDataModel(t, r)
			d.planned = true
			d.add(d.machines[0])
			broken := d.machine(d.View().Home(d.library(), "a").Node)
			time.Sleep(30 * time.Second) // The agents learn which apps their engines have.
			broken.stopEngine()
			broken.mu.Lock()
			broken.used = time.Now().Add(time.Hour) // Its door has a session until that is displaced.
			broken.mu.Unlock()
			time.Sleep(90 * time.Second)
			if d.View().Home(d.library(), "a").IsAt(broken.id) {
				t.Error("the node is still the app's home, want it released")
			}
			broken.Displace(t.Context(), "", false)
			d.finish()
		})
	})
}

func newDataModel(t *testing.T, r *rand.Rand) *dataModel {
	d := &dataModel{
		story: story{t, time.Now()}, r: r, planned: r.IntN(3) == 0, atExit: r.IntN(3) > 0, exitDelay: time.Duration(r.IntN(4)*r.IntN(3)) * time.Second,
		file: []string{"entries", "Saved at 10:30", "saved/entries"}[r.IntN(3)], sets: map[fsm.Content][]string{},
		settings: fmt.Sprintf("%s\nidle_timeout: 20s\nkeep: %d\n", []string{"max_processes: 1", "data: true"}[r.IntN(2)], r.IntN(2)),
	}
	t.Cleanup(d.tabs.Wait)
	d.cluster = newCluster(t, func(m *machine) system { return &dataSystem{m.apps, d, m} })
	d.tell("planned %t, saves at exit %t after %s, file %q, %q", d.planned, d.atExit, d.exitDelay, d.file, d.settings)
	for _, m := range d.machines {
		m.startAgent()
	}
	time.Sleep(time.Second)
	d.publish(d.machines[0], fsm.FileChange{Path: "a/.usher-directory", Content: fsm.Content(content.New().ID())})
	for _, m := range d.machines {
		m.apps.write("a/main", "good", "a/"+settingsFile, d.settings)
		m.startEngine()
	}
	time.Sleep(5 * time.Second)
	return d
}

func (d *dataModel) publish(m *machine, change fsm.FileChange) {
	_, err := m.files.Publish(d.cluster.t.Context(), d.library(), []fsm.FileChange{change}, func(ctx context.Context, p fsm.Publication) (fsm.Result, error) {
		return d.Apply(ctx, fsm.Proposal{Command: &fsm.PublishFiles{Library: "app-data", Publication: p}})
	}, nil)
	testkit.OK(d.cluster.t, err)
}

// step does one random thing. Most concern the home.
func (d *dataModel) step() {
	d.steps++
	m := d.machines[d.r.IntN(3)]
	if row := d.View().Home(d.library(), "a"); row != nil && d.r.IntN(3) > 0 {
		m = d.machine(row.Node)
	}
	actions := []string{"write", "write", "write", "tab", "idle", "deploy", "deploy a broken version", "drain", "pause", "reboot",
		"restart the agent", "restart the engine"}
	if !d.planned {
		actions = append(actions, "cut off", "cut off", "kill the agent", "kill the engine", "power off", "repair", "repair", "repair")
	}
	action := actions[d.r.IntN(len(actions))]
	d.tell("%s: %s", m.name, action)
	switch action {
	case "write":
		d.add(m)
	case "tab":
		response := m.request("hold")
		d.tabs.Go(func() { response() })
	case "idle":
		time.Sleep(25 * time.Second)
	case "deploy", "deploy a broken version":
		d.deploy(map[bool]string{true: "good", false: "exits"}[action == "deploy"])
	case "drain":
		d.drain(m)
	case "pause":
		d.pause(m)
	case "reboot":
		d.reboot(m)
	case "restart the agent":
		m.stopAgent()
		time.Sleep(time.Second)
		m.startAgent()
	case "restart the engine":
		m.stopEngine()
		m.startEngine()
	case "repair":
		d.repair(d.machines[d.r.IntN(3)])
	default:
		d.fail(m, action)
	}
}

// fail breaks a machine. Half of the time, users continue elsewhere, and leave again before the machine is repaired.
func (d *dataModel) fail(m *machine, how string) {
	if how == "cut off" {
		m.setCut(true)
		d.add(m)
	}
	if how == "kill the agent" || how == "power off" {
		m.stopAgent()
	}
	if how == "kill the engine" || how == "power off" {
		m.killed.Store(true)
		m.stopEngine()
	}
	if other := d.machines[d.r.IntN(3)]; d.r.IntN(2) == 0 && how != "kill the engine" {
		time.Sleep(33 * time.Second)
		d.add(other)
		d.drain(other)
		d.repair(m)
	}
}

func (d *dataModel) repair(m *machine) {
	d.tell("%s is repaired", m.name)
	m.setCut(false)
	m.startEngine()
	time.Sleep(time.Duration(d.r.IntN(5)) * time.Second) // A machine starts its engine first.
	m.startAgent()
}

// ask sends a request through a machine's door, and repeats it as a user would.
func (d *dataModel) ask(door *machine, path string, tries int) (string, bool) {
	for range tries {
		m := d.machines[d.r.IntN(3)]
		if row := door.View().Home(d.library(), "a"); door.cut.Load() {
			m = door
		} else if row != nil && !row.Lost {
			m = d.machine(row.Node)
		}
		if m == door || m.reachable() {
			if body, ok := m.request(path)(); ok {
				d.tell("%s has responded to %s", m.name, path)
				return body, true
			}
		}
		time.Sleep(time.Second)
	}
	return "", false
}

func (d *dataModel) add(door *machine) {
	entry, tries := fmt.Sprintf("e%d-%d", d.steps, d.r.IntN(1000)), map[bool]int{true: 40, false: 3}[d.planned]
	_, ok := d.ask(door, "add?entry="+entry, tries)
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.planned && ok {
		d.promised = append(d.promised, entry)
	} else if d.planned {
		d.cluster.t.Errorf("unavailable: the app has not responded to %d requests, although nothing has failed", tries)
	}
}

// deploy changes the app's code, and starts a trial wherever the home allows it.
func (d *dataModel) deploy(code string) {
	for _, m := range d.machines {
		m.apps.write("a/main", code, "a/step", fmt.Sprint(d.steps))
	}
	for _, m := range d.machines {
		if !m.reachable() {
			continue
		}
		if leave, err := m.homes.Enter(d.cluster.t.Context(), "a", false); err == nil {
			ctx, cancel := context.WithTimeout(d.cluster.t.Context(), time.Second)
			m.engine.Try(ctx, engine.TrialRequest{Document: "a", ID: fmt.Sprint(d.steps)})
			cancel()
			leave()
		}
	}
}

// drain drains a node with a deadline that has passed, and activates it again.
func (d *dataModel) drain(m *machine) {
	d.must(&fsm.SetNodeState{ID: m.id, State: peer.StateDraining, Until: fsm.StampOf(time.Now().Add(time.Millisecond))})
	limit := map[bool]int{true: 60, false: 15}[d.planned]
	for m.Displace(d.cluster.t.Context(), "", false); len(d.View().HomesOn(m.id)) > 0 && limit > 0; limit-- {
		time.Sleep(time.Second)
	}
	if d.planned && limit == 0 {
		d.cluster.t.Errorf("endless drain: %s is still the home after a minute", m.name)
	}
	d.must(&fsm.SetNodeState{ID: m.id, State: peer.StateActive})
}

// reboot shuts a machine down without a drain, lets a user continue elsewhere, and starts it again.
func (d *dataModel) reboot(m *machine) {
	ctx, cancel := context.WithTimeout(d.cluster.t.Context(), 30*time.Second)
	defer cancel()
	m.homes.Leave(ctx, m.reachable)
	m.stopAgent()
	m.stopEngine()
	d.add(d.machines[(slices.Index(d.machines, m)+1)%3])
	d.repair(m)
}

// pause stops the app, and adds an entry as a person would with usher file put.
func (d *dataModel) pause(m *machine) {
	defer m.homes.Resume(d.library(), "a")
	for range 15 {
		if done, err := m.homes.Pause(d.library(), "a"); err != nil || !m.reachable() || !d.View().Home(d.library(), "a").IsAt(m.id) {
			return
		} else if done {
			d.checkPublished()
			entry, path := fmt.Sprint("uploaded", d.steps), "a/"+d.file
			text := strings.Join(d.last, " ") + " " + entry
			if fsm.CheckPath(path) != nil {
				path = "a/" + onDisk.Escape(d.file)
			}
			id, size, err := m.files.Upload(d.library(), strings.NewReader(text), -1)
			testkit.OK(d.cluster.t, err)
			d.mu.Lock()
			d.sets[id], d.promised = strings.Fields(text), append(d.promised, entry)
			d.mu.Unlock()
			d.publish(m, fsm.FileChange{Path: path, Content: id, Size: size})
			return
		}
		time.Sleep(time.Second)
	}
	if d.planned {
		d.cluster.t.Errorf("endless pause: the app on %s has not stopped", m.name)
	}
}

// checkPublished checks that each published set contains its predecessor.
func (d *dataModel) checkPublished() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for row := range d.View().FilesBelow(d.library(), "a/", "") {
		for _, version := range slices.Backward(row.Versions()) {
			set, known := d.sets[version.Content]
			if !known || version.Revision <= d.checked {
				continue
			}
			if lost := lacking(set, d.last); len(lost) > 0 {
				d.cluster.t.Errorf("overwritten: revision %d lacks %q", version.Revision, lost)
			}
			d.checked, d.last = version.Revision, set
		}
	}
}

func lacking(set, wanted []string) []string {
	return slices.DeleteFunc(slices.Clone(wanted), func(entry string) bool { return slices.Contains(set, entry) })
}

// finish repairs everything, and checks that each entry is served or, after a failure, set aside, and that no warning is left.
func (d *dataModel) finish() {
	for _, m := range d.machines {
		d.repair(m)
		m.Displace(d.cluster.t.Context(), "", false)
	}
	d.deploy("good")
	var lost []string
	var problems string
	for range 12 { // A process that has lost its home may still be exiting.
		time.Sleep(5 * time.Second)
		body, ok := d.ask(d.machines[0], "list", 5)
		d.checkPublished()
		problems = ""
		for _, m := range d.machines {
			status, _ := m.files.Status(d.library())
			problems += status.Problem
			aside := os.DirFS(filepath.Join(m.data, ".usher/aside"))
			fs.WalkDir(aside, ".", func(name string, _ fs.DirEntry, _ error) error {
				if text, err := fs.ReadFile(aside, name); err == nil && !d.planned {
					body += " " + string(text)
				}
				return nil
			})
		}
		d.mu.Lock()
		lost = lacking(strings.Fields(body), d.promised)
		d.mu.Unlock()
		if ok && len(lost) == 0 && problems == "" {
			return
		}
	}
	d.cluster.t.Errorf("the app does not respond, or the entries %q are gone, or the nodes still report %q", lost, problems)
}

// dataSystem runs the model's app on one machine.
type dataSystem struct {
	*testServer
	d *dataModel
	m *machine
}

// userID matches no owner, so that each start treats the data as if it came from another node.
func (*dataSystem) userID() int { return 1 << 30 }

// dataProcess is a process of the model's app.
type dataProcess struct {
	*dataSystem
	name    string
	onDisk  string // what it has last read or written
	entries []string
}

func (s *dataSystem) run(ctx context.Context, cmd *exec.Cmd, _ io.Writer, o supervise.Options) error {
	if o.Started(int(s.starts.Add(1))); s.alive.Add(1) > 1 {
		s.Errorf("overlap: %s has two processes", s.m.name)
	}
	defer s.alive.Add(-1)
	if code, _ := os.ReadFile(filepath.Join(cmd.Dir, "main")); string(code) != "good" || s.m.unfit.Load() {
		return errors.New("exit status 1")
	}
	p := &dataProcess{dataSystem: s, name: filepath.Join(s.m.data, "a", s.d.file)}
	text, _ := os.ReadFile(p.name)
	p.onDisk, p.entries = string(text), strings.Fields(string(text))
	s.d.tell("%s starts a process with %q", s.m.name, p.entries)
	stop := s.serve(cmd.Args[1], p)
	<-ctx.Done()
	if stop(); !s.m.killed.Load() {
		_ = cadence.Sleep(context.Background(), s.d.exitDelay)
	}
	if s.d.atExit && !s.m.killed.Load() {
		s.d.mu.Lock()
		defer s.d.mu.Unlock()
		p.save()
	}
	s.d.tell("%s has stopped its process", s.m.name)
	return context.Cause(ctx)
}

func (p *dataProcess) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/hold" { // A stream stands for an open page.
		w.Header().Set("Content-Type", "text/event-stream")
		http.NewResponseController(w).Flush()
		<-r.Context().Done()
		return
	}
	p.d.mu.Lock()
	defer p.d.mu.Unlock()
	if entry := r.FormValue("entry"); entry != "" {
		if p.entries = append(p.entries, entry); !p.d.atExit {
			p.save()
		}
	}
	io.WriteString(w, strings.Join(p.entries, " "))
}

// save writes all entries. The caller holds dataModel.mu.
func (p *dataProcess) save() {
	if text, _ := os.ReadFile(p.name); string(text) != p.onDisk {
		p.Errorf("replaced: the file on %s has changed from %q to %q while a process ran", p.m.name, p.onDisk, text)
	}
	p.onDisk = "entries " + strings.Join(lacking([]string{"entries"}, p.entries), " ")
	id, _, _ := content.Sum(strings.NewReader(p.onDisk))
	p.d.sets[fsm.Content(id)] = strings.Fields(p.onDisk)
	p.d.promised = append(p.d.promised, lacking(p.d.promised, p.entries)...)
	if err := errors.Join(os.MkdirAll(filepath.Dir(p.name), 0o700), os.WriteFile(p.name, []byte(p.onDisk), 0o600)); err != nil {
		p.Error(err)
	}
}
