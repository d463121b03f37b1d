//go:build unix

package supervise

import (
	"bytes"
	"io"
	"os/exec"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestOutputPrintedJustBeforeExitIsKept(t *testing.T) {
	for range 200 {
		var out bytes.Buffer
		p, err := pipeOutput(new(exec.Cmd), &out)
		testkit.OK(t, err)
		io.WriteString(p.to, "a last word")
		p.closeWriter()
		p.drain()
		if out.String() != "a last word" {
			t.Fatalf("the output is %q, want \"a last word\"", &out)
		}
	}
}

// stalledWriter blocks its first write until it is released.
type stalledWriter struct {
	text             bytes.Buffer
	entered, release chan struct{}
}

func (w *stalledWriter) Write(p []byte) (int, error) {
	if w.text.Len() == 0 {
		close(w.entered)
		<-w.release
	}
	return w.text.Write(p)
}

// The output must be kept even though a process still holds the pipe open.
func TestOutputLeftInThePipeIsKeptWhenTheAgentStopsReading(t *testing.T) {
	out := &stalledWriter{entered: make(chan struct{}), release: make(chan struct{})}
	p, err := pipeOutput(new(exec.Cmd), out)
	testkit.OK(t, err)
	defer p.closeWriter()
	io.WriteString(p.to, "first, ")
	<-out.entered
	io.WriteString(p.to, "last")
	p.from.SetReadDeadline(time.Unix(1, 0)) // Let the read deadline pass while the copying is still blocked, as on a stalled machine.
	close(out.release)
	p.drain()
	if got := out.text.String(); got != "first, last" {
		t.Errorf("the output is %q, want \"first, last\"", got)
	}
}
