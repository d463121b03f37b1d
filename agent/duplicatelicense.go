package agent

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

// A license is for one cluster. The central node asks the clusters that license.peers names whether
// they have the same one, and every agent asks where it was told to join, if another cluster is there.
// Both sides prove it (see pki.CompareLicenses); whoever has seen a proof tells its cluster.

const (
	compareEvery   = 45 * time.Second // between rounds, and up to compareSpread more, so that clusters do not ask in step
	compareSpread  = 30 * time.Second
	compareTimeout = 15 * time.Second // for one address
	maxComparisons = 8                // at once
)

// duplicateLicense finds out whether other clusters have the license of this one.
type duplicateLicense struct {
	*node.Node
	store     *consensus.Store
	vault     *vault.Vault
	creds     *transport.Credentials
	egress    *egress.Guard
	advertise string   // this node's address
	join      []string // where it was told to join
	claims    claimLog
}

// run asks, and warns, until ctx ends.
func (d *duplicateLicense) run(ctx context.Context) error {
	warned := map[string]bool{}
	for {
		select {
		case <-time.After(compareEvery + rand.N(compareSpread)):
		case <-ctx.Done():
			return nil
		}
		d.askAll(ctx)
		d.warn(warned)
	}
}

func (d *duplicateLicense) askAll(ctx context.Context) {
	var peers []string
	if d.store.Status().IsLeader {
		peers = d.View().List("license.peers")
	}
	addrs := d.addressesToAsk(d.View(), peers)
	if len(addrs) == 0 {
		return
	}
	ours, err := d.ownLicense()
	if err != nil {
		d.Log.Debug().Err(err).Msg("the license cannot be compared with other clusters' now")
		return
	}
	slots := make(chan struct{}, maxComparisons)
	var asking sync.WaitGroup
	for _, addr := range addrs {
		slots <- struct{}{}
		asking.Go(func() {
			defer func() { <-slots }()
			d.ask(ctx, addr, ours)
		})
	}
	asking.Wait()
}

// addressesToAsk are the peers, and the addresses that this agent was told to join, without those of this
// cluster's nodes.
func (d *duplicateLicense) addressesToAsk(view fsm.View, peers []string) []string {
	own := []string{d.advertise}
	for _, n := range view.Nodes() {
		own = append(own, n.Addr)
	}
	var out []string
	for _, addr := range slices.Concat(peers, d.join) {
		if addr = transport.WithPort(addr); !slices.Contains(own, addr) && !slices.Contains(out, addr) {
			out = append(out, addr)
		}
	}
	return out
}

func (d *duplicateLicense) ask(ctx context.Context, addr string, ours pki.License) {
	ctx, cancel := context.WithTimeout(ctx, compareTimeout)
	defer cancel()
	other, verdict, err := pki.CompareLicenses(ctx, func(ctx context.Context, addr string) (net.Conn, error) {
		return d.egress.DialContext(ctx, "tcp", addr)
	}, addr, ours)
	if err != nil {
		d.Log.Debug().Err(err).Str(logs.Addr, addr).Msg("licenses were not compared")
		return
	}
	d.recordResult(ctx, ours, other, verdict)
}

// ownLicense is what this node can say of the cluster's license. An error means that it cannot tell: a node that
// hears of no central node may have an old license.
func (d *duplicateLicense) ownLicense() (pki.License, error) {
	view, now := d.View(), d.Now()
	cluster := view.Cluster()
	if cluster == nil {
		return pki.License{}, fsm.ErrNoState
	}
	if d.store.Status().Leader == "" {
		return pki.License{}, errors.New("no central node is known")
	}
	out := pki.License{
		Cluster: cluster.UUID, Name: cluster.Name, Created: int64(cluster.Born), Certificate: d.creds.Certificate(), Now: now,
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
	plain, err := d.vault.Secret(view, fsm.LicenseSecret)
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

// recordResult tells the cluster what another has proved, if that is new.
func (d *duplicateLicense) recordResult(ctx context.Context, ours pki.License, other pki.ClusterClaim, v pki.Verdict) {
	now := d.Now()
	log := d.Log.With().Str("cluster", other.Cluster).Str("cluster_name", other.Name).Logger()
	if v == pki.LicenseUnproved {
		if d.claims.shouldLog(other.Cluster, now) {
			log.Info().Msg("another cluster has not proved that it has the same license")
		}
		return
	}
	cmd := duplicateReport(duplicateOf(d.View(), other.Cluster, now), other, v, now)
	if cmd == nil {
		return
	}
	cmd.Node, cmd.License = string(d.Self), ours.Number
	if _, err := d.Propose(ctx, cmd); err != nil {
		log.Debug().Err(err).Msg("what another cluster proved of its license was not recorded, and is tried again")
	}
}

// warn logs who has the same license, once, and again when this cluster opens no more sessions because of it.
func (d *duplicateLicense) warn(warned map[string]bool) {
	view, now := d.View(), d.Now()
	for cluster := range warned {
		if duplicateOf(view, cluster, now) == nil {
			d.Log.Info().Str("cluster", cluster).Msg("another cluster has no longer the same license")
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
		d.Log.Warn().Str("cluster", t.Cluster).Str("cluster_name", t.Name).Time("since", t.First.Time()).Bool("no_new_sessions", closed).
			Msg("another cluster has the same license")
	}
}

const (
	proofRepeat = 10 * time.Minute // after which a proof is reported again
	claimRepeat = time.Hour        // after which a claim without proof is logged again
	maxClaims   = 100              // logged in that time
)

// duplicateReport is what to report of another cluster; nil: nothing new. known is what the state has of it.
func duplicateReport(known *fsm.LicenseTwin, other pki.ClusterClaim, v pki.Verdict, now time.Time) *fsm.ReportTwin {
	r := &fsm.ReportTwin{Cluster: other.Cluster, Name: other.Name, Born: fsm.Stamp(other.Created), Authority: other.Authority}
	switch {
	case v == pki.LicenseGone && known != nil:
		r.Gone = true
		return r
	case v != pki.LicenseProved:
		return nil
	case known != nil && fsm.StampOf(now) < known.Last.Add(proofRepeat) && known.Name == other.Name && bytes.Equal(known.Authority, other.Authority):
		return nil
	}
	return r
}

// claimLog remembers whose claims were logged. The zero value is ready; it is safe for concurrent use.
type claimLog struct {
	mu     sync.Mutex
	logged map[string]time.Time // by cluster
}

// shouldLog reports whether a cluster's claim is logged now.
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
