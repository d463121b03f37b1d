//go:build linux

package door

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"
)

// Each proxy has its own load generator, which keeps its connections and sessions but is suspended during other proxies' turns:
//
//	driver                     load
//	starts it                  connects and warms up
//	suspends it           <--  the requests so far, or the sample if memory is measured
//	resumes it, one byte  -->  generates load for one turn
//	suspends it           <--  the requests so far
//	closes its input      -->  exits
//
// A proxy goes on with the requests in flight after its load is suspended. The driver waits for that, and counts it in the same turn.

// Durations of a turn. Large bodies need longer turns, because they must refill the socket buffers each time.
const (
	shortTurn = 80 * time.Millisecond
	longTurn  = 500 * time.Millisecond
)

// inTurns warms the proxy up, and then generates load for one turn whenever the driver asks. work loads the proxy for a duration, and
// progress returns the requests so far.
func (t *task) inTurns(work func(time.Duration) error, progress func() sample) error {
	for progress().Requests < float64(3*t.Connections) { // wait until the sessions and the connections to the engine are open
		if err := work(shortTurn); err != nil {
			return err
		}
	}

	for d := t.WarmUp; ; d = t.Turn {
		if err := work(d); err != nil {
			return err
		}
		if err := json.NewEncoder(t.out).Encode(progress()); err != nil {
			return err
		}
		if _, err := t.in.Read(make([]byte, 1)); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
	}
}

// load is the driver's handle for a load generator.
type load struct {
	cmd     *exec.Cmd
	in      io.WriteCloser
	samples *json.Decoder
	words   bytes.Buffer
	pids    []int  // of the proxy
	latest  sample // as the load generator has reported it
	sum     sample // total over all turns
}

// startLoad starts a load generator, and returns once it is warmed up and suspended.
func startLoad(ctx context.Context, t task) (*load, error) {
	text, err := json.Marshal(t)
	if err != nil {
		return nil, fmt.Errorf("write the task: %w", err)
	}
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find this program: %w", err)
	}
	l := &load{cmd: exec.CommandContext(ctx, self, "door", "load", string(text))}
	l.cmd.Env, l.cmd.Stderr = append(os.Environ(), "GOMAXPROCS=1"), &l.words
	if l.in, err = l.cmd.StdinPipe(); err != nil {
		return nil, err
	}
	out, err := l.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	l.samples = json.NewDecoder(out)
	if err := pinned(loadCore, l.cmd.Start); err != nil {
		return nil, fmt.Errorf("start the load: %w", err)
	}

	err = l.suspend()
	if err == nil {
		l.pids = withChildren(t.PIDs)
		_, err = awaitRest(l.pids)
	}
	if err != nil {
		return nil, errors.Join(err, l.end())
	}
	if t.Kind == idle {
		l.sum = l.latest
	}
	return l, nil
}

// turn resumes the load generator for one turn.
func (l *load) turn() error {
	from, err := takeMark(l.pids, l.latest.Requests)
	if err != nil {
		return err
	}

	received := l.latest.Received
	if err := l.cmd.Process.Signal(syscall.SIGCONT); err != nil {
		return fmt.Errorf("wake the load: %w", err)
	}
	if _, err := l.in.Write([]byte{'\n'}); err != nil {
		return fmt.Errorf("begin a turn: %w", err)
	}
	if err := l.suspend(); err != nil {
		return err
	}

	to, err := takeMark(l.pids, l.latest.Requests)
	if err != nil {
		return err
	}
	cpu, err := awaitRest(l.pids)
	s := between(from, to)
	s.CPU = cpu - from.cpu
	s.Received = l.latest.Received - received
	l.sum = l.sum.with(s)
	return err
}

// suspend waits for the load generator's report, and then stops its process.
func (l *load) suspend() error {
	if err := l.samples.Decode(&l.latest); err != nil {
		return fmt.Errorf("read the load generator's sample: %w", err)
	}
	return l.cmd.Process.Signal(syscall.SIGSTOP)
}

// end stops the load generator and returns its error, if any.
func (l *load) end() error {
	// Errors from Close and Signal are ignored, because they only mean that the load's process has already exited.
	_ = l.in.Close()
	_ = l.cmd.Process.Signal(syscall.SIGCONT)
	if err := l.cmd.Wait(); err != nil {
		return fmt.Errorf("the load: %w: %s", err, strings.TrimSpace(l.words.String()))
	}
	return nil
}

// inTurns runs the tasks in turns, in alternating order, and returns each one's total.
func inTurns(ctx context.Context, tasks []task, turns int) (sums []sample, err error) {
	each := 2*(tasks[0].WarmUp+time.Duration(turns)*tasks[0].Turn) + 2*time.Minute // only guards against a hang
	ctx, cancel := context.WithTimeout(ctx, time.Duration(len(tasks))*each)
	defer cancel()
	var loads []*load
	defer func() {
		for _, l := range loads {
			sums, err = append(sums, l.sum), errors.Join(err, l.end())
		}
	}()
	for _, t := range tasks {
		l, err := startLoad(ctx, t)
		if err != nil {
			return nil, err
		}
		loads = append(loads, l)
	}
	order := slices.Clone(loads)
	for range turns {
		for _, l := range order {
			if err := l.turn(); err != nil {
				return nil, err
			}
		}
		slices.Reverse(order)
	}

	for i, l := range loads {
		if now := withChildren(tasks[i].PIDs); !slices.Equal(l.pids, now) {
			return nil, fmt.Errorf("a proxy's processes were %v and are %v now, so one has crashed", l.pids, now)
		}
	}
	return nil, nil // the deferred function collects the sums
}
