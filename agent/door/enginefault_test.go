package door

import (
	"bytes"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/rs/zerolog"
)

// lockedBuffer is a log that is read while it is written.
type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

// lines returns the lines since the last call that contain all the words.
func (l *lockedBuffer) lines(words ...string) (out []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for line := range strings.Lines(l.b.String()) {
		all := true
		for _, w := range words {
			all = all && strings.Contains(line, w)
		}
		if all {
			out = append(out, line)
		}
	}
	l.b.Reset()
	return out
}

// The owner logs why an engine's responses are not forwarded, once a minute.
func TestEngineFaultsAreTold(t *testing.T) {
	for _, c := range []struct {
		name, answer, want string
		setting            func(*Settings)
		wait               time.Duration // how long a response takes
	}{
		{name: "not HTTP", answer: "HTTP/1.1 200 OK\r\nX Y: z\r\n\r\n", want: `"reason":"white space in or after a field name"`},
		{name: "a chunk", answer: "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", want: `"reason":"no chunk size where one should be"`},
		{name: "late", want: `"setting":"door.head_timeout"`, wait: 10 * time.Second,
			setting: func(s *Settings) { s.Traffic.HeadTimeout, s.Place.Circuit.Failures = 5*time.Second, 0 }},
		{name: "a pause", answer: "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab", want: `"setting":"door.answer_idle_timeout"`, wait: 10 * time.Second,
			setting: func(s *Settings) { s.Traffic.AnswerIdle = 5 * time.Second }},
	} {
		t.Run(c.name, func(t *testing.T) {
			var log lockedBuffer
			bubbleWith(t, 2, func(_ *node, cfg *Config) { cfg.Log = zerolog.New(zerolog.SyncWriter(&log)).Level(zerolog.InfoLevel) }, func(s *site) {
				if c.setting != nil {
					s.change(c.setting)
				}
				b, owner := s.bound()
				defer b.leaveConnections()
				owner.engine.script(t, &scripted{answer: c.answer})
				ask := func(times int) {
					for range times {
						for _, at := range s.nodes {
							b.ok(at, "/warm")
							_, _ = b.do(at, "GET", "/case", "")
						}
					}
				}
				ask(2)
				if got := log.lines(`"level":"warn"`, string(owner.engine.id), c.want); len(got) != 1 {
					t.Errorf("%d lines: %q", len(got), got)
				}
				time.Sleep(time.Minute)
				ask(1)
				if got := log.lines(c.want, `"repeated":3`); len(got) != 1 {
					t.Errorf("a minute later: %q", got)
				}
			})
		})
	}
}
