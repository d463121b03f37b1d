package door

import (
	"context"
	"fmt"
	"time"

	"github.com/ushercluster/usher/agent/wire/serve"
)

// SetServing sets whether the status page reports this door as healthy, which tells load balancers whether to send users. It
// changes nothing else.
func (d *Door) SetServing(on bool) { d.life.serving.Store(on) }

// Shutdown stops the door gracefully. The status page immediately returns 503, and local engines refuse new sessions. The listeners
// close after Settings.ShutdownDelay, once sessions have had Settings.ShutdownGrace to end. Then WebSockets and event streams are
// closed, and other requests finish: first those of users, then those of other doors. If ctx is done first, Shutdown aborts what is
// left and returns ctx's error.
func (d *Door) Shutdown(ctx context.Context) error {
	began := time.Now()
	d.life.shuttingDown.Store(true)
	d.SetServing(false)
	defer d.Close()
	d.servers.users.LastAnswers() // close keep-alive connections, so that clients reconnect to another door
	_ = d.cfg.Peers.Trunks.Close()
	d.servers.trunks.Retire() // as early as possible, because a request that hits a closing stream is lost
	if s := d.servers.http2; s != nil {
		s.GoAway()
	}
	if delay := d.settings().ShutdownDelay; delay > 0 {
		select {
		case <-time.After(delay):
		case <-ctx.Done():
			return fmt.Errorf("wait for load balancers: %w", ctx.Err())
		}
	}
	d.waitForSessions(ctx, began.Add(d.settings().ShutdownGrace))
	d.sockets.stop()
	d.endAnswers(d.cfg.Now())
	if err := d.shutdownUsers(ctx); err != nil {
		return fmt.Errorf("finish the requests of users: %w", err)
	}
	if err := d.shutdownAgents(ctx); err != nil {
		return fmt.Errorf("finish the requests of other doors: %w", err)
	}
	if err := d.active.wait(ctx); err != nil {
		return fmt.Errorf("close the tunnels: %w", err)
	}
	d.awaitHTTP2(ctx)
	return nil
}

// waitForSessions waits until there are no local sessions or the given time is reached. It returns at least closeTimeout before
// ctx's deadline, to leave time for requests in progress.
func (d *Door) waitForSessions(ctx context.Context, until time.Time) {
	if end, ok := ctx.Deadline(); ok && end.Add(-closeTimeout).Before(until) {
		until = end.Add(-closeTimeout)
	}
	look := time.NewTicker(sweepEvery / 4)
	defer look.Stop()
	for time.Now().Before(until) && d.owner.Count() > 0 {
		select {
		case <-look.C:
		case <-ctx.Done():
			return
		case <-d.life.ctx.Done():
			return
		}
	}
}

// Close aborts all connections and waits for the door's goroutines. It may be called more than once, and before Run.
func (d *Door) Close() {
	d.SetServing(false)
	d.life.end()
	all := []*serve.Server{d.servers.users, d.servers.agents}
	_ = d.cfg.Users.Close() // listeners may be closed already
	if s := d.servers.http2; s != nil {
		s.Close()
	}
	if s := d.servers.redirect; s != nil {
		_ = d.cfg.Redirect.Close()
		all = append(all, s)
	}
	for _, s := range all {
		s.Close()
	}
	_ = d.cfg.Peers.Listener.Close()
	_ = d.cfg.Peers.Trunks.Close()
	d.servers.trunks.Close()
	d.peers.CloseAll()
	for _, e := range d.owner.Engines {
		_ = e.Pool.CloseAll() // always returns nil
	}
	d.tunnels.Close()
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	if err := d.active.wait(ctx); err != nil {
		d.log.Error().Int("requests", d.active.count()).Msg("requests are still running after the door has closed")
	}
	d.life.spawns.Lock()
	d.life.closing = true
	d.life.spawns.Unlock()
	d.life.asks.Wait()
	for _, s := range all {
		s.Wait()
	}
	if s := d.servers.http2; s != nil {
		s.Wait()
	}
}
