package library

import (
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

const isDirectory = "directory"

// treeAt describes everything below dir, by path: each file by its text and time, and each directory as isDirectory.
func treeAt(t *testing.T, dir string) map[string]string {
	out := map[string]string{}
	testkit.OK(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil, name == ".":
		case name == fsm.OwnFolder:
			return fs.SkipDir
		case d.IsDir():
			out[name] = isDirectory
		default:
			info, err := d.Info()
			testkit.OK(t, err)
			text, _ := os.ReadFile(filepath.Join(dir, name))
			out[name] = fmt.Sprintf("%q at %d", text, info.ModTime().Unix())
		}
		return err
	}))
	return out
}

// randomStep returns one command of a script, for a tree as treeAt describes it. As in a shell, a command may fail without an effect.
func randomStep(rng *rand.Rand, tree map[string]string) (string, func(*os.Root)) {
	fresh := "out"
	for range 1 + rng.IntN(3) {
		fresh += "/" + pick(rng, "a", "b", "c")
	}
	old := pick(rng, append(slices.Sorted(maps.Keys(tree)), fresh)...)
	text, at := pick(rng, "", "one", "two", "three"), time.Unix(1e9+rng.Int64N(1e6), 0)
	write := func(r *os.Root, name, text string) {
		r.MkdirAll(path.Dir(name), 0o755)
		r.WriteFile(name, []byte(text), 0o644)
		r.Chtimes(name, at, at)
	}
	steps := map[string]func(*os.Root){
		"write " + fresh:   func(r *os.Root) { write(r, fresh, text) },
		"overwrite " + old: func(r *os.Root) { write(r, old, text) },
		"rewrite " + old: func(r *os.Root) {
			if same, err := r.ReadFile(old); err == nil {
				write(r, old, string(same))
			}
		},
		"touch " + old:                func(r *os.Root) { r.Chtimes(old, at, at) },
		"mkdir " + fresh:              func(r *os.Root) { r.MkdirAll(fresh, 0o755) },
		"rename " + old + " " + fresh: func(r *os.Root) { r.Rename(old, fresh) },
		"delete " + old:               func(r *os.Root) { r.RemoveAll(old) },
		"change the kind of " + old: func(r *os.Root) {
			switch r.RemoveAll(old); {
			case tree[old] == isDirectory && old != "out":
				write(r, old, text)
			case text == "":
				r.Mkdir(old, 0o755)
			default:
				write(r, old+"/a", text)
			}
		},
	}
	name := pick(rng, slices.Sorted(maps.Keys(steps))...)
	return name, steps[name]
}

// Random scripts run on a plain directory, and as tasks on alternating nodes. A script whose run fails is left out on the plain directory.
func TestRunsOnAlternatingNodesLeaveTheSameTreeAsOneDirectory(t *testing.T) {
	for seed := range uint64(testtier.Size(2, 60)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inBubble(t, func(t *testing.T) { compareRuns(t, fsm.ModePublish, rand.New(rand.NewPCG(seed, 0))) })
		})
	}
}

func compareRuns(t *testing.T, mode string, rng *rand.Rand) {
	c, all := sharedCluster(t, 2)
	c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: mode, Copies: 2, Least: 1})
	sleepAndSettle(time.Minute)
	plain, script := t.TempDir(), []string{}
	compare := func(m *machine) {
		t.Helper()
		if d := cmp.Diff(treeAt(t, plain), treeAt(t, m.dir)); d != "" {
			t.Fatalf("after\n%s\nthe tree differs (-plain +n%d):\n%s", strings.Join(script, "\n"), m.i, d)
		}
	}
	for i := range 25 {
		m, succeeds := all[i%2], rng.IntN(5) > 0
		c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: mode, Copies: 2, Least: 1}) // Each run needs its own revision.
		run, err := m.beginRun(RunConfig{Writes: []string{"documents/out/*"}})
		testkit.OK(t, err)
		compare(m)
		script = append(script, fmt.Sprintf("# on n%d, succeeds: %t", m.i, succeeds))
		dirs := []string{m.dir}
		if succeeds {
			dirs = append(dirs, plain)
		}
		for range 1 + rng.IntN(5) {
			name, step := randomStep(rng, treeAt(t, m.dir))
			script = append(script, name)
			for _, dir := range dirs {
				root, err := os.OpenRoot(dir)
				testkit.OK(t, err)
				step(root)
				root.Close()
			}
		}
		if rng.IntN(4) == 0 { // The watcher and the sweep see the unfinished output.
			m.sweepNow()
			sleepAndSettle(12 * time.Second)
		}
		if succeeds {
			if err := run.Publish(t.Context(), c.commitRun); err != nil {
				t.Fatalf("after\n%s\nthe run fails: %v", strings.Join(script, "\n"), err)
			}
		}
		run.Close(false)
		published := c.library().Latest
		sleepAndSettle(pick(rng, 0, 0, 20*time.Second))
		compare(m)
		if c.library().Latest != published {
			t.Fatalf("after\n%s\na node has published more than the run", strings.Join(script, "\n"))
		}
	}
}
