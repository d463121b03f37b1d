//go:build unix

// Package load is the laboratory's clients: they write settings, compare and set, read,
// ask for runs of tasks, change and read the files of a library, and hold sessions at the doors,
// and record how each try ended.
//
//	writer, comparer, reader, runner ──► admin API of some node ─┐
//	publisher, reader of files       ──► admin API of some node ─┤
//	reader of folders                ──► disk of each node      ─┤
//	task that writes files           ──► its occurrences        ─┤
//	session (request, WebSocket)     ──► door of some node      ─┼─► history.Recorder
//	                                                             │
//	counters ──► engines' /counters ──► Load.Counts             ─┘
//
// A client stays with a node until a try fails there, goes on with the next one, and comes
// back after a while. No operation spans two tries. A client is one goroutine with one
// connection for each node that it has used; the sessions share buffers, so that thousands
// of them cost little.
package load

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/scripts/lab/history"
)

// Node is one agent as clients reach it.
type Node struct {
	Name  string
	API   string // host:port, http://host:port, or unix:/path
	Door  string // host:port
	Token string // an admin's API token; may be empty on a socket

	Folder string      // path of the node's folder for Library on this machine
	Disk   sync.Locker // if not nil, held while a file in Folder is open
}

// Config configures the load. Only Nodes and Rec are required. A count of zero disables that kind of client.
type Config struct {
	Nodes []Node
	Seed  uint64
	Rec   *history.Recorder

	Writers   int // write settings unconditionally
	Comparers int // read a setting, then write it under If-Match
	Readers   int // read settings; every third makes stale reads
	Tasks     int // tasks that have a schedule and are also run manually
	Sessions  int // browser sessions at the doors

	Publishers  int    // clients that publish to Library, which every node must replicate; also enables folder reads
	FileReaders int    // clients that read those files through any node's API
	Program     string // name of the program that calls WriteRun; if empty, no task writes files

	SocketShare int    // every n-th session is a WebSocket; 0: none
	Roam        bool   // sessions without a WebSocket switch doors for each request
	Document    string // the document that sessions open and tasks reload
	Slow        string // a slow document for the first task to reload; defaults to Document
	// DialEngine connects to an engine's address (loopback) on the machine of a node, for its
	// counters; nil uses Dial.
	DialEngine func(ctx context.Context, node, address string) (net.Conn, error)
	// Dial makes all other connections. If it is nil, the system's network is used.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)

	Pace Pace
}

// Pace is how often each client does something, and how long it waits. Zero fields get
// their defaults.
type Pace struct {
	Setting  time.Duration // between two operations of a writer, comparer or reader: 40 ms
	Session  time.Duration // between two requests of a session: 2 s
	Message  time.Duration // between two messages on a WebSocket: 1 s
	Run      time.Duration // between two manual runs of a task: 5 s
	Every    time.Duration // between two scheduled runs of a task: 2 s
	Count    time.Duration // between two polls of an engine's counters: 250 ms
	Publish  time.Duration // between two publications of one client: 200 ms
	Folder   time.Duration // between two reads of a folder: 20 ms
	Settle   time.Duration // time limit for all nodes to agree at the end: 30 s
	Patience time.Duration // timeout of one request to the admin API: 5 s
	Wait     time.Duration // timeout of one request to a door, which may hold it while a node is silent: 40 s
}

func (p Pace) filled() Pace {
	for _, f := range []struct {
		d  *time.Duration
		to time.Duration
	}{
		{&p.Setting, 40 * time.Millisecond}, {&p.Session, 2 * time.Second}, {&p.Message, time.Second},
		{&p.Run, 5 * time.Second}, {&p.Every, 2 * time.Second}, {&p.Count, 250 * time.Millisecond},
		{&p.Publish, 200 * time.Millisecond}, {&p.Folder, 20 * time.Millisecond},
		{&p.Settle, 30 * time.Second}, {&p.Patience, 5 * time.Second}, {&p.Wait, 40 * time.Second},
	} {
		if *f.d == 0 {
			*f.d = f.to
		}
	}
	return p
}

// Load is a set of running clients. Its methods are safe for concurrent use.
type Load struct {
	cfg    Config
	pace   Pace
	keys   int // how many settings are in use
	seq    atomic.Int64
	counts *tally
	acked  map[history.Kind]*atomic.Int64

	buffers *sync.Pool
	sockets *http.Transport // opens WebSockets

	quit chan struct{} // closed to stop new operations
	once sync.Once
	cut  context.Context // canceled to abort operations in progress
	end  context.CancelFunc
	wg   sync.WaitGroup
	open sync.WaitGroup // sessions that were not answered yet
}

// Start starts the clients, and waits until all sessions are open and one operation of each kind has been acknowledged. ctx limits
// only that wait; the clients run until Stop. Start sets door.show_node and scheduler.history.
func Start(ctx context.Context, c Config) (*Load, error) {
	l, err := newLoad(c)
	if err != nil {
		return nil, err
	}
	if err := l.start(ctx); err != nil {
		over, cancel := context.WithCancel(context.Background())
		cancel()
		return nil, errors.Join(err, l.Stop(over))
	}
	return l, nil
}

func newLoad(c Config) (*Load, error) {
	if len(c.Nodes) == 0 || c.Rec == nil {
		return nil, errors.New("load: Nodes and Rec are required")
	}
	if (c.Sessions > 0 || c.Tasks > 0) && c.Document == "" {
		return nil, errors.New("load: sessions and tasks need a document")
	}
	keys, err := keysFor(c.Writers, c.Comparers, c.Readers)
	if err != nil {
		return nil, err
	}
	if c.Dial == nil {
		c.Dial = new(net.Dialer).DialContext
	}
	l := &Load{
		cfg: c, pace: c.Pace.filled(), keys: keys, counts: newTally(),
		acked: map[history.Kind]*atomic.Int64{}, quit: make(chan struct{}),
	}
	l.buffers, l.sockets = newBuffers(), &http.Transport{DisableKeepAlives: true, DialContext: c.Dial}
	for _, k := range history.Kinds() {
		l.acked[k] = new(atomic.Int64)
	}
	l.cut, l.end = context.WithCancel(context.Background())
	return l, nil
}

func (l *Load) start(ctx context.Context) error {
	if err := l.prepare(ctx); err != nil {
		return err
	}
	l.startSettings()
	l.startTasks()
	l.startFiles()
	l.startSessions()
	return l.ready(ctx)
}

// ready waits for the first acknowledgment of each kind and for all sessions.
func (l *Load) ready(ctx context.Context) error {
	opened := make(chan struct{})
	go func() { // this goroutine exits at the latest when the sessions stop
		l.open.Wait()
		close(opened)
	}()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for {
		missing := l.missing()
		select {
		case <-opened:
			if len(missing) == 0 {
				return nil
			}
		default:
			missing = append(missing, "a session")
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return fmt.Errorf("the load did not start: nothing acknowledged of: %v: %w", missing, ctx.Err())
		}
	}
}

// missing returns the enabled kinds of operation that have not been acknowledged yet.
func (l *Load) missing() []string {
	sockets := 0
	if l.cfg.SocketShare > 0 {
		sockets = l.cfg.Sessions / l.cfg.SocketShare
	}
	var out []string
	for _, want := range []struct {
		kind    history.Kind
		clients int
	}{
		{history.Write, l.cfg.Writers}, {history.CompareAndSet, l.cfg.Comparers}, {history.Read, l.cfg.Readers},
		{history.StaleRead, l.cfg.Readers / staleShare}, {history.Task, l.cfg.Tasks},
		{history.Request, l.cfg.Sessions}, {history.Message, sockets},
		{history.Put, l.cfg.Publishers}, {history.FileRead, l.cfg.FileReaders}, {history.FolderRead, l.cfg.Publishers},
	} {
		if want.clients > 0 && l.acked[want.kind].Load() == 0 {
			out = append(out, string(want.kind))
		}
	}
	return out
}

// Lost records in the history that a node was killed, paused, cut off or drained. at comes from Recorder.Now.
func (l *Load) Lost(node string, at time.Duration) { l.mark(history.Lost, node, at) }

// Back records that a lost node has recovered.
func (l *Load) Back(node string, at time.Duration) { l.mark(history.Back, node, at) }

func (l *Load) mark(k history.Kind, node string, at time.Duration) {
	l.cfg.Rec.Add(history.Op{Kind: k, Node: node, Begin: at, End: at})
}

// Stop finishes the operations in progress, pauses the tasks, waits for their runs, and stops all clients. If ctx ends first, it
// aborts the rest and returns an error. It does not close the Recorder.
func (l *Load) Stop(ctx context.Context) error {
	l.once.Do(func() { close(l.quit) })
	done := make(chan struct{})
	go func() { // exits with the clients, at the latest when l.cut is canceled
		l.wg.Wait()
		close(done)
	}()
	var err error
	select {
	case <-done:
		err = l.finishTasks(ctx)
	case <-ctx.Done():
		err = fmt.Errorf("stop load: %w", ctx.Err())
	}
	l.end()
	<-done
	l.counts.stop()
	return err
}

// Acknowledged counts the operations that were acknowledged so far.
func (l *Load) Acknowledged() map[history.Kind]int {
	out := map[history.Kind]int{}
	for k, n := range l.acked {
		out[k] = int(n.Load())
	}
	return out
}

// record adds an operation, and counts it if it was acknowledged.
func (l *Load) record(o history.Op) {
	if o.Outcome == history.OK {
		l.acked[o.Kind].Add(1)
	}
	l.cfg.Rec.Add(o)
}

// sleep waits for about d. It returns false at once if the load stops.
func (l *Load) sleep(rng *rand.Rand, d time.Duration) bool {
	t := time.NewTimer(l.jitter(rng, d))
	defer t.Stop()
	select {
	case <-l.quit:
		return false
	case <-t.C:
		return true
	}
}

// jitter returns a random duration within 25% of d, so that clients do not run in lockstep.
func (l *Load) jitter(rng *rand.Rand, d time.Duration) time.Duration {
	return d*3/4 + time.Duration(rng.Int64N(int64(d/2)+1))
}

func (l *Load) rng(client int) *rand.Rand { return rand.New(rand.NewPCG(l.cfg.Seed, uint64(client))) }
