// Package supervise runs a program so that nothing it starts outlives it or the calling process. See ADR 0055.
package supervise

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/ushercluster/usher/agent/base/sandbox"
)

const (
	// maxLinger limits how long a child may keep writing output after the program exits, in multiples of Options.Linger.
	maxLinger = 6
	// killWait limits the wait for a killed program to exit. A process that is blocked on a disk or network file system cannot be
	// killed.
	killWait = 5 * time.Second
	// exitWait is the time for a child that has closed its output to exit, before it counts as abandoned.
	exitWait = 500 * time.Millisecond
	// pollInterval is the interval for checking whether a signaled process group has exited.
	pollInterval = 10 * time.Millisecond
)

// Options configures Run.
type Options struct {
	Signal syscall.Signal // asks the processes to exit; 0 means SIGTERM. Windows kills them instead.
	Grace  time.Duration  // how long the processes may take to exit after the signal
	Linger time.Duration  // how long a child that holds the output pipe may stay silent after the program has exited

	// Overdue, which may be nil, is called if processes are left after Grace. It returns how much longer they may take, given the
	// context's cause.
	Overdue func(cause error) time.Duration

	// Started receives the ID of the process at the root of the tree. On Linux that is the supervisor, and elsewhere the program.
	Started func(pid int)

	// Deadline, if it is not nil, has the processes killed Grace after it has passed. The caller should end ctx at the deadline itself.
	Deadline *Deadline

	// Abandoned, which may be nil, receives the processes that are killed because the program has exited without them. It is not called
	// on Windows.
	Abandoned func([]Process)

	// Tree, if it is not nil, describes the processes until Run returns.
	Tree *Tree

	// Sandbox, if it is not nil, confines the program, but not its supervisor.
	Sandbox *sandbox.Rules
}

// StartError means that the supervisor could not start the program, although Options.Started has been called.
type StartError struct{ error }

// Process describes a running process. On other systems than Linux, it stands for a whole group, and has only a placeholder as its name.
type Process struct {
	Name  string
	Files []string // absolute paths of the files that it has open
}

// Run runs cmd until it exits or ctx ends, and then ends all of its descendants. It copies their output to out, ignoring write
// errors. It returns the program's error or the context's cause. cmd.Args[0] must be the program's path. On Linux, cmd.ExtraFiles
// may have one file, which the program does not get, and which stays open until all descendants have ended, even if the caller dies.
func Run(ctx context.Context, cmd *exec.Cmd, out io.Writer, o Options) error {
	if o.Sandbox != nil {
		sandbox.Wrap(cmd, *o.Sandbox)
	}
	printed, err := pipeOutput(cmd, out)
	if err != nil {
		return err
	}
	defer printed.drain()
	g, err := startGroup(cmd, o)
	printed.closeWriter()
	if err != nil {
		return err
	}
	defer g.close()
	if o.Tree != nil {
		o.Tree.group.Store(g)
		defer o.Tree.group.Store(nil)
	}
	o.Started(g.cmd.Process.Pid)

	exited := make(chan error, 1)
	go func() { exited <- g.wait() }() // ends with the process, which is killed below
	select {
	case err = <-exited:
		printed.linger(ctx, o.Linger)
		if o.Abandoned != nil && !awaitGone(g, exitWait) {
			o.Abandoned(g.processes())
		}
	case <-ctx.Done():
		err = context.Cause(ctx)
		g.terminate(cmp.Or(o.Signal, syscall.SIGTERM))
		if !awaitGone(g, o.Grace) && o.Overdue != nil {
			awaitGone(g, o.Overdue(err))
		}
	}
	g.kill()
	if !awaitGone(g, killWait) && err != nil {
		err = fmt.Errorf("%w; some of its processes could not be killed", err)
	}
	return err
}

// SplitWords splits text at the spaces outside of double quotes, and removes those quotes.
func SplitWords(text string) (words []string, err error) {
	begin, quoted := 0, false
	for i, r := range text + " " {
		switch {
		case r == '"':
			quoted = !quoted
		case quoted:
		case r == '\'': // A shell would treat it as a quote, so it must not be silently passed on.
			return nil, errors.New("single quotes do not group words: put the path or argument in double quotes")
		case r == ' ':
			if i > begin {
				words = append(words, strings.ReplaceAll(text[begin:i], `"`, ""))
			}
			begin = i + 1
		}
	}
	if quoted {
		return nil, errors.New("a double quote is not closed: close it, or write a script if an argument must contain one")
	}
	return words, nil
}

// awaitGone waits until no process of the group is left, and reports whether that happened within the limit.
func awaitGone(g *group, limit time.Duration) bool {
	for late := time.Now().Add(limit); g.alive(); time.Sleep(pollInterval) {
		if time.Now().After(late) {
			return false
		}
	}
	return true
}

// outputPipe carries what a program prints to a writer.
type outputPipe struct {
	from, to *os.File // the pipe
	out      io.Writer
	progress chan struct{} // signals that output has arrived, so that linger keeps waiting for more
	over     chan struct{} // closed when the copying has ended
}

// pipeOutput connects the program's output to out through a pipe. With the pipe that os/exec creates, Wait would block until every
// process that inherited it has exited.
func pipeOutput(cmd *exec.Cmd, out io.Writer) (*outputPipe, error) {
	from, to, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	cmd.Stdout, cmd.Stderr = to, to
	p := &outputPipe{from: from, to: to, out: out, progress: make(chan struct{}, 1), over: make(chan struct{})}
	go func() {
		defer close(p.over)
		copyDecoded(p, from, outputDecoder())
	}()
	return p, nil
}

// closeWriter closes this process's copy of the pipe's write end once the program has its own, so
// that the pipe ends with the program.
func (p *outputPipe) closeWriter() { _ = p.to.Close() }

// Write passes output on, and ignores the writer's errors.
func (p *outputPipe) Write(b []byte) (int, error) {
	_, _ = p.out.Write(b)
	select {
	case p.progress <- struct{}{}:
	default:
	}
	return len(b), nil
}

// linger waits for children that still hold the pipe after the program has exited, because a filter prints the program's last lines
// only then. It gives up if there is no output for the duration quiet, because the child may be a daemon.
func (p *outputPipe) linger(ctx context.Context, quiet time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, maxLinger*quiet)
	defer cancel()
	for {
		select {
		case <-p.progress:
			continue
		case <-p.over:
		case <-ctx.Done():
		case <-time.After(quiet):
		}
		return
	}
}
