package apps

import (
	"context"
	"io"
	"net"
	"os/exec"
	"strconv"
	"sync/atomic"

	"github.com/ushercluster/usher/agent/base/supervise"
	meter "github.com/ushercluster/usher/agent/engine/process"
)

// Simulation stands in for a machine's programs and network, so that a whole cluster with its engines can run in fake time.
type Simulation struct {
	IP   string // at which the programs listen
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
	Run  func(ctx context.Context, cmd *exec.Cmd, out io.Writer) error

	ports atomic.Int32
}

func (*Simulation) landlock() (int, error)           { return 9, nil }
func (*Simulation) userID() int                      { return 1000 }
func (*Simulation) hasCertificates() bool            { return false }
func (*Simulation) freeBytes(string) (uint64, error) { return 1 << 40, nil }
func (*Simulation) memory() (free, total uint64)     { return 16 << 30, 16 << 30 }

func (*Simulation) openFiles(context.Context, int) []string { return nil }

// Measure reports that the programs use nothing.
func (*Simulation) Measure(context.Context, []int) map[int]meter.Usage { return nil }

func (s *Simulation) freeAddress(int) (string, error) {
	return net.JoinHostPort(s.IP, strconv.Itoa(20000+int(s.ports.Add(1)))), nil
}

func (s *Simulation) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	return s.Dial(ctx, network, addr)
}

func (s *Simulation) run(ctx context.Context, cmd *exec.Cmd, out io.Writer, _ supervise.Options) error {
	return s.Run(ctx, cmd, out)
}
