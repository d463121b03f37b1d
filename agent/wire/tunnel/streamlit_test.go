package tunnel

import "testing"

// scriptEvents is a ScriptObserver.
type scriptEvents struct{ seen string }

func (*scriptEvents) Replied(_, _, _ int64) {}
func (e *scriptEvents) Started(int64)       { e.seen += "started" }
func (e *scriptEvents) Finished(int64)      { e.seen += "finished" }

func TestStartAndEndOfStreamlitsScriptAreRecognized(t *testing.T) {
	message := func(payload ...byte) []byte { return frame(false, 0x82, payload) }
	for name, c := range map[string]struct {
		message []byte
		want    string
	}{
		"it is running":     {message(0x4a, 2, 0x10, 1), "started"},
		"it is not":         {message(0x4a, 0), ""},
		"success":           {message(0x30, 0), "finished"},
		"a syntax error":    {message(0x12, 0, 0x30, 1), "finished"},
		"it runs again":     {message(0x30, 2), ""},
		"a fragment":        {message(0x30, 3), "finished"},
		"an unknown status": {message(0x30, 4), ""},
		"a long message":    {message(append(make([]byte, 63), 0x30, 0)...), ""},
		"a compressed one":  {frame(false, 0xc2, []byte{0x30, 0}), ""},
	} {
		var events scriptEvents
		inMemory(t, Config{Observer: &events}, func(r *memoryTunnel) {
			r.send(r.engine, c.message)
			r.expect(r.browser, c.message)
		})
		if events.seen != c.want {
			t.Errorf("%s: the observer has seen %q, want %q", name, events.seen, c.want)
		}
	}
}
