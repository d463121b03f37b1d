package world

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/api"
)

// LoseDisk kills the agent and replaces its disk with an empty one.
func (n *Node) LoseDisk(ctx context.Context) error {
	if err := n.Kill(ctx); err != nil {
		return err
	}
	n.mounted.Lock()
	defer n.mounted.Unlock()
	if n.disk == nil {
		return errors.Join(os.RemoveAll(n.Top()), os.Mkdir(n.Top(), ownerExecution))
	}
	if err := n.disk.detach(ctx); err != nil {
		return err
	}
	if err := n.disk.format(ctx); err != nil {
		return err
	}
	return n.disk.attach(ctx)
}

// API is the admin API's address inside each node's namespace, if Config.API is set.
const API = "127.0.0.1:14748"

// As returns a client that authenticates with token over TCP. The Unix socket would not test the token, because it identifies
// callers by their OS user.
func (n *Node) As(token string) (*api.Client, error) {
	dial := func(ctx context.Context, _, address string) (net.Conn, error) { return n.Dial(ctx, address) }
	return api.NewClient(api.ClientConfig{Address: "http://" + API, Token: token, Dial: dial})
}

// CopyData copies a subdirectory of the node's data directory, if it exists.
func (n *Node) CopyData(name, to string) error {
	from := filepath.Join(n.Data(), name)
	if _, err := os.Stat(from); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return run(context.Background(), "cp", "-a", "--sparse=always", from, to)
}

// Fill creates a file that takes all free space on its file system.
func Fill(name string) error {
	file, err := os.Create(name)
	if err != nil {
		return fmt.Errorf("fill the disk: %w", err)
	}
	defer file.Close()
	var end int64
	for size := int64(64 << 20); size >= 4096; {
		switch err := unix.Fallocate(int(file.Fd()), 0, end, size); {
		case errors.Is(err, unix.ENOSPC):
			size /= 2
		case err != nil:
			return fmt.Errorf("fill the disk: %w", err)
		default:
			end += size
		}
	}
	return nil
}

// ErrNoQuota means that this machine has no usable cgroup controller for CPU time.
var ErrNoQuota = errors.New("there is no cgroup controller for processor time here")

// The roots of cgroup v2 and of v1's CPU controller, and the period over which a quota applies.
const (
	cgroupTwo   = "/sys/fs/cgroup"
	cgroupOne   = "/sys/fs/cgroup/cpu"
	quotaPeriod = 100 * time.Millisecond
)

// quota is a control group that bounds the CPU time of what is in it.
type quota struct {
	dir string
	two bool
}

// quotaRoot returns the directory in which CPU cgroups can be created. two reports that it is cgroup v2.
func quotaRoot() (dir string, two bool, err error) {
	if _, err := os.Stat(filepath.Join(cgroupOne, "cpu.cfs_quota_us")); err == nil {
		return cgroupOne, false, nil
	}
	text, err := os.ReadFile(filepath.Join(cgroupTwo, "cgroup.subtree_control"))
	if err == nil {
		for word := range strings.FieldsSeq(string(text)) {
			if word == "cpu" {
				return cgroupTwo, true, nil
			}
		}
	}
	return "", false, ErrNoQuota
}

func openQuota(name string) (*quota, error) {
	root, two, err := quotaRoot()
	if err != nil {
		return nil, err
	}
	q := &quota{dir: filepath.Join(root, name), two: two}
	if err := os.Mkdir(q.dir, 0o755); err != nil && !errors.Is(err, os.ErrExist) {
		return nil, fmt.Errorf("make control group: %w", err)
	}
	return q, nil
}

// LimitCPU returns a prefix for commands that together may use only a percentage of one core. Call remove after they have exited.
func LimitCPU(percent int) (prefix []string, remove func() error, err error) {
	q, err := openQuota(tagOf(os.Getpid()) + "-shared")
	if err != nil {
		return nil, nil, err
	}
	remove = func() error { return os.Remove(q.dir) }
	if err := q.set(percent); err != nil {
		return nil, nil, errors.Join(err, remove())
	}
	return []string{"sh", "-c", `echo $$ >"$0" && exec "$@"`, filepath.Join(q.dir, "cgroup.procs")}, remove, nil
}

// set limits the group to a percentage of one core. Zero removes the limit.
func (q *quota) set(percent int) error {
	period := quotaPeriod.Microseconds()
	name, text := "cpu.cfs_quota_us", "-1"
	if percent > 0 {
		text = strconv.FormatInt(period*int64(percent)/100, 10)
	}
	if q.two {
		name = "cpu.max"
		if percent <= 0 {
			text = "max"
		}
		text += fmt.Sprintf(" %d", period)
	}
	if err := os.WriteFile(filepath.Join(q.dir, name), []byte(text), 0o600); err != nil {
		return fmt.Errorf("set quota: %w", err)
	}
	return nil
}

func (q *quota) add(pid int) error {
	if err := os.WriteFile(filepath.Join(q.dir, "cgroup.procs"), []byte(strconv.Itoa(pid)), 0o600); err != nil {
		return fmt.Errorf("put process %d under the quota: %w", pid, err)
	}
	return nil
}

// throttled returns how often the group has been throttled.
func (q *quota) throttled() (int, error) {
	text, err := os.ReadFile(filepath.Join(q.dir, "cpu.stat"))
	if err != nil {
		return 0, fmt.Errorf("read quota: %w", err)
	}
	for line := range strings.Lines(string(text)) {
		if n, ok := strings.CutPrefix(line, "nr_throttled "); ok {
			return strconv.Atoi(strings.TrimSpace(n))
		}
	}
	return 0, ErrNoQuota
}
