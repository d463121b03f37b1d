package clustertest

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine/qlik/qliktest"
)

var qvdTables = []string{"orders", "people", "stock", "prices", "stores"}

// qvdScripts are the load scripts of one app for each of qvdTables, of the app model that joins their files, and of the app report. A
// script reads and begins its file when its reload starts, and completes the file when the app is saved.
type qvdScripts struct {
	t *testing.T

	mu       sync.Mutex
	round    int
	loaded   map[string]string // by app
	running  map[*Node]int
	atOnce   int      // the most reloads that one node has had at a time
	reported []string // what the reloads of the report have read
}

func (s *qvdScripts) onCall(n *Node, c qliktest.Call) {
	s.mu.Lock()
	defer s.mu.Unlock()

	var text string
	switch c.Method {
	case "DoReloadEx":
		s.running[n]++
		s.atOnce = max(s.atOnce, s.running[n])
		s.loaded[c.App], text = s.load(n, c.App), "half"
	case "DoSave":
		s.running[n]--
		text = s.loaded[c.App]
	}

	if text == "" || c.App == "report" {
		return
	}
	name := "qvd/" + c.App + ".qvd"
	errWrite := n.write(name, text)

	// An engine may close a file only after it has responded. That delays the publication beyond the end of the reload.
	open, errOpen := os.OpenFile(filepath.Join(n.Config.Library.Dir, "documents", name), os.O_WRONLY, 0)
	time.AfterFunc(3*time.Second, func() { open.Close() })
	if err := errors.Join(errWrite, errOpen); err != nil {
		s.t.Error(err)
	}
}

func (s *qvdScripts) load(n *Node, app string) (text string) {
	switch app {
	case "model":
		for _, table := range qvdTables {
			text += n.file("documents/qvd/" + table + ".qvd")
		}
	case "report":
		s.reported = append(s.reported, n.file("documents/qvd/model.qvd"))
	default:
		text = fmt.Sprintln(app, s.round)
	}
	return text
}

// begin starts a round, and returns the text that its model must have.
func (s *qvdScripts) begin(round int) (model string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.round, s.reported, s.atOnce = round, nil, 0
	for _, table := range qvdTables {
		model += fmt.Sprintln(table, round)
	}
	return model
}

func (s *qvdScripts) results() (reported []string, atOnce int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.reported), s.atOnce
}

func TestParallelQlikReloadsPassTheirQVDFilesDownAChain(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct{ isWritable, declares bool }{
		"not writable":       {false, true},
		"writable":           {true, false},
		"writable, declared": {true, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				sense, scripts := newSenseCluster(t), &qvdScripts{t: t, loaded: map[string]string{}, running: map[*Node]int{}}
				onCall := scripts.onCall
				sense.script.Store(&onCall)

				w := &reloadCluster{Cluster: sense.Cluster}
				w.withLibrary("documents")
				if test.isWritable {
					w.makeWritable(0)
				}

				add := func(app string, triggers ...string) {
					spec := api.TaskSpec{Document: app, Engine: "sense", Triggers: triggers, Attempts: 1}
					if test.declares {
						spec.Writes = []string{"documents/qvd/" + app + ".qvd"}
					}
					w.task(app, spec)
				}
				for _, table := range qvdTables {
					add(table)
				}
				add("model", "all-of "+strings.Join(qvdTables, " ")+" within 1h")
				w.task("report", api.TaskSpec{Document: "report", Engine: "sense", Triggers: []string{"after model"}, Spread: "at-once"})

				// In the second round, each node has outdated files that a reload could read.
				for round := range 2 {
					model := scripts.begin(round)
					for _, table := range qvdTables {
						w.succeeds(w.Node(1).API().RunTask(t.Context(), table))
					}
					time.Sleep(2 * time.Minute)

					reported, atOnce := scripts.results()
					if !slices.Equal(reported, []string{model, model, model}) || atOnce < 2 {
						t.Fatalf("the report has read %q after %d reloads at once on a node; want %q on each node, and 2", reported, atOnce, model)
					}
					w.awaitFile("qvd/model.qvd", model)
				}

				for id, warning := range warningsOf(w.Node(1)) {
					if strings.HasPrefix(id, "library_") || strings.HasPrefix(id, "task_") {
						t.Errorf("there is the warning %q, want none about libraries or tasks", warning.Text)
					}
				}
			})
		})
	}
}
