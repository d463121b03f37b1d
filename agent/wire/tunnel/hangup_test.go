package tunnel

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestHangupIsReportedOnlyIfTheServerEndsFirst(t *testing.T) {
	closeWith := func(masked bool, payload ...byte) []byte { return frame(masked, 0x88, payload) }
	for name, c := range map[string]struct {
		first func(*memoryTunnel)
		want  uint16
	}{
		"the server closes":          {func(r *memoryTunnel) { r.send(r.engine, closeWith(false, 0x03, 0xf3, 'x')) }, 1011},
		"it gives no code":           {func(r *memoryTunnel) { r.send(r.engine, closeWith(false)) }, closeNoStatus},
		"it drops the connection":    {func(r *memoryTunnel) { _ = r.engine.Close() }, CloseAbnormal},
		"the client closes":          {func(r *memoryTunnel) { r.send(r.browser, closeWith(true, 0x03, 0xe9)) }, 0},
		"the client is lost":         {func(r *memoryTunnel) { _ = r.browser.Close() }, 0},
		"the tunnel ends both sides": {func(r *memoryTunnel) { r.Shutdown(1012, time.Minute) }, 0},
	} {
		inMemory(t, Config{}, func(r *memoryTunnel) {
			time.Sleep(time.Minute)
			r.send(r.browser, clientText)
			r.expect(r.engine, clientText)
			time.Sleep(time.Second)
			c.first(r)
			synctest.Wait()
			_, _ = r.engine.Write(closeWith(false, 0x03, 0xe8)) // It may be closed.
			synctest.Wait()

			want := Hangup{}
			if c.want != 0 {
				want = Hangup{Code: c.want, Frames: 1, After: time.Second}
			}
			if got, ok := r.Hangup(); got != want || ok != (c.want != 0) {
				r.Errorf("%s: Hangup() = %+v, %v, want %+v", name, got, ok, want)
			}
		})
	}
}
