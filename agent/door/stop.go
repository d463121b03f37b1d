package door

import (
	"context"
	"fmt"
	"time"

	"github.com/ushercluster/usher/agent/wire/serve"
)

// SetServing says whether the status page calls this door healthy, so that load
// balancers stop sending users. It changes nothing else.
func (d *Door) SetServing(on bool) { d.life.serving.Store(on) }

// Shutdown stops the door gently: at once the status page says 503 and engines beside
// this agent open no sessions; the listeners close after Settings.ShutdownDelay, and when
// sessions have had Settings.ShutdownGrace to end; WebSockets are told to go away, event
// streams are ended, and other requests under way are finished. Users come first, then the sessions that other doors
// bring. When ctx ends, what is left is cut and its error is returned.
func (d *Door) Shutdown(ctx context.Context) error {
	began := time.Now()
	d.life.shuttingDown.Store(true)
	d.SetServing(false)
	defer d.Close()
	d.servers.users.LastAnswers() // who keeps a connection takes another door with the next one
	_ = d.cfg.Peers.Trunks.Close()
	d.servers.trunks.Retire() // as early as can be: a request that meets the end of its stream is lost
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

// waitForSessions returns when no session of the engines beside this agent is left, or at that time.
// Of what ctx allows it leaves closeTimeout to the requests under way.
func (d *Door) waitForSessions(ctx context.Context, until time.Time) {
	if end, ok := ctx.Deadline(); ok && end.Add(-closeTimeout).Before(until) {
		until = end.Add(-closeTimeout)
	}
	look := time.NewTicker(sweepEvery / 4)
	defer look.Stop()
	for time.Now().Before(until) && d.owner.sessions() > 0 {
		select {
		case <-look.C:
		case <-ctx.Done():
			return
		case <-d.life.ctx.Done():
			return
		}
	}
}

// Close cuts everything and waits for it. It may be called more than once, and
// before Run.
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
	for _, e := range d.owner.engines {
		_ = e.pool.CloseAll() // returns nothing but nil
	}
	d.tunnels.Close()
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	if err := d.active.wait(ctx); err != nil {
		d.log.Error().Int("requests", d.active.count()).Msg("requests outlive the door")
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
