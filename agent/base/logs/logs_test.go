package logs

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/go-hclog"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// levels returns "level message" for every line, with "+n" for n suppressed repetitions.
func levels(t *testing.T, b *bytes.Buffer) []string {
	t.Helper()
	var out []string
	for line := range strings.SplitSeq(strings.TrimSpace(b.String()), "\n") {
		var l struct {
			Level, Message string
			Repeated       uint64
		}
		testkit.OK(t, json.Unmarshal([]byte(line), &l))
		s := l.Level + " " + l.Message
		if l.Repeated > 0 {
			s += fmt.Sprintf(" +%d", l.Repeated)
		}
		out = append(out, s)
	}
	b.Reset()
	return out
}

func TestRaftNetworkErrorsAndRepeatedWarningsGetALowerLogLevel(t *testing.T) {
	errQuiet := errors.New("shut down")
	refused := &net.OpError{Op: "dial", Net: "raft", Err: errors.New("no address is known")}
	for _, c := range []struct {
		name string
		log  func(l hclog.Logger)
		want []string
	}{
		{"info", func(l hclog.Logger) { l.Info("a"); l.Info("a") }, []string{"info a", "info a"}},
		{"fault", func(l hclog.Logger) { l.Error("a", "error", io.ErrShortWrite); l.Error("a", "error", io.ErrShortWrite) },
			[]string{"error a", "error a"}},
		{"peer away", func(l hclog.Logger) {
			for range 3 {
				l.Error("failed to make requestVote RPC", "target", "x", "error", refused, "term", 3)
			}
			l.Error("failed to make requestVote RPC", "target", "y", "error", fmt.Errorf("read: %w", io.EOF))
		}, []string{"warn failed to make requestVote RPC", "debug failed to make requestVote RPC",
			"debug failed to make requestVote RPC", "warn failed to make requestVote RPC"}},
		{"peer away, as the decoder says it", func(l hclog.Logger) { l.Error("a", "error", decodeError{refused}) }, []string{"warn a"}},
		{"what the peer sent is nonsense", func(l hclog.Logger) { l.Error("a", "error", decodeError{io.ErrShortBuffer}) }, []string{"error a"}},
		{"warning", func(l hclog.Logger) { l.Warn("a"); l.Warn("b"); l.Warn("a") }, []string{"warn a", "warn b", "debug a"}},
		{"routine", func(l hclog.Logger) { l.Warn("found temporary snapshot") }, []string{"debug found temporary snapshot"}},
		{"another leader", func(l hclog.Logger) { l.Error("peer has newer term, stopping replication") },
			[]string{"debug peer has newer term, stopping replication"}},
		{"closed here", func(l hclog.Logger) { l.Error("a", "error", net.ErrClosed); l.Error("b", "error", errQuiet) },
			[]string{"debug a", "debug b"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			var b bytes.Buffer
			c.log(HCLog(zerolog.New(&b), errQuiet))
			if diff := cmp.Diff(c.want, levels(t, &b)); diff != "" {
				t.Fatalf("log lines (-want +got):\n%s", diff)
			}
		})
	}
}

func TestRepeatedWarningIsLoggedOnceAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b bytes.Buffer
		l := HCLog(zerolog.New(&b).Level(zerolog.WarnLevel))
		for range 130 {
			l.Error("failed to heartbeat to", "peer", "x", "error", io.EOF)
			time.Sleep(time.Second)
		}
		want := []string{"warn failed to heartbeat to", "warn failed to heartbeat to +59", "warn failed to heartbeat to +59"}
		if diff := cmp.Diff(want, levels(t, &b)); diff != "" {
			t.Fatalf("log lines (-want +got):\n%s", diff)
		}
	})
}

func TestDamperRemembersALimitedNumberOfMessages(t *testing.T) {
	var d Damper
	for i := range 10 * dampKinds {
		d.See(fmt.Sprint(i), time.Now())
		if len(d.kinds) > dampKinds {
			t.Fatalf("the damper remembers %d kinds of message, want at most %d", len(d.kinds), dampKinds)
		}
	}
}

// decodeError imitates the errors of Raft's msgpack decoder, which have Cause but no Unwrap.
type decodeError struct{ cause error }

func (e decodeError) Error() string { return "decode: " + e.cause.Error() }
func (e decodeError) Cause() error  { return e.cause }

func TestNodeIDsInLogLinesBecomeNames(t *testing.T) {
	const id, other = "vqt5ukj7aaaabbbb", "nfs3afucccccdddd"
	var out bytes.Buffer
	names := new(Names)
	w := names.Writer(&out)
	tests := []struct{ line, want string }{
		{`{"node":"` + id + `","peer":"` + other + `"}`, `{"node":"n1","peer":"n2"}`},
		{"INF leader=" + id, "INF leader=n1"},
		{"Node at " + id + " [Candidate]\n", "Node at n1 [Candidate]\n"},
		{"x" + id + " " + id + "_ aaaabbbbccccdddd", "x" + id + " " + id + "_ aaaabbbbccccdddd"},
		{"", ""},
	}
	for _, known := range []bool{false, true} {
		if known {
			names.Use(func() map[string]string { return map[string]string{id: "n1", other: "n2"} })
		}
		for _, tt := range tests {
			out.Reset()
			want := tt.want
			if !known {
				want = tt.line
			}
			if n, err := io.WriteString(w, tt.line); err != nil || n != len(tt.line) || out.String() != want {
				t.Errorf("names known %v: wrote %q and returned %d, %v; want %q", known, &out, n, err, want)
			}
		}
	}
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

func TestQueueCountsTheLinesThatItDropsWhileItsReaderIsStalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		var drops Drops
		reading := make(chan struct{})
		q := NewQueue(writerFunc(func(p []byte) (int, error) {
			<-reading
			if !bytes.HasSuffix(p, []byte("\n")) || len(p) > atomicWrite && bytes.Count(p, []byte("\n")) > 1 {
				t.Errorf("a write has %d bytes, want whole lines that cannot mix with those of another queue", len(p))
			}
			return out.Write(p)
		}), &drops)
		var reported uint64
		q.Resumed = func(n uint64) { reported += n }
		const lines = 4000
		for i := range lines {
			fmt.Fprintf(q, "%05d %s\n", i, strings.Repeat("x", i*7%6000))
		}
		close(reading)
		q.Close(time.Second)
		written, last := uint64(0), ""
		for line := range strings.Lines(out.String()) {
			if line <= last {
				t.Fatalf("line %.5s follows line %.5s, want ascending order", line, last)
			}
			written, last = written+1, line
		}
		if drops.Count() == 0 || written+drops.Count() != lines || reported != drops.Count() {
			t.Errorf("%d lines were written, %d dropped and %d reported, want %d in all and some drops, each reported",
				written, drops.Count(), reported, lines)
		}
	})
}

// TestQueueDoesNotLogAboutABrokenPipe guards against a loop in which each failed line causes another one.
func TestQueueDoesNotLogAboutABrokenPipe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var drops Drops
		writes, notified := 0, 0
		drops.Notify(func() { notified++ })
		q := NewQueue(writerFunc(func([]byte) (int, error) { writes++; return 0, io.ErrClosedPipe }), &drops)
		q.Resumed = func(uint64) { fmt.Fprintln(q, "lines were dropped") }
		for range 3 {
			if _, err := fmt.Fprintln(q, "a line"); err != nil {
				t.Error(err)
			}
			time.Sleep(2 * writePause)
		}
		q.Close(time.Second)
		if writes != 3 || drops.Count() != 3 || notified != 3 {
			t.Errorf("%d writes, %d drops and %d notifications, want 3 of each", writes, drops.Count(), notified)
		}
	})
}

func TestRingKeepsTheLastLines(t *testing.T) {
	var r Ring
	if lines, before := r.Lines(); len(lines) != 0 || before != 0 {
		t.Fatalf("an empty ring has %d lines and lost %d, want 0 and 0", len(lines), before)
	}
	for i := range RingLines + 7 {
		fmt.Fprintf(&r, "line %d\n", i)
	}
	lines, before := r.Lines()
	if len(lines) != RingLines || before != 7 {
		t.Fatalf("the ring has %d lines and lost %d, want %d and 7", len(lines), before, RingLines)
	}
	for i, l := range lines {
		if want := fmt.Sprintf("line %d", i+7); string(l) != want {
			t.Fatalf("line %d is %q, want %q", i, l, want)
		}
	}
	fmt.Fprintln(&r, strings.Repeat("x", 3*ringLine))
	if lines, _ := r.Lines(); len(lines[RingLines-1]) != ringLine {
		t.Errorf("a long line is kept at %d bytes, want %d", len(lines[RingLines-1]), ringLine)
	}
	if string(lines[0]) != "line 7" {
		t.Errorf("an earlier result of Lines now begins with %q, want line 7", lines[0])
	}
}

func TestRingIsSafeForConcurrentUse(t *testing.T) {
	var r Ring
	var all sync.WaitGroup
	for range 4 {
		all.Go(func() {
			for i := range RingLines {
				fmt.Fprintln(&r, "line")
				if i%100 == 0 {
					r.Lines()
				}
			}
		})
	}
	all.Wait()
	if lines, before := r.Lines(); len(lines) != RingLines || before != 3*RingLines {
		t.Errorf("the ring has %d lines and lost %d, want %d and %d", len(lines), before, RingLines, 3*RingLines)
	}
}

// The ring receives JSON whatever the log format, and nothing below the log level.
func TestLinesGoToTheRingAsJSON(t *testing.T) {
	for _, format := range []Format{JSON, Console} {
		var people bytes.Buffer
		var r Ring
		log, err := New(&people, format, NewLevel(zerolog.InfoLevel), func() time.Time { return time.Unix(0, 0) }, &r)
		testkit.OK(t, err)
		log.Debug().Msg("not this")
		log.Info().Str(Engine, "shiny").Msg("hello")
		lines, _ := r.Lines()
		want := `{"level":"info","engine":"shiny","time":"1970-01-01T00:00:00.000Z","message":"hello"}`
		if len(lines) != 1 || string(lines[0]) != want {
			t.Errorf("%s: the ring has %q, want only %s", format, lines, want)
		}
		if !strings.Contains(people.String(), "hello") || (format == Console) == strings.HasPrefix(people.String(), "{") {
			t.Errorf("%s: the output is %q, want hello in that format", format, people.String())
		}
	}
}

func TestQueueWritesASingleLineAtOnceAndABurstTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var writes []string
		q := NewQueue(writerFunc(func(p []byte) (int, error) { writes = append(writes, string(p)); return len(p), nil }), new(Drops))
		for _, line := range []string{"a\n", "b\n", "c\n"} {
			_, _ = io.WriteString(q, line)
			synctest.Wait()
		}

		first := strings.Join(writes, "|")
		q.Close(time.Second)
		if all := strings.Join(writes, "|"); first != "a\n" || all != "a\n|b\nc\n" {
			t.Errorf("the queue wrote %q at once and %q in all, want the first line, and then the others together", first, all)
		}
	})
}
