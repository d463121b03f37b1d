package library

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

// saveAsPerson writes a file below a directory.
func saveAsPerson(t *testing.T, dir, path, text string) {
	t.Helper()
	name := filepath.Join(dir, path)
	testkit.OK(t, os.MkdirAll(filepath.Dir(name), 0o755))
	testkit.OK(t, os.WriteFile(name, []byte(text), 0o644))
}

// textsIn returns the text of each file below dir, by path.
func textsIn(t *testing.T, dir string) map[string]string {
	out := map[string]string{}
	for name, is := range treeAt(t, dir) {
		if is != isDirectory {
			text, _ := os.ReadFile(filepath.Join(dir, name))
			out[name] = string(text)
		}
	}
	return out
}

// textsAtPlaces returns the texts of the files in the directories that a run's output names.
func textsAtPlaces(t *testing.T, output string) (out []string) {
	for _, dir := range regexp.MustCompile(`/\S+/\.usher/[^\s,;]+`).FindAllString(output, -1) {
		out = slices.AppendSeq(out, maps.Values(textsIn(t, dir)))
	}
	return out
}

// endProgram ends a run as the scheduler does. It returns the run's output, and why a program that has succeeded counts as failed.
func (m *machine) endProgram(run *Run, succeeded, hasDependents bool) (output string, err error) {
	output, err = run.Flush(m.c.t.Context(), succeeded, hasDependents)
	if err == nil && succeeded {
		err = run.Publish(m.c.t.Context(), m.c.commitRun)
	}
	return output + "\n" + run.Close(false), err
}

func isRetried(err error) bool {
	var fault interface{ Permanent() bool }
	return err != nil && !(errors.As(err, &fault) && fault.Permanent())
}

// Random scripts run as programs, and on a plain directory. A person uploads meanwhile. The test checks that:
//
//   - a run that succeeds leaves the same files as the plain directory;
//   - after a failure, the library has the person's uploads, and nothing of the script;
//   - whatever else the folder held when the program ended is at a place that the run's output names;
//   - no program that has succeeded is retried.
func TestRunsBesideAPersonLoseNothingThatOneDirectoryKeeps(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	for seed := range uint64(testtier.Size(2, 40)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c, all := sharedCluster(t, 2)
				m := &peopleModel{t: t, rng: rand.New(rand.NewPCG(seed, 1))}
				for i := range 14 {
					c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModePublish, Copies: 2, Least: 1}) // Each run needs its own revision.
					sleepAndSettle(20 * time.Second)
					m.round(all[i%2], all[1-i%2])
				}
			})
		})
	}
}

type peopleModel struct {
	t      *testing.T
	rng    *rand.Rand
	script []string

	// These fields describe the current round.
	plain       string
	here, other *machine
	published   map[string]string // what the library must hold if the run fails
	overwrote   bool              // the person has uploaded over a file, which may conflict with the run
}

func (m *peopleModel) failf(format string, args ...any) {
	m.t.Helper()
	m.t.Fatalf("after\n%s\n%s", strings.Join(m.script, "\n"), fmt.Sprintf(format, args...))
}

func (m *peopleModel) round(here, other *machine) {
	t, succeeds := m.t, m.rng.IntN(2) == 0
	m.plain, m.here, m.other, m.published, m.overwrote = t.TempDir(), here, other, textsIn(t, here.dir), false
	for name, is := range treeAt(t, here.dir) {
		if is == isDirectory {
			testkit.OK(t, os.MkdirAll(filepath.Join(m.plain, name), 0o755))
		} else {
			saveAsPerson(t, m.plain, name, m.published[name])
		}
	}
	before := maps.Clone(m.published)
	run, err := here.beginRun(RunConfig{Writes: []string{"documents/out/*"}, Program: true})
	testkit.OK(t, err)
	m.script = append(m.script, fmt.Sprintf("# on n%d, succeeds: %t", here.i, succeeds))
	for range 2 + m.rng.IntN(6) {
		if m.rng.IntN(2) == 0 {
			m.personStep(before)
		} else {
			m.scriptStep(before)
		}
	}
	left := textsIn(t, here.dir)
	output, err := here.endProgram(run, succeeds, true)
	if isRetried(err) || err != nil && !m.overwrote {
		m.failf("a program that has succeeded ends with %v and is retried: %t", err, isRetried(err))
	}
	sleepAndSettle(30 * time.Second)
	want := m.published
	if succeeds && err == nil {
		want = textsIn(t, m.plain)
	}
	for _, n := range []*machine{here, other} {
		if d := cmp.Diff(want, textsIn(t, n.dir)); d != "" {
			m.failf("the files differ (-want +n%d):\n%s", n.i, d)
		}
	}
	kept := slices.AppendSeq(textsAtPlaces(t, output), maps.Values(want))
	for name, text := range left {
		if !slices.Contains(kept, text) && text != before[name] && text != "" {
			m.failf("%s held %q, which is neither in the library nor at a place in the output %q", name, text, output)
		}
	}
}

// scriptStep makes one change as the program. It does not edit or move the person's new files, which would be a conflict.
func (m *peopleModel) scriptStep(before map[string]string) {
	tree := treeAt(m.t, m.here.dir)
	name, step := randomStep(m.rng, tree)
	for path := range m.published {
		_, old := before[path]
		isAffected := strings.HasPrefix(path+"/", strings.Fields(name)[1]+"/")
		if !old && isAffected && !strings.HasPrefix(name, "delete") {
			return
		}
	}
	m.script = append(m.script, name)
	for _, dir := range []string{m.here.dir, m.plain} {
		root, err := os.OpenRoot(dir)
		testkit.OK(m.t, err)
		step(root)
		root.Close()
	}
}

func (m *peopleModel) personStep(before map[string]string) {
	text, path := fmt.Sprint("by a person, ", len(m.script)), fmt.Sprintf("out/in/%d.csv", len(m.script))
	old := pick(m.rng, append(slices.Sorted(maps.Keys(before)), "")...)
	_, oldIsThere := textsIn(m.t, m.here.dir)[old]
	isBlocked := func(path string) bool { // The script has made a file of one of its directories.
		_, err := os.Stat(m.here.at(path))
		return err != nil && !errors.Is(err, fs.ErrNotExist)
	}
	if m.rng.IntN(3) == 0 {
		if path = old; !oldIsThere {
			return
		}
		m.overwrote = true
	}
	if _, taken := m.published["out/in"]; taken || isBlocked(path) {
		return
	}
	m.script = append(m.script, "a person uploads "+path)
	saveAsPerson(m.t, m.plain, path, text)
	_, err := m.other.publish(path, text)
	testkit.OK(m.t, err)
	sleepAndSettle(6 * time.Second)
	m.published[path] = text
	if path != old && (m.here.file(path) != text || m.other.file(path) != text) {
		m.failf("during the run, the nodes have %q and %q in the new file, want %q", m.here.file(path), m.other.file(path), text)
	}
}
