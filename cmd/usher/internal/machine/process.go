package machine

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/ipc"
)

// notifier reports the agent's state to systemd: see sd_notify(3). Without a service manager it
// does nothing.
type notifier struct {
	conn     net.Conn
	windows  func(state string) // reports to the Windows service manager; may be nil
	watchdog time.Duration      // systemd's time limit between reports; 0: none
}

func newNotifier(env func(string) (string, bool)) (*notifier, error) {
	n := &notifier{}
	socket, _ := env("NOTIFY_SOCKET")
	if socket == "" {
		return n, nil
	}
	conn, err := net.Dial("unixgram", socket) // a leading @ selects Linux's abstract namespace
	if err != nil {
		return n, fmt.Errorf("notify service manager: %w", err)
	}
	n.conn = conn
	text, _ := env("WATCHDOG_USEC")
	if usec, err := strconv.ParseUint(text, 10, 40); err == nil {
		n.watchdog = time.Duration(usec) * time.Microsecond
	}
	return n, nil
}

// send sends one state. Errors are ignored: the service manager's own timeouts apply then.
func (n *notifier) send(state string) {
	if n.windows != nil {
		n.windows(state)
	}
	if n.conn != nil {
		_, _ = n.conn.Write([]byte(state))
	}
}

func (n *notifier) Close() {
	if n.conn != nil {
		_ = n.conn.Close()
	}
}

// startWatchdog sends keep-alive notifications to systemd for as long as the agent's API responds. The caller must call stop.
func (n *notifier) startWatchdog(ctx context.Context, a agent.Addrs) (stop func()) {
	if n.watchdog <= 0 {
		return func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		interval := n.watchdog / 3
		feedWatchdog(ctx, interval, func() bool { return agentResponds(ctx, a.Socket, interval) }, n.send)
	}()
	return func() {
		cancel()
		<-done
	}
}

// feedWatchdog sends a keep-alive notification at each interval in which responds returns true, until ctx ends.
func feedWatchdog(ctx context.Context, interval time.Duration, responds func() bool, send func(string)) {
	t := time.NewTicker(interval)
	defer t.Stop()
	for {
		if responds() {
			send("WATCHDOG=1")
		}

		select {
		case <-t.C:
		case <-ctx.Done():
			return
		}
	}
}

// agentResponds reports whether the agent responds on its Unix socket. If there is no socket, it returns true.
func agentResponds(ctx context.Context, socket string, timeout time.Duration) bool {
	if socket == "" {
		return true
	}
	client, err := api.NewClient(api.ClientConfig{Address: ipc.Address(socket)})
	if err != nil {
		return true
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, err = client.Health(ctx) // a "no quorum" response also shows that the agent is alive
	return err == nil
}
