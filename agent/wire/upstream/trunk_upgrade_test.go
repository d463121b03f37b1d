package upstream

import (
	"context"
	"net"
	"testing"
	"time"
)

// Once the pool has given up on a destination, an upgrade that waits for a trunk must not start a dial, which would delay its move.
func TestWaitForAnUpgradeTrunkEnds(t *testing.T) {
	const soon = maxTrunkWait / 2
	silent := func(ctx context.Context) (net.Conn, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	cfg := Config{Dial: silent, DialTrunk: silent, DialTimeout: 3 * time.Second, Crowd: 1, TrunksUpgrades: func() bool { return true }}
	for name, test := range map[string]struct {
		interrupt func(*Pool, context.CancelFunc)
		want      time.Duration
	}{
		"the dial times out": {func(*Pool, context.CancelFunc) {}, maxTrunkWait + cfg.DialTimeout},
		"the pool gives up":  {func(p *Pool, _ context.CancelFunc) { p.CutSilent() }, soon},
		"the pool is closed": {func(p *Pool, _ context.CancelFunc) { _ = p.CloseAll() }, soon},
		"the client leaves":  {func(_ *Pool, cancel context.CancelFunc) { cancel() }, soon},
	} {
		t.Run(name, func(t *testing.T) {
			inLab(t, cfg, numbered, func(l *lab) {
				defer l.pool.CloseAll()
				ctx, cancel := context.WithCancel(l.Context())
				defer cancel()
				time.AfterFunc(soon, func() { test.interrupt(l.pool, cancel) })
				r, began := get(), time.Now()
				r.Upgrade = true
				_, err := l.pool.RoundTrip(ctx, r)
				isErr[*NotSentError](t, err)
				if took := time.Since(began); took != test.want {
					t.Errorf("the upgrade failed after %v, want %v", took, test.want)
				}
			})
		})
	}
}
