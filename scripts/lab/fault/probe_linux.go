package fault

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/scripts/lab/world"
)

// probeWithin is the timeout for probes that are instantaneous on a healthy node.
const probeWithin = time.Second

// answers checks that the agent responds on its socket and that its door accepts connections.
func answers(ctx context.Context, n *world.Node) error {
	if err := asked(ctx, n); err != nil {
		return err
	}
	return doorOpen(ctx, n, probeWithin)
}

func asked(ctx context.Context, n *world.Node) error {
	ctx, cancel := context.WithTimeout(ctx, probeWithin)
	defer cancel()
	if _, err := n.Client.Health(ctx); err != nil {
		return fmt.Errorf("%s does not answer: %w", n.Name, err)
	}
	return nil
}

func doorOpen(ctx context.Context, n *world.Node, within time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	c, err := new(net.Dialer).DialContext(ctx, "tcp", n.Door)
	if err != nil {
		return fmt.Errorf("the door of %s: %w", n.Name, err)
	}
	return c.Close()
}

// gone checks that the agents have exited and their doors are closed.
func gone(ctx context.Context, nodes ...*world.Node) error {
	for _, n := range nodes {
		if n.Running() {
			return fmt.Errorf("%s is still running", n.Name)
		}
		if doorOpen(ctx, n, probeWithin) == nil {
			return fmt.Errorf("the door of %s is open", n.Name)
		}
	}
	return nil
}

// running checks that the agents are running and responsive.
func running(ctx context.Context, nodes ...*world.Node) error {
	for _, n := range nodes {
		if err := answers(ctx, n); err != nil {
			return err
		}
	}
	return nil
}

// datagrams sends count UDP packets from one node to another, and returns how many arrive.
func datagrams(from, to *world.Node, count int) (arrived int, err error) {
	var in, out net.Conn
	var ln net.PacketConn
	if err := to.Here(func() (err error) {
		ln, err = net.ListenPacket("udp4", net.JoinHostPort(to.IP, "0"))
		return err
	}); err != nil {
		return 0, fmt.Errorf("listen for datagrams: %w", err)
	}
	defer ln.Close()
	in = ln.(*net.UDPConn)
	if err := from.Here(func() (err error) {
		out, err = net.Dial("udp4", ln.LocalAddr().String())
		return err
	}); err != nil {
		return 0, fmt.Errorf("send datagrams: %w", err)
	}
	defer out.Close()
	for range count {
		_, _ = out.Write([]byte{1}) // a rejected packet counts as lost
		time.Sleep(time.Millisecond)
	}
	if err := in.SetReadDeadline(time.Now().Add(300 * time.Millisecond)); err != nil {
		return 0, err
	}
	for buf := make([]byte, 16); arrived < count; arrived++ {
		if _, _, err := ln.ReadFrom(buf); err != nil {
			break // the deadline has passed, so the rest were lost
		}
	}
	return arrived, nil
}

// syncTime measures how long it takes to write and sync a small file on the node's disk.
func syncTime(n *world.Node) (time.Duration, error) {
	name := filepath.Join(n.Top(), "probe")
	began := time.Now()
	f, err := os.OpenFile(name, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return 0, fmt.Errorf("probe the disk of %s: %w", n.Name, err)
	}
	defer f.Close()
	if _, err := f.Write(make([]byte, 4096)); err != nil {
		return 0, fmt.Errorf("probe the disk of %s: %w", n.Name, err)
	}
	if err := unix.Fsync(int(f.Fd())); err != nil {
		return 0, fmt.Errorf("probe the disk of %s: %w", n.Name, err)
	}
	return time.Since(began), nil
}

// processState returns the state letter from /proc/PID/stat, such as T for stopped.
func processState(pid int) (string, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return "", fmt.Errorf("inspect process %d: %w", pid, err)
	}
	_, rest, _ := strings.Cut(string(text), ") ")
	return rest[:min(1, len(rest))], nil
}
