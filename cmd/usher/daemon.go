package main

import (
	"os"
	"syscall"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/logs"
)

// flushTimeout is how long a daemon that exits waits for the reader of each of its output streams.
const flushTimeout = 2 * time.Second

// daemon is a program that does not depend on whatever started it.
type daemon struct {
	program
	out, err *logs.Queue
	drops    logs.Drops
	ended    chan struct{}
}

// becomeDaemon returns the program with which a long-running command continues. Its output is queued, so that a reader that
// stalls or ends cannot stop it. Without a terminal it also disregards SIGHUP, which then comes from tools such as logrotate.
// run closes it.
func (p *program) becomeDaemon() *daemon {
	d := &daemon{program: *p, ended: make(chan struct{})}
	p.daemon = d
	p.survive(syscall.SIGPIPE)
	d.out, d.err = logs.NewQueue(p.stdout, &d.drops), logs.NewQueue(p.stderr, &d.drops)
	d.stdout, d.stderr = d.out, d.err
	if t := p.terminal; !t.in && !t.out && !t.err {
		p.survive(syscall.SIGHUP) // under nohup it is ignored so far, which programs of tasks would inherit
		d.signals = withoutHangups(p.signals, d.ended)
	}
	return d
}

func (d *daemon) close() {
	close(d.ended)
	d.out.Close(flushTimeout)
	d.err.Close(flushTimeout)
}

// logGaps marks the places in the log where lines are missing. It must be called before the first line is logged.
func (d *daemon) logGaps(log zerolog.Logger) {
	report := func(n uint64) {
		log.Warn().Uint64("lines", n).Msg("log lines were dropped because they could not be written")
	}
	d.out.Resumed, d.err.Resumed = report, report
}

// withoutHangups forwards all signals except SIGHUP until ended is closed.
func withoutHangups(signals <-chan os.Signal, ended <-chan struct{}) <-chan os.Signal {
	out := make(chan os.Signal, cap(signals))
	go func() {
		for {
			select {
			case sig := <-signals:
				if sig != syscall.SIGHUP && len(out) < cap(out) {
					out <- sig
				}
			case <-ended:
				return
			}
		}
	}()
	return out
}

// survive keeps a signal from killing the process. After SIGPIPE, a write to a closed standard output returns an error instead.
func (p *program) survive(sig os.Signal) {
	if p.catch != nil {
		p.catch(sig)
	}
}
