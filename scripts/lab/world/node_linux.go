package world

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// Node is an agent and its simulated machine.
type Node struct {
	*cluster.Agent
	IP string

	index   int
	w       *World
	disk    *disk        // nil if the node uses the host's disk
	mounted sync.RWMutex // read-locked while a file is open, to prevent unmounting
	quota   *quota       // nil: none
}

// Mounted returns a lock that callers must hold while they have one of the node's files open.
func (n *Node) Mounted() sync.Locker { return n.mounted.RLocker() }

// born adds a newly started process to the control group that limits the node's CPU time, if the node has one.
func (n *Node) born(pid int) error {
	if n.quota == nil {
		return nil
	}
	return n.quota.add(pid)
}

// Dial connects from this node's machine.
func (n *Node) Dial(ctx context.Context, address string) (net.Conn, error) {
	var c net.Conn
	err := inNamespace(n.w.net.namespace(n.index), func() (err error) {
		c, err = new(net.Dialer).DialContext(ctx, "tcp", address)
		return err
	})
	return c, err
}

// Here runs f on this node's network: sockets that it makes belong there. f must not
// start goroutines that make more.
func (n *Node) Here(f func() error) error { return inNamespace(n.w.net.namespace(n.index), f) }

// Reaches reports whether this node's machine can connect to another node's cluster port within the time limit.
func (n *Node) Reaches(ctx context.Context, to *Node, within time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	c, err := n.Dial(ctx, to.Addr)
	if err != nil {
		return false
	}
	c.Close()
	return true
}

// Throttle limits the node's outgoing traffic to a rate in tc's syntax, such as 200mbit.
func (n *Node) Throttle(ctx context.Context, rate string) error {
	return n.w.net.throttle(ctx, n.index, rate)
}

// Rules adds an nftables table with the given chains to the node's namespace. family is inet, or ip for NAT.
func (n *Node) Rules(ctx context.Context, family, name, chains string) error {
	table := "table " + family + " " + name + " {\n" + chains + "\n}\n"
	_, err := output(ctx, table, "ip", "netns", "exec", n.w.net.namespace(n.index), "nft", "-f", "-")
	return err
}

// RemoveRules deletes a table that Rules added.
func (n *Node) RemoveRules(ctx context.Context, family, name string) error {
	return run(ctx, "ip", "netns", "exec", n.w.net.namespace(n.index), "nft", "delete", "table", family, name)
}

// Plug connects or disconnects the node's link. Even clients cannot reach a disconnected node.
func (n *Node) Plug(ctx context.Context, in bool) error { return n.w.net.plug(ctx, n.index, in) }

// errNoDisk means that Config.Disks was not set.
var errNoDisk = errors.New("this node has no file system of its own")

// CutPower discards the node's unsynced data, kills its agent, and remounts its disk. The agent can then be started again.
func (n *Node) CutPower(ctx context.Context) error {
	if n.disk == nil {
		return errNoDisk
	}
	if err := n.disk.cutPower(); err != nil {
		return err
	}
	if err := n.Kill(ctx); err != nil {
		return err
	}
	n.mounted.Lock()
	defer n.mounted.Unlock()
	if err := n.disk.detach(ctx); err != nil {
		return err
	}
	return n.disk.attach(ctx)
}

// Freeze blocks writes to the node's disk until Thaw is called.
func (n *Node) Freeze() error {
	if n.disk == nil {
		return errNoDisk
	}
	return n.disk.freeze()
}

// Thaw ends Freeze.
func (n *Node) Thaw() error { return n.disk.thaw() }

// Quota limits the node to a percentage of one core. Zero removes the limit.
func (n *Node) Quota(percent int) error {
	if n.quota == nil {
		if percent == 0 {
			return nil
		}
		q, err := openQuota(fmt.Sprintf("%s-n%d", n.w.tag, n.index+1))
		if err != nil {
			return err
		}
		n.quota = q
	}
	if pid := n.PID(); pid != 0 {
		if err := n.quota.add(pid); err != nil {
			return err
		}
	}
	return n.quota.set(percent)
}

// Throttled returns how often the node had to wait for its quota.
func (n *Node) Throttled() (int, error) {
	if n.quota == nil {
		return 0, ErrNoQuota
	}
	return n.quota.throttled()
}

// SetClock puts the agent's wall clock ahead of this machine's, or behind it.
func (n *Node) SetClock(ahead time.Duration) error {
	file := n.w.clockFile(n.Name)
	tmp := file + ".new"
	if err := os.WriteFile(tmp, []byte(ahead.String()), 0o600); err != nil {
		return fmt.Errorf("set clock of %s: %w", n.Name, err)
	}
	if err := os.Rename(tmp, file); err != nil {
		return fmt.Errorf("set clock of %s: %w", n.Name, err)
	}
	return nil
}

// Hits returns the sum of the packet counters in a table that Rules added.
func (n *Node) Hits(ctx context.Context, family, name string) (int, error) {
	text, err := output(ctx, "", "ip", "netns", "exec", n.w.net.namespace(n.index), "nft", "list", "table", family, name)
	if err != nil {
		return 0, err
	}
	sum, fields := 0, strings.Fields(text)
	for i, word := range fields {
		if word == "packets" && i+1 < len(fields) {
			hits, err := strconv.Atoi(fields[i+1])
			if err != nil {
				return 0, fmt.Errorf("read the counters of %s: %w", name, err)
			}
			sum += hits
		}
	}
	return sum, nil
}

// Leave runs usher leave --purge on the node.
func (n *Node) Leave(ctx context.Context) error {
	a, err := n.Usher(ctx, "leave", "--yes", "--purge", "--data-dir", n.Data())
	if err == nil && a.Status != 0 {
		err = fmt.Errorf("%s ended with %d: %s", a.Line, a.Status, a.Err)
	}
	return err
}

// Log messages of the agent that the laboratory looks for.
const (
	Leads = "this node is the central node now"  // Line.Term is the term that the node now leads
	Gone  = "the central node's process is gone" // Line.Term is the term that the lost central node led
	Stops = "agent stops"
)

// Line is one line of an agent's log.
type Line struct {
	Node    string    `json:"-"`
	At      time.Time `json:"time"` // by the agent's clock
	Message string    `json:"message"`
	Term    uint64    `json:"term"`
}

// Lines returns all lines of the node's log that have one of the messages.
func (n *Node) Lines(messages ...string) ([]Line, error) {
	f, err := os.Open(n.Log)
	if err != nil {
		return nil, fmt.Errorf("read log: %w", err)
	}
	defer f.Close()
	lines, err := linesOf(f, messages)
	if err != nil {
		return nil, fmt.Errorf("read log of %s: %w", n.Name, err)
	}
	for i := range lines {
		lines[i].Node = n.Name
	}
	return lines, nil
}

// maxLine bounds a line of a log.
const maxLine = 1 << 20

// linesOf returns the matching log lines. It skips lines that are not JSON, such as a panic or a truncated last line.
func linesOf(r io.Reader, messages []string) ([]Line, error) {
	var out []Line
	s := bufio.NewScanner(r)
	s.Buffer(nil, maxLine)
	for s.Scan() {
		var l Line
		if json.Unmarshal(s.Bytes(), &l) == nil && slices.Contains(messages, l.Message) {
			out = append(out, l)
		}
	}
	return out, s.Err()
}

// KeepLogs copies the agents' logs to a directory.
func (w *World) KeepLogs(dir string) error {
	for _, n := range w.Nodes {
		text, err := os.ReadFile(n.Log)
		if err != nil {
			return fmt.Errorf("keep log: %w", err)
		}
		if err := os.WriteFile(filepath.Join(dir, n.Name+".log"), text, 0o644); err != nil {
			return fmt.Errorf("keep log: %w", err)
		}
	}
	return nil
}
