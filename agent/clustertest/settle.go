package clustertest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/auth/assertion"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// settleLimit is how long Settle waits, in the bubble's time.
const settleLimit = time.Minute

// Settle waits until the door of every running node is ready at the latest revision:
//
//   - The central node has made the keys that the configuration needs.
//   - The door works with a state that includes those keys and every change acknowledged before the call: settings,
//     applications, providers, grants and rules.
//   - The door has received a load report from every running node since the call, and knows that their engines are
//     healthy, except for those listed in Node.Unhealthy.
//
// Call it after a change or a restart, before sending requests that depend on it. It takes a second or two of the
// bubble's time, and other goroutines may go on writing meanwhile. The running nodes must have a majority and reach
// each other. If they are not ready within a minute, the test fails with the condition that was not met.
func (c *Cluster) Settle() {
	c.T.Helper()
	if err := c.settle(); err != nil {
		c.T.Fatalf("the cluster has not settled within %v: %v", settleLimit, err)
	}
}

func (c *Cluster) settle() error {
	ctx, cancel := context.WithTimeout(context.Background(), settleLimit)
	defer cancel()
	called := map[*Node]time.Time{} // by each node's own clock, which stamps the reports that it receives
	for _, n := range c.Up() {
		called[n] = n.now()
	}
	var latest fsm.View
	if err := poll(ctx, func() (err error) {
		if latest, err = c.latest(ctx); err != nil {
			return err
		}
		return c.checkKeys(latest)
	}); err != nil {
		return err
	}
	return poll(ctx, func() error {
		for _, n := range c.Up() {
			if err := c.checkDoor(n.Agent.Directory(), latest, called[n]); err != nil {
				return fmt.Errorf("the door of %s %w", n.Name, err)
			}
		}
		return nil
	})
}

// poll calls check until it returns nil. If ctx ends first, poll returns the last error.
func poll(ctx context.Context, check func() error) error {
	for {
		err := check()
		if err == nil {
			return nil
		}
		time.Sleep(pollEvery)
		if ctx.Err() != nil {
			return err
		}
	}
}

func (n *Node) now() time.Time {
	if n.Now != nil {
		return n.Now()
	}
	return time.Now()
}

// latest returns a state that includes every acknowledged change and the start of every running node.
func (c *Cluster) latest(ctx context.Context) (fsm.View, error) {
	for _, n := range c.Up() {
		select {
		case <-n.Agent.Ready():
		default:
			return fsm.View{}, fmt.Errorf("%s has not reported its start", n.Name)
		}
	}
	central := c.Central()
	if central == nil {
		return fsm.View{}, errors.New("there is no central node")
	}
	// A node that has just been elected, or has been replaced without knowing it, may lack acknowledged changes.
	// A read that a majority confirms rules out both.
	client := central.API()
	defer client.Close()
	read, err := client.Setting(ctx, "session.scope")
	if err != nil {
		return fsm.View{}, fmt.Errorf("read at %s: %w", central.Name, err)
	}
	if read.Stale {
		return fsm.View{}, fmt.Errorf("%s has no majority", central.Name)
	}
	return central.Agent.View(), nil
}

// checkKeys returns an error if the central node has yet to make a key that doors need, or to share it with a node.
// It does that in periodic steps, some time after the change that calls for the key.
func (c *Cluster) checkKeys(v fsm.View) error {
	if level := v.FeatureLevel(); level < fsm.FeatureLevel {
		return fmt.Errorf("the feature level is still %d", level)
	}
	for _, key := range v.DataKeys() {
		for _, n := range c.Up() {
			if !slices.ContainsFunc(key.Wraps, func(w fsm.Wrap) bool { return w.Node == n.ID() }) {
				return fmt.Errorf("%s has no copy of data key %d", n.Name, key.ID)
			}
		}
	}
	keys := func(prefix string) []vault.CookieKey { return vault.CookieKeys(v.Secrets(prefix)) }
	if ring := keys(vault.CookieKeyPrefix); len(ring) == 0 || ring[len(ring)-1].Born < vault.LastRemoval(v) {
		return errors.New("there is no current key for session cookies")
	}
	if len(v.Providers()) > 0 {
		// Removing a node makes the central node replace all keys for sign-in cookies.
		ring := keys(vault.PassKeyPrefix)
		if len(ring) == 0 || slices.ContainsFunc(v.RemovedNodes(), func(r *fsm.Removed) bool { return ring[0].Born < r.Created }) {
			return errors.New("there is no current key for sign-in cookies")
		}
	}
	needs := assertion.NeedsOf(v)
	if needs.Ring && len(keys(vault.AssertionKeyPrefix)) == 0 {
		return errors.New("there is no key that signs tokens for engines")
	}
	for _, inUse := range needs.Certificates {
		for _, number := range []uint64{inUse, inUse + 1} { // the next one is made in advance
			if !slices.ContainsFunc(keys(vault.AssertionCertificatePrefix), func(k vault.CookieKey) bool { return k.Number == number }) {
				return fmt.Errorf("there is no certificate %d for engines", number)
			}
		}
	}
	return nil
}

// checkDoor returns an error if a door's directory is older than latest, or lacks a report received after the given
// time or a healthy engine of a running node. The error is the predicate of a sentence about the door.
func (c *Cluster) checkDoor(dir *peers.Directory, latest fsm.View, after time.Time) error {
	switch {
	case dir == nil || dir.Stale:
		return errors.New("has no live state")
	case dir.Revision < latest.Revision():
		return fmt.Errorf("is at revision %d, not %d", dir.Revision, latest.Revision())
	}
	for _, n := range c.Up() {
		row, info := latest.Node(n.ID()), dir.Nodes[n.ID()]
		switch {
		case row == nil:
			return fmt.Errorf("cannot know %s, which runs but is not a member", n.Name)
		case info.Status != peer.StatusAlive:
			return fmt.Errorf("sees %s as %s", n.Name, info.Status)
		case !info.Reported.After(after): // an earlier report may describe the node before its restart
			return fmt.Errorf("has no new load report from %s", n.Name)
		}
		for _, name := range row.Engines {
			id := peer.MakeEngineID(n.ID(), name)
			i := slices.IndexFunc(dir.Engines, func(e placement.Candidate) bool { return dir.Routes.Same(e.Engine, id) })
			if i < 0 || dir.Engines[i].Health != peer.Healthy && !slices.Contains(n.Unhealthy, name) {
				return fmt.Errorf("does not see engine %s of %s as healthy", name, n.Name)
			}
		}
	}
	return nil
}
