package upstream

import (
	"context"
	"net"
	"testing"
	"time"
)

// An upgrade that waits for a trunk to a silent destination must not start another dial afterwards, which would delay its move.
func TestWaitForAnUpgradeTrunkEnds(t *testing.T) {
	silent := func(ctx context.Context) (net.Conn, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	cfg := Config{Dial: silent, DialTrunk: silent, DialTimeout: 3 * time.Second, Crowd: 1, TrunksUpgrades: func() bool { return true }}
	for name, test := range map[string]struct {
		afterASecond func(*Pool, context.CancelFunc)
		want         time.Duration
	}{
		"the dial times out": {func(*Pool, context.CancelFunc) {}, cfg.DialTimeout},
		"the pool gives up":  {func(p *Pool, _ context.CancelFunc) { p.CutSilent() }, time.Second},
		"the pool is closed": {func(p *Pool, _ context.CancelFunc) { _ = p.CloseAll() }, time.Second},
		"the client leaves":  {func(_ *Pool, cancel context.CancelFunc) { cancel() }, time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inLab(t, cfg, numbered, func(l *lab) {
				defer l.pool.CloseAll()
				ctx, cancel := context.WithCancel(l.Context())
				defer cancel()
				time.AfterFunc(time.Second, func() { test.afterASecond(l.pool, cancel) })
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
