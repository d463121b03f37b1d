package engine

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strings"
	"time"
	"unicode"

	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/engine/process"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	sampleEvery   = 2 * time.Second
	sampleTimeout = 10 * time.Second // long enough for a search through all processes
)

var errNotLocal = hint.With(errors.New("the engine does not run on this machine"), "set engine.driver to auto or metrics")

// processDriver measures the CPU time of the engine's processes. It reloads through the engine API.
type processDriver struct {
	usherDriver
	meter process.Meter
	name  string // name of the process that meter measures
	load  average
}

func (d *processDriver) Load(ctx context.Context) (*Report, error) {
	e := d.engine
	e.mu.Lock()
	addr, connected, cores := e.localAddr, !e.state.acceptedAt.IsZero(), e.load.settings.Cores
	e.mu.Unlock()
	name := e.cfg.Process
	if name == "" && e.driverName() == DriverQlikView {
		name = qlikViewProcess
	}
	switch {
	case !connected:
		return nil, nil //nolint:nilnil // the engine's address is not known yet
	case e.processes == nil || !addr.IsValid() && e.cfg.Process == "":
		return nil, errNotLocal
	case d.meter == nil || d.name != name:
		d.meter, d.name = e.processes(name), name
	}
	now := e.now()
	share, err := d.meter.Sample(ctx, now, addr, cores)
	if err != nil {
		d.load = average{}
		return nil, hint.With(err, "name the engine's systemd unit or process in engine.processes in this node's configuration, "+
			"such as "+e.cfg.Name+"=app.service")
	}
	return &Report{Version: 1, Driver: DriverProcess, LoadPermille: d.load.add(now, share)}, nil
}

// sampleProcesses runs the process driver whenever it is needed, until ctx ends. It is independent of the probes,
// because an engine that is too busy to respond is the one that most needs measuring.
func (e *Engine) sampleProcesses(ctx context.Context) {
	ticker := time.NewTicker(sampleEvery)
	defer ticker.Stop()
	var d Driver
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		e.mu.Lock()
		dead := e.state.health == peer.Dead
		needed := e.load.needsSamples() && !dead
		e.mu.Unlock()
		var got reading
		if !needed {
			d = nil // discard the driver, so that a restarted engine is searched for immediately
		} else {
			if d == nil {
				d = &processDriver{usherDriver: usherDriver{e}}
			}
			got = e.read(ctx, d, sampleTimeout)
		}
		if ctx.Err() != nil {
			return
		}
		e.updateLoad(func(l *loadState) {
			l.sampled = got
			// Drop a dead engine's last report. Reports are fetched only after a good probe, so nothing else would replace it.
			if dead && (l.settings.Driver == DriverMetrics || l.settings.Driver == DriverQlikSense) {
				l.called, l.nextCallAt = reading{}, time.Time{}
			}
		})
	}
}

// addrIfLocal returns the remote address of a connection that stays on this machine, and otherwise the zero value. Unlike
// the engine's URL, a connection reveals this for host names and for all of the machine's addresses.
func addrIfLocal(conn net.Conn) netip.AddrPort {
	local, _ := conn.LocalAddr().(*net.TCPAddr)
	remote, _ := conn.RemoteAddr().(*net.TCPAddr)
	if local == nil || remote == nil || !remote.IP.IsLoopback() && !remote.IP.Equal(local.IP) {
		return netip.AddrPort{}
	}
	addr := remote.AddrPort()
	return netip.AddrPortFrom(addr.Addr().Unmap().WithZone(""), addr.Port())
}

// ParseProcesses reads which processes or systemd units belong to engines: "PROCESS" applies to all engines, and
// "NAME=PROCESS" to one. It returns Config.Process by the names of the engines.
func ParseProcesses(all []string, engines []string) (map[string]string, error) {
	const advice = "give the name of a program or a systemd unit, without a path"
	return parsePerEngine(all, engines, "process", advice, func(target string) bool {
		return len(target) <= 255 && !strings.Contains(target, "/") && !strings.Contains(target, `:\`) &&
			!strings.ContainsFunc(target, unicode.IsControl)
	})
}
