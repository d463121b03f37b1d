// Package service makes the agent a Windows service.
//
// The agent behaves as it does under systemd: it receives signals and sends sd_notify(3) messages. This package translates both.
//
//	Windows --stop, preshutdown--> SIGTERM --> agent --READY=1------> running
//	        --paramchange--------> SIGHUP  -->       --no WATCHDOG=1--> exit, so that Windows restarts it
package service

import (
	"bytes"
	"io"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/cmd/usher/internal/command"
)

// Name is the name of the service and of its source in the event log.
const Name = "usher"

// Watchdog is the longest time between two WATCHDOG=1 messages of a ready agent.
const Watchdog = 30 * time.Second

// startTimeout limits the start, which holds up other services. An agent that is still joining is then reported as running.
const startTimeout = 30 * time.Second

// Link is the agent's connection to the service manager.
type Link struct {
	Signals <-chan os.Signal
	Notify  func(message string)
	Errors  io.Writer // takes the log as JSON, and copies its errors to the event log
}

// Agent runs the agent. It returns the exit code and, unless that is 0, the reason.
type Agent func(Link) (code int, reason string)

// state has the values of dwCurrentState in SERVICE_STATUS.
type state uint32

const (
	starting state = iota + 2
	stopping
	running
)

// IDs in the event log. Those from eventFailed on are errors.
const (
	eventStarted = iota + 1
	eventStopped
	eventFailed
	eventHung
	eventLogged
)

// manager is the part of the service manager that supervise needs.
type manager struct {
	controls <-chan os.Signal
	report   func(s state, checkpoint uint32)
	event    func(id uint32, text string)
}

// supervise runs the agent until it exits or hangs, and reports whether Windows should restart it.
func supervise(m manager, agent Agent) (code int, restart bool) {
	signals, messages, errs := make(chan os.Signal, 4), make(chan string, 16), newErrorFilter()
	type exit struct {
		code   int
		reason string
	}
	exited := make(chan exit, 1)
	s := &status{manager: m}
	s.enter(starting)
	go func() { // nothing waits for this goroutine, so a hung agent ends when the process exits
		code, reason := agent(Link{signals, func(text string) { offer(messages, text) }, errs})
		exited <- exit{code, reason}
	}()
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for {
		select {
		case sig := <-m.controls:
			s.control(sig, signals)
		case text := <-messages:
			s.notified(text)
		case line := <-errs.lines:
			m.event(eventLogged, line)
		case e := <-exited:
			return e.code, s.exited(e.code, e.reason)
		case <-ticker.C:
			if s.tick() {
				m.event(eventHung, "The agent has not responded for "+Watchdog.String()+" and will be restarted.")
				return command.ExitFailed, true
			}
		}
	}
}

// status tracks the state of the service. It counts ticks instead of reading a clock, so that a paused virtual machine does not
// trigger the watchdog.
type status struct {
	manager
	state state
	ready bool
	ticks uint32 // seconds in this state or, while running, since the last message
}

func (s *status) enter(to state) {
	s.state, s.ticks = to, 0
	s.report(to, 0)
}

func (s *status) control(sig os.Signal, agent chan os.Signal) {
	switch {
	case s.state == stopping: // ignore further signals, because a second one would cut off users' requests
	case sig != syscall.SIGHUP:
		s.enter(stopping)
		agent <- sig
	case len(agent) == 0: // forward SIGHUP only to an empty channel, so that a stop signal still fits
		agent <- sig
	}
}

func (s *status) notified(message string) {
	if strings.HasPrefix(message, "READY=1") && !s.ready && s.state != stopping {
		s.ready = true
		s.enter(running)
		_, detail, _ := strings.Cut(message, "STATUS=")
		s.event(eventStarted, "The agent has started: "+detail)
	}
	if message == "WATCHDOG=1" && s.state == running {
		s.ticks = 0
	}
}

func (s *status) tick() (hung bool) {
	s.ticks++
	switch elapsed := time.Duration(s.ticks) * time.Second; {
	case s.state == running:
		return s.ready && elapsed > Watchdog
	case s.state == starting && elapsed >= startTimeout:
		s.enter(running)
	default:
		s.report(s.state, s.ticks)
	}
	return false
}

func (s *status) exited(code int, reason string) (restart bool) {
	if code == command.ExitDone {
		s.event(eventStopped, "The agent has stopped.")
	} else {
		s.event(eventFailed, reason)
	}
	restart = s.state != stopping && code != command.ExitPermanent
	if restart && s.state == starting {
		// Report the service as running, because Windows may not restart one that has never run. The cause, such as a missing address or
		// a busy port, can be temporary.
		s.enter(running)
	}
	return restart
}

// errorFilter picks the errors from a JSON log, at a rate that cannot flood the event log. It never blocks.
type errorFilter struct {
	lines chan string
	limit zerolog.BurstSampler
}

func newErrorFilter() *errorFilter {
	const perMinute = 10
	return &errorFilter{make(chan string, perMinute), zerolog.BurstSampler{Burst: perMinute, Period: time.Minute}}
}

func (f *errorFilter) Write(line []byte) (int, error) {
	if bytes.HasPrefix(line, []byte(`{"level":"error"`)) && f.limit.Sample(zerolog.ErrorLevel) {
		offer(f.lines, string(bytes.TrimSpace(line)))
	}
	return len(line), nil
}

func offer(to chan<- string, text string) {
	select {
	case to <- text:
	default:
	}
}
