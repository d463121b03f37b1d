package library

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// Random file operations are applied to the folders of three nodes, in rounds in which either one node or all of them write.
// After each round the test checks that:
//
//   - every saved content was published, is set aside, or is listed as refused, unless its user has destroyed it;
//   - what a single writer has done is not undone, and a refused rename deletes nothing on other nodes;
//   - refused and set-aside files, and only those, are reported to the cluster;
//   - all folders are equal once the refused files have been given other names;
//   - every version in the history has the right bytes.
func TestRandomFileOperationsConvergeWithoutLoss(t *testing.T) {
	for seed := range testtier.Size[uint64](2, 60) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				m := newModel(t, seed)
				for round := range testtier.Size(4, 6) {
					m.round(round%2 == 0)
				}
			})
		})
	}
}

// model is a cluster together with a record of what its users have saved.
type model struct {
	*cluster
	rng   *rand.Rand
	nodes []*machine
	log   []string
	saves int
	saved map[string]bool // contents that no user has overwritten or deleted

	publishing sync.Mutex
	published  map[fsm.Content]bool // all versions, including those that the history has dropped since
}

func newModel(t *testing.T, seed uint64) *model {
	m := &model{cluster: newCluster(t, 3), rng: rand.New(rand.NewPCG(seed, 1)), saved: map[string]bool{}, published: map[fsm.Content]bool{}}
	m.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1})
	for i := range 3 {
		m.nodes = append(m.nodes, m.machine(i+1))
		m.nodes[i].start(m)
	}
	m.awaitReplicas(3)
	return m
}

// Apply implements node.State.
func (m *model) Apply(ctx context.Context, p fsm.Proposal) (fsm.Result, error) {
	m.publishing.Lock()
	defer m.publishing.Unlock()
	res, err := m.cluster.Apply(ctx, p)
	for row := range m.View().FilesSince(m.library().ID(), 0) {
		is, _ := row.Present()
		m.published[is.Content] = true
	}
	return res, err
}

func (m *model) wasPublished(text string) bool {
	m.publishing.Lock()
	defer m.publishing.Unlock()
	return m.published[sum(text)]
}

func (m *model) failf(format string, args ...any) {
	m.t.Helper()
	m.t.Fatalf("%s\nafter:\n%s", fmt.Sprintf(format, args...), strings.Join(m.log, "\n"))
}

func (m *model) pause(d time.Duration) {
	m.log = append(m.log, fmt.Sprint("sleep ", d))
	synctest.Sleep(d)
}

// soon waits until fault returns "". Reports reach the cluster a few seconds after their cause.
func (m *model) soon(fault func() string) {
	m.t.Helper()
	for began := time.Now(); fault() != ""; m.pause(time.Second) {
		if time.Since(began) > 20*time.Second {
			m.failf("%s", fault())
		}
	}
}

func pick[T any](rng *rand.Rand, all ...T) T { return all[rng.IntN(len(all))] }

func (m *model) round(single bool) {
	n := pick(m.rng, m.nodes...)
	for range 12 {
		if !single {
			n = pick(m.rng, m.nodes...)
		}
		before := n.tree()
		m.operate(n, before)
		after := n.tree()
		for _, was := range before {
			if !after.has(was.Text) {
				delete(m.saved, was.Text)
			}
		}
		m.pause(pick(m.rng, 0, 0, 300*time.Millisecond, time.Second, 3*time.Second, 11*time.Second))
		if diff := cmp.Diff(after, n.tree()); single && diff != "" {
			m.failf("the folder of the only writer has changed:\n%s", diff)
		}
	}
	want := n.tree()
	m.pause(30 * time.Second)
	if diff := cmp.Diff(want, n.tree()); single && diff != "" {
		m.failf("the folder of the only writer has changed:\n%s", diff)
	}
	m.checkSaves()
	if single {
		m.checkRefusedRename(n)
	}
	for i := 0; m.repair(); i++ {
		if i == 10 {
			m.failf("files are still refused")
		}
		m.pause(30 * time.Second)
	}
	for _, n := range m.nodes {
		m.soon(func() string { return cmp.Diff(m.nodes[0].tree(), n.tree()) + n.reported() })
	}
	m.checkHistory(n)
}

// operate makes one random change. Many fail, as they would for a user, because the source or the target is unsuitable.
func (m *model) operate(n *machine, is tree) {
	dir := func() string { return pick(m.rng, ".", ".", "d", "d", "e", "d/s") }
	name := func() string { return path.Join(dir(), pick(m.rng, "a", "b", "c", "e")) }
	existing := func(dirs bool) string {
		all := slices.DeleteFunc(slices.Sorted(maps.Keys(is)), func(p string) bool { return is[p].Dir != dirs })
		if len(all) == 0 {
			return name()
		}
		return pick(m.rng, all...)
	}
	at := func(p string) string { return filepath.Join(n.dir, p) }
	save := func(p string, keepTime, replace bool) error {
		m.saves++
		text, to := fmt.Sprintf("save %04d", m.saves), at(p) // All saved texts have the same size.
		if replace {
			to = at("../temporary")
		}
		was, _ := os.Stat(at(p))
		_ = os.MkdirAll(filepath.Dir(at(p)), 0o700)
		err := os.WriteFile(to, []byte(text), 0o600)
		if err == nil && keepTime && was != nil {
			err = os.Chtimes(to, was.ModTime(), was.ModTime())
		}
		if err == nil && replace {
			err = os.Rename(to, at(p))
		}
		if err == nil {
			m.saved[text] = true
		}
		return err
	}
	otherCase := func(p string) string {
		base := path.Base(p)
		if base == strings.ToUpper(base) {
			return path.Join(path.Dir(p), strings.ToLower(base))
		}
		return path.Join(path.Dir(p), strings.ToUpper(base))
	}
	file, folder, fresh, anyDir := existing(false), existing(true), name(), dir()
	either, stamp := pick(m.rng, file, folder), pick(m.rng, "stamp", "d/stamp")
	op := pick(m.rng, []struct {
		what string
		do   func() error
	}{
		{"write " + fresh, func() error { return save(fresh, false, false) }},
		{"write " + fresh, func() error { return save(fresh, false, false) }},
		{"replace " + fresh, func() error { return save(fresh, false, true) }},
		{"write, keeping the time, " + file, func() error { return save(file, true, false) }},
		{"replace, keeping the time, " + file, func() error { return save(file, true, true) }},
		{"mv " + file + " " + fresh, func() error { return os.Rename(at(file), at(fresh)) }},
		{"mv " + folder + " " + fresh, func() error { return os.Rename(at(folder), at(fresh)) }},
		{"change the case of " + either, func() error { return os.Rename(at(either), at(otherCase(either))) }},
		{"give a bad name to " + either, func() error { return os.Rename(at(either), at(either+unfitName)) }},
		{"give a name that is escaped to " + either, func() error { return os.Rename(at(either), at(either+":")) }},
		{"ln " + file + " " + fresh, func() error { return os.Link(at(file), at(fresh)) }},
		{"chmod " + file, func() error { return os.Chmod(at(file), pick[fs.FileMode](m.rng, 0o600, 0o700)) }},
		{"touch " + file, func() error { return os.Chtimes(at(file), time.Time{}, time.Unix(1e9, 0)) }},
		{"touch or create " + stamp, func() error {
			f, err := os.OpenFile(at(stamp), os.O_CREATE|os.O_WRONLY, 0o600)
			if err != nil {
				return err
			}
			return errors.Join(f.Close(), os.Chtimes(at(stamp), time.Time{}, time.Unix(1e9+m.rng.Int64N(100), 0)))
		}},
		{"rm " + file, func() error { return os.Remove(at(file)) }},
		{"rm -r " + folder, func() error { return os.RemoveAll(at(folder)) }},
		{"mkdir " + anyDir, func() error { return os.MkdirAll(at(anyDir), 0o700) }},
	}...)
	n.tick()
	if op.do() == nil {
		m.log = append(m.log, fmt.Sprintf("n%d: %s", n.i, op.what))
	}
}

func (m *model) checkSaves() {
	m.t.Helper()
	kept := map[string]bool{}
	for _, n := range m.nodes {
		status := n.status()
		for _, a := range status.Aside {
			kept[n.file(a.Kept)] = true
		}
		for _, r := range status.Refused {
			kept[n.file(folder.OnDisk(r.Path))] = true
		}
	}
	for text := range m.saved {
		if !kept[text] && !m.wasPublished(text) {
			m.failf("%q is neither published, refused nor set aside", text)
		}
	}
	clear(m.saved)
	for _, n := range m.nodes {
		m.soon(func() string {
			status, report := n.status(), n.reported()
			if strings.Contains(report, "set aside") != (len(status.Aside) > 0) ||
				len(status.Refused) > 0 && !strings.Contains(report, "not published") {
				return fmt.Sprintf("n%d reports %q, want a warning for each kind of file in its status %+v", n.i, report, status)
			}
			return ""
		})
	}
}

// checkRefusedRename gives a published file a name that the library refuses, and expects the other nodes to keep it.
func (m *model) checkRefusedRename(n *machine) {
	m.t.Helper()
	is := n.tree()
	for _, p := range slices.Sorted(maps.Keys(is)) {
		other := m.nodes[n.i%len(m.nodes)]
		if is[p].Dir || other.file(p) != is[p].Text || len(n.status().Refused) > 0 {
			continue
		}
		n.move(p, p+unfitName)
		m.log = append(m.log, fmt.Sprintf("n%d: mv %s %s", n.i, p, p+unfitName))
		if m.pause(20 * time.Second); other.file(p) != is[p].Text {
			m.failf("a refused rename has deleted %s", p)
		}
		return
	}
}

// repair does what the warnings ask for, and reports whether there was anything to do.
func (m *model) repair() (some bool) {
	for _, n := range m.nodes {
		status := n.status()
		for _, r := range status.Refused {
			m.saves++
			m.log = append(m.log, fmt.Sprintf("n%d: repair %s: %s", n.i, r.Path, r.Why))
			if os.Rename(filepath.Join(n.dir, folder.OnDisk(r.Path)), filepath.Join(n.dir, fmt.Sprint("renamed", m.saves))) != nil {
				// If the path cannot be renamed, it is the entry of an empty directory.
				_ = os.Remove(filepath.Join(n.dir, path.Dir(folder.OnDisk(r.Path))))
			}
		}
		for _, a := range status.Aside {
			n.unlink(a.Kept)
		}
		if status.Gone > 0 {
			testkit.OK(m.t, n.Confirm("documents", false))
		}
		some = some || len(status.Refused)+len(status.Aside)+status.Gone > 0
	}
	return some
}

func (m *model) checkHistory(n *machine) {
	m.t.Helper()
	for row := range m.View().FilesSince(m.library().ID(), 0) {
		for _, v := range row.Versions() {
			if !v.Deleted && sum(n.version(v)) != v.Content {
				m.failf("version %d of %s has the wrong bytes", v.Revision, row.Path)
			}
		}
	}
}

// tree is what a user sees in a folder, by path.
type tree map[string]struct {
	Text            string
	Dir, Executable bool
	Modified        int64 // of a stamp
}

func (t tree) has(text string) bool {
	for _, e := range t {
		if e.Text == text {
			return true
		}
	}
	return false
}

func (m *machine) tree() tree {
	m.c.t.Helper()
	out := tree{}
	err := filepath.Walk(m.dir, func(name string, info fs.FileInfo, err error) error {
		p, _ := filepath.Rel(m.dir, name)
		switch {
		case p == fsm.OwnFolder:
			return fs.SkipDir
		case err != nil, p == ".":
			return err
		}
		e := out[p]
		e.Text, e.Dir, e.Executable = m.file(p), info.IsDir(), !info.IsDir() && info.Mode()&0o100 != 0
		if !e.Dir && info.Size() == 0 {
			e.Modified = info.ModTime().UnixNano()
		}
		out[p] = e
		return nil
	})
	testkit.OK(m.c.t, err)
	return out
}

// tick waits until the file system's clock has advanced. Changes that are seconds apart in fake time could otherwise get the
// same status change time.
func (m *machine) tick() {
	m.c.t.Helper()
	probe := filepath.Join(m.dir, "..", "probe")
	now := func() syscall.Timespec {
		var s syscall.Stat_t
		testkit.OK(m.c.t, errors.Join(os.WriteFile(probe, []byte("x"), 0o600), syscall.Stat(probe, &s)))
		return s.Ctim
	}
	for began := now(); now() == began; {
		continue
	}
}

func (m *machine) move(from, to string) {
	m.c.t.Helper()
	testkit.OK(m.c.t, os.Rename(filepath.Join(m.dir, from), filepath.Join(m.dir, to)))
}

func (m *machine) status() Status {
	m.c.t.Helper()
	s, err := m.Status(m.c.library().ID())
	testkit.OK(m.c.t, err)
	return s
}

// reported returns the problem or the warnings that the node has reported for its replica, which every node shows.
func (m *machine) reported() string {
	row := m.c.View().Carrier(m.c.library().ID(), idOfNode(m.i))
	out := row.Stopped()
	for _, w := range row.Warnings() {
		out += w.Code + " " + w.Text + "\n"
	}
	return out
}

// version returns the bytes that the node serves for a version.
func (m *machine) version(v fsm.Version) string {
	m.c.t.Helper()
	f, err := m.Open(m.c.t.Context(), m.c.library().ID(), v.Content, v.Size)
	testkit.OK(m.c.t, err)
	defer f.Close()
	b, err := io.ReadAll(f)
	testkit.OK(m.c.t, err)
	return string(b)
}
