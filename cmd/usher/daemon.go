package main

import (
	"os"
	"syscall"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/logs"
)

// flushTimeout is how long an exiting daemon waits for each of its output streams to be read.
const flushTimeout = 2 * time.Second

// daemon is a long-running program that keeps running regardless of what happens to the process that started it.
type daemon struct {
	program
	out, err *logs.Queue
	drops    logs.Drops
	ended    chan struct{}
}

// becomeDaemon returns the program that a long-running command should use from now on. Its output is queued, so that a reader that
// stalls or exits cannot block it. Without a terminal it also ignores SIGHUP, which then comes from tools such as logrotate. The
// queues are flushed when the command returns.
func (p *program) becomeDaemon() *daemon {
	d := &daemon{program: *p, ended: make(chan struct{})}
	p.daemon = d
	p.survive(syscall.SIGPIPE)
	d.out, d.err = logs.NewQueue(p.stdout, &d.drops), logs.NewQueue(p.stderr, &d.drops)
	d.stdout, d.stderr = d.out, d.err
	if t := p.terminal; !t.in && !t.out && !t.err {
		// Under nohup the signal is ignored, and programs started by tasks would inherit that. A handler is not inherited.
		p.survive(syscall.SIGHUP)
		d.signals = withoutHangups(p.signals, d.ended)
	}
	return d
}

func (d *daemon) close() {
	close(d.ended)
	d.out.Close(flushTimeout)
	d.err.Close(flushTimeout)
}

// logGaps makes the daemon log a warning whenever it has dropped log lines. It must be called before the first line is logged.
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
