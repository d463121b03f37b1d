// Package licensecheck detects other clusters that use this cluster's license, which is valid for only one.
//
// The leader compares licenses with the clusters in license.peers, and every node does so with any --join address that belongs to
// another cluster. Both sides prove that they have the license (see pki.CompareLicenses), and each records the other's proof in
// its replicated state.
package licensecheck

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/egress"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/license"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/transport"
)

const (
	compareEvery   = 45 * time.Second // interval between rounds; up to compareSpread is added as jitter
	compareSpread  = 30 * time.Second
	compareTimeout = 15 * time.Second // per address
	maxComparisons = 8                // concurrent comparisons
)

// Checker detects other clusters that use this cluster's license.
type Checker struct {
	*node.Node
	Store       *consensus.Store
	Vault       *vault.Vault
	Credentials *transport.Credentials
	Egress      *egress.Guard
	Advertise   string   // this node's address
	Join        []string // addresses given with --join
	claims      claimLog
}

// Run periodically compares licenses and logs duplicates, until ctx ends.
func (c *Checker) Run(ctx context.Context) error {
	warned := map[string]bool{}
	for {
		select {
		case <-time.After(compareEvery + rand.N(compareSpread)):
		case <-ctx.Done():
			return nil
		}
		c.compareAll(ctx)
		c.warn(warned)
	}
}

func (c *Checker) compareAll(ctx context.Context) {
	var peers []string
	if c.Store.Status().IsLeader {
		peers = fsm.LicensePeers.In(c.View())
	}
	addrs := c.addressesToCompare(c.View(), peers)
	// A cluster that is on hold for a restore drill must not compare licenses, or the original cluster would report a duplicate.
	if len(addrs) == 0 || fsm.ClusterHold.In(c.View()) {
		return
	}
	ours, err := c.OwnLicense()
	if err != nil {
		c.Log.Debug().Err(err).Msg("cannot compare the license with other clusters now")
		return
	}
	slots := make(chan struct{}, maxComparisons)
	var comparisons sync.WaitGroup
	for _, addr := range addrs {
		slots <- struct{}{}
		comparisons.Go(func() {
			defer func() { <-slots }()
			c.compare(ctx, addr, ours)
		})
	}
	comparisons.Wait()
}

// addressesToCompare returns peers and the --join addresses, excluding the addresses of this cluster's own nodes.
func (c *Checker) addressesToCompare(view fsm.View, peers []string) []string {
	own := []string{c.Advertise}
	for _, n := range view.Nodes() {
		own = append(own, n.Addr)
	}
	var out []string
	for _, addr := range slices.Concat(peers, c.Join) {
		if addr = transport.WithPort(addr); !slices.Contains(own, addr) && !slices.Contains(out, addr) {
			out = append(out, addr)
		}
	}
	return out
}

func (c *Checker) compare(ctx context.Context, addr string, ours pki.License) {
	ctx, cancel := context.WithTimeout(ctx, compareTimeout)
	defer cancel()
	other, verdict, err := pki.CompareLicenses(ctx, func(ctx context.Context, addr string) (net.Conn, error) {
		return c.Egress.DialContext(ctx, "tcp", addr)
	}, addr, ours)
	if err != nil {
		c.Log.Debug().Err(err).Str(logs.Addr, addr).Msg("licenses were not compared")
		return
	}
	c.RecordResult(ctx, ours, other, verdict)
}

// OwnLicense returns this cluster's side of a license comparison. It fails if the node knows no leader, because its copy of the
// license may then be stale.
func (c *Checker) OwnLicense() (pki.License, error) {
	view, now := c.View(), c.Now()
	cluster := view.Cluster()
	if cluster == nil {
		return pki.License{}, fsm.ErrNoState
	}
	if c.Store.Status().Leader == "" {
		return pki.License{}, errors.New("no central node is known")
	}
	out := pki.License{
		Cluster: cluster.UUID, Name: cluster.Name, Created: int64(cluster.Born), Certificate: c.Credentials.Certificate(), Now: now,
		KnownAuthority: func(cluster string) []byte {
			if twin := duplicateOf(view, cluster, now); twin != nil {
				return twin.Authority
			}
			return nil
		},
	}
	l := view.License()
	if l == nil {
		return out, nil
	}
	plain, err := c.Vault.Secret(view, fsm.LicenseSecret)
	if err != nil {
		return pki.License{}, err
	}
	var sealed license.Sealed
	if err := json.Unmarshal(plain, &sealed); err != nil || len(sealed.Key) != license.ProofKeyBytes {
		return pki.License{}, fmt.Errorf("the secret of license %d has no key: apply the license again", l.Number)
	}
	out.Number, out.Key = l.Number, sealed.Key
	return out, nil
}

func duplicateOf(view fsm.View, cluster string, now time.Time) *fsm.LicenseTwin {
	twins := view.Twins(fsm.StampOf(now))
	if i := slices.IndexFunc(twins, func(t *fsm.LicenseTwin) bool { return t.Cluster == cluster }); i >= 0 {
		return twins[i]
	}
	return nil
}

// RecordResult records the result of a comparison in the replicated state, if it adds new information.
func (c *Checker) RecordResult(ctx context.Context, ours pki.License, other pki.ClusterClaim, v pki.Verdict) {
	now := c.Now()
	log := c.Log.With().Str("cluster", other.Cluster).Str("cluster_name", other.Name).Logger()
	if v == pki.LicenseUnproved {
		if c.claims.shouldLog(other.Cluster, now) {
			log.Info().Msg("another cluster has not proved that it has the same license")
		}
		return
	}
	cmd := duplicateReport(duplicateOf(c.View(), other.Cluster, now), other, v, now)
	if cmd == nil {
		return
	}
	cmd.Node, cmd.License = string(c.Self), ours.Number
	if _, err := c.Propose(ctx, cmd); err != nil {
		log.Debug().Err(err).Msg("cannot record the result of the license comparison; will retry")
	}
}

// warn logs each cluster that has the same license: once when it is found, and again when this cluster starts refusing new sessions
// because of it.
func (c *Checker) warn(warned map[string]bool) {
	view, now := c.View(), c.Now()
	for cluster := range warned {
		if duplicateOf(view, cluster, now) == nil {
			c.Log.Info().Str("cluster", cluster).Msg("another cluster no longer has the same license")
			delete(warned, cluster)
		}
	}
	for _, t := range view.Twins(fsm.StampOf(now)) {
		from := view.YieldsFrom(t)
		closed := from != 0 && !now.Before(from.Time())
		if was, ok := warned[t.Cluster]; ok && was == closed {
			continue
		}
		warned[t.Cluster] = closed
		c.Log.Warn().Str("cluster", t.Cluster).Str("cluster_name", t.Name).Time("since", t.First.Time()).Bool("no_new_sessions", closed).
			Msg("another cluster has the same license")
	}
}

const (
	proofRepeat = 10 * time.Minute // interval at which an unchanged proof is reported again
	claimRepeat = time.Hour        // interval at which an unproved claim is logged again
	maxClaims   = 100              // claims logged per claimRepeat
)

// duplicateReport returns the command that records the result of a comparison, or nil if there is nothing new. known is the state's
// existing row for the other cluster, if any.
func duplicateReport(known *fsm.LicenseTwin, other pki.ClusterClaim, v pki.Verdict, now time.Time) *fsm.ReportTwin {
	r := &fsm.ReportTwin{Cluster: other.Cluster, Name: other.Name, Born: fsm.Stamp(other.Created), Authority: other.Authority}
	switch {
	case v == pki.LicenseGone && known != nil:
		r.Gone = true
		return r
	case v != pki.LicenseProved:
		return nil
	case known != nil && fsm.StampOf(now) < known.Last.Add(proofRepeat) &&
		known.Name == other.Name && bytes.Equal(known.Authority, other.Authority):
		return nil // the same proof was recorded recently, so there is nothing to report
	}
	return r
}

// claimLog limits how often this node logs that another cluster claims to have the same license but has not proved it. The zero
// value is ready to use and safe for concurrent use.
type claimLog struct {
	mu     sync.Mutex
	logged map[string]time.Time // when each cluster's unproved claim was last logged
}

// shouldLog reports whether a cluster's claim should be logged now, and if so records the time.
func (c *claimLog) shouldLog(cluster string, now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for old, at := range c.logged {
		if now.Sub(at) >= claimRepeat {
			delete(c.logged, old)
		}
	}
	if _, ok := c.logged[cluster]; ok || len(c.logged) >= maxClaims {
		return false
	}
	if c.logged == nil {
		c.logged = map[string]time.Time{}
	}
	c.logged[cluster] = now
	return true
}
