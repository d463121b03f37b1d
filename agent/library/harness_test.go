package library

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

// cluster is a fake cluster with one state shared by all nodes and an in-memory network. It runs in a testing/synctest bubble.
type cluster struct {
	t   *testing.T
	net *memnet.Net

	mu   sync.Mutex
	fsm  *fsm.FSM
	seq  uint64
	past [][]byte // all log entries that have been applied
}

func idOfNode(i int) peer.ID { return peer.ID(strings.Repeat(string(rune('a'+i-1)), 16)) }

func ipOf(i int) string { return fmt.Sprintf("10.0.0.%d", i) }

// newCluster creates a cluster with n nodes and a library named "documents".
func newCluster(t *testing.T, n int) *cluster { return newClusterAt(t, n, fsm.FeatureLevel) }

// unfitName is a name that no library can have, because it is too long once it is escaped.
const unfitName = "10:30" + colons + colons + colons

const colons = "::::::::::::::::::::::::::::::"

func newClusterAt(t *testing.T, n int, level uint32) *cluster {
	t.Helper()
	c := &cluster{t: t, net: memnet.New(), fsm: fsm.New(fsm.Options{})}
	row := func(i int) fsm.Node {
		return fsm.Node{
			ID: idOfNode(i), Name: fmt.Sprintf("n%d", i), Class: peer.ClassServer, Weight: peer.DefaultWeight,
			Addr: ipOf(i) + ":14747", FeatureLevel: level,
		}
	}
	token := fsm.JoinToken{ID: "join", Hash: make([]byte, 32), Uses: 9, Expires: fsm.StampOf(time.Now().Add(time.Hour))}
	c.mustApply(&fsm.InitCluster{UUID: "1", Name: "test", Node: row(1), JoinToken: token})
	for i := 2; i <= n; i++ {
		c.mustApply(&fsm.AdmitNode{TokenID: "join", Node: row(i)})
	}
	c.mustApply(&fsm.PutLibrary{Name: "documents", Copies: 2, Least: 1})
	return c
}

// Apply implements node.State.
func (c *cluster) Apply(_ context.Context, p fsm.Proposal) (fsm.Result, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	command, err := fsm.Encode(p.Command)
	if err != nil {
		return fsm.Result{}, err
	}
	c.seq++
	item := fsm.Item{Known: c.fsm.View().Revision(), Actor: p.Actor, Command: command}
	binary.BigEndian.PutUint64(item.ID[:], c.seq)
	entry, err := fsm.EncodeEntry(fsm.Entry{Now: fsm.StampOf(time.Now()), Items: []fsm.Item{item}})
	if err != nil {
		return fsm.Result{}, err
	}
	c.past = append(c.past, entry)
	out, err := c.fsm.Apply(entry)
	if err != nil {
		return fsm.Result{}, err
	}
	return out[0], out[0].Err()
}

// entries returns the log entries so far. Nodes may append more at any time.
func (c *cluster) entries() [][]byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.past
}

// View implements node.State.
func (c *cluster) View() fsm.View { return c.fsm.View() }

func (c *cluster) mustApply(command fsm.Command) fsm.Result {
	c.t.Helper()
	res, err := c.Apply(c.t.Context(), fsm.Proposal{Command: command})
	testkit.OK(c.t, err)
	return res
}

// commitRun stands in for the command that ends a run.
func (c *cluster) commitRun(ctx context.Context, files []fsm.RunFiles) (fsm.Result, error) {
	return c.Apply(ctx, fsm.Proposal{Command: &fsm.PublishFiles{Library: "documents", Publication: files[0].Publication}})
}

func (c *cluster) library() *fsm.Library { return c.View().Library("documents") }

// machine is a node with a replica of the library.
type machine struct {
	*Libraries
	c      *cluster
	i      int
	dir    string // the library's folder
	host   *memnet.Host
	cancel context.CancelFunc
	done   sync.WaitGroup

	dialed  func(peer.ID, net.Conn) net.Conn // if set, wraps outgoing connections
	opening func(folder.Config)              // if set, it is called before the folder is opened

	simulatesLocks bool // act like Windows, where the files in locks cannot be replaced
	locks          sync.Map
	deniesLeases   bool                                        // act like a container without CAP_LEASE, in which another user writes the files
	space          func(string) (free, total int64, err error) // if set, replaces the size of the disk

	opened  []string // documents with sessions
	changes struct { // changed paths, in order of installation
		sync.Mutex
		paths []string
		notes []string // see Config.Note
	}

	onChange atomic.Pointer[func()] // called after files have been installed
}

func (c *cluster) machine(i int) *machine {
	dir := c.t.TempDir()
	return &machine{c: c, i: i, dir: filepath.Join(dir, "documents"), host: c.net.Host(fmt.Sprintf("n%d", i), ipOf(i))}
}

// start runs the node's libraries on a state, until stop or the end of the test.
func (m *machine) start(state node.State) {
	t := m.c.t
	t.Helper()
	listener, err := m.host.Listen(t.Context(), "tcp", ipOf(m.i)+":1")
	testkit.OK(t, err)
	log := zerolog.Nop()
	if os.Getenv("USHER_TEST_LOG") != "" {
		log = zerolog.New(zerolog.NewTestWriter(t)).With().Int("n", m.i).Logger()
	}
	n := node.New(idOfNode(m.i), fsm.View{}, time.Now, log)
	n.UseState(state)
	m.Libraries, err = Open(Config{
		Node: n, Memory: filepath.Join(m.dir, "..", "memory"), Listener: listener,
		Folders: map[string]string{"documents": m.dir, "second": filepath.Join(m.dir, "..", "second")},
		Dial: func(ctx context.Context, id peer.ID) (net.Conn, error) {
			conn, err := m.host.DialContext(ctx, "tcp", ipOf(int(id[0]-'a')+1)+":1")
			if err == nil && m.dialed != nil {
				conn = m.dialed(id, conn)
			}
			return conn, err
		},
		Remote: func(c net.Conn) peer.ID {
			var i int
			if _, err := fmt.Sscanf(c.RemoteAddr().String(), "10.0.0.%d:", &i); err != nil {
				return ""
			}
			return idOfNode(i)
		},
		Alive: func(peer.ID) bool { return true },
		InUse: func() []string { return m.opened },
		Note: func(_ uint64, text string) {
			m.changes.Lock()
			defer m.changes.Unlock()
			m.changes.notes = append(m.changes.notes, text)
		},
		Changed: func(_ string, paths []string) {
			if f := m.onChange.Load(); f != nil {
				(*f)()
			}
			m.changes.Lock()
			defer m.changes.Unlock()
			m.changes.paths = append(m.changes.paths, paths...)
		},
	})
	testkit.OK(t, err)
	m.cfg.Space = m.space
	if m.opening != nil {
		m.openFolder = func(cfg folder.Config) (*folder.Folder, error) {
			m.opening(cfg)
			return folder.Open(cfg)
		}
	}
	if m.deniesLeases {
		m.cfg.writers = func(*os.File) folder.Writers { return folder.DeniedWriters }
	}
	if m.simulatesLocks {
		m.cfg.locked = func(path string) bool { _, is := m.locks.Load(path); return is }
	}
	ctx, cancel := context.WithCancel(context.Background())
	m.cancel = cancel
	t.Cleanup(m.stop)
	for _, run := range []func(context.Context) error{m.Run, m.Serve} {
		m.done.Go(func() {
			if err := run(ctx); err != nil {
				t.Error(err)
			}
		})
	}
}

func (m *machine) stop() {
	m.cancel()
	m.done.Wait()
}

// publish publishes files, given as pairs of path and text. An empty text deletes the file.
func (m *machine) publish(pairs ...string) (Published, error) {
	m.c.t.Helper()
	var changes []fsm.FileChange
	for i := 0; i < len(pairs); i += 2 {
		if pairs[i+1] == "" {
			changes = append(changes, fsm.FileChange{Path: pairs[i], Deleted: true})
			continue
		}
		id, n, err := m.Upload(m.c.library().ID(), strings.NewReader(pairs[i+1]), int64(len(pairs[i+1])))
		if err != nil {
			return Published{}, err
		}
		changes = append(changes, fsm.FileChange{Path: pairs[i], Content: id, Size: n})
	}
	return m.publishChanges(changes)
}

func (m *machine) publishChanges(changes []fsm.FileChange) (Published, error) {
	return m.Publish(m.c.t.Context(), m.c.library().ID(), changes, func(ctx context.Context, p fsm.Publication) (fsm.Result, error) {
		return m.c.Apply(ctx, fsm.Proposal{Command: &fsm.PublishFiles{Library: "documents", Publication: p}})
	}, nil)
}

// file returns the text of a file in the node's folder, or "" if it does not exist.
func (m *machine) file(path string) string {
	b, _ := os.ReadFile(filepath.Join(m.dir, path))
	return string(b)
}

func (m *machine) problem() string {
	s, err := m.Status(m.c.library().ID())
	return errors.Join(err, errors.New(s.Problem)).Error()
}

// eventually waits in fake time until cond is true.
func (c *cluster) eventually(limit time.Duration, what string, cond func() bool) {
	c.t.Helper()
	for end := time.Now().Add(limit); !cond(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			c.t.Fatalf("timed out after %v waiting for: %s", limit, what)
		}
	}
}

// awaitReplicas waits until n nodes have a replica.
func (c *cluster) awaitReplicas(n int) {
	c.t.Helper()
	c.eventually(time.Minute, fmt.Sprint(n, " replicas"), func() bool { return len(c.View().Carriers(c.library().ID())) == n })
}

func sum(text string) fsm.Content {
	id, _, err := content.Sum(strings.NewReader(text))
	if err != nil {
		panic(err)
	}
	return fsm.Content(id)
}

func inBubble(t *testing.T, test func(t *testing.T)) {
	t.TempDir() // Create it outside the bubble, so that it is removed after everything has stopped.
	synctest.Test(t, test)
}

// sleepAndSettle advances fake time, and then waits until all nodes are idle.
func sleepAndSettle(d time.Duration) {
	synctest.Sleep(d)
}

// zeros is an endless stream of zero bytes.
type zeros struct{}

func (zeros) Read(p []byte) (int, error) { clear(p); return len(p), nil }

var _ io.Reader = zeros{}
