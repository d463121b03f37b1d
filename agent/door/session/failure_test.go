package session

import (
	"io"
	"syscall"
	"testing"

	"github.com/ushercluster/usher/agent/wire/upstream"
)

func TestRequestThatIsSentTwiceIsOneErrorOfItsEngine(t *testing.T) {
	closed, reset := io.EOF, syscall.ECONNRESET
	for name, tc := range map[string]struct {
		attempts []upstream.ClosedError
		want     int
	}{
		"closed after reading":           {[]upstream.ClosedError{{Err: closed}}, 1},
		"closed twice":                   {[]upstream.ClosedError{{Err: closed, Stale: true}, {Err: closed}}, 1},
		"reset":                          {[]upstream.ClosedError{{Err: reset}}, 1},
		"reset twice":                    {[]upstream.ClosedError{{Err: reset, Stale: true, Unread: true}, {Err: reset}}, 1},
		"reset twice, not seen by Linux": {[]upstream.ClosedError{{Err: reset, Stale: true}, {Err: reset}}, 1},
		"an idle connection was reset":   {[]upstream.ClosedError{{Err: reset, Stale: true}}, 0},
		"the engine stopped gracefully":  {[]upstream.ClosedError{{Err: reset, Unread: true}}, 0},
	} {
		got := 0
		for i := range tc.attempts {
			if Diagnose(t.Context(), &tc.attempts[i]).IsEngineError(i > 0) {
				got++
			}
		}
		if got != tc.want {
			t.Errorf("%s: %d errors, want %d", name, got, tc.want)
		}
	}
}
