package member

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/transport"
)

// Every Raft member can decrypt the CA's key, which is stored in the replicated state, so a node signs its own certificates without
// contacting any other. A cluster that was switched off until its certificates expired therefore recovers automatically. The state
// prevents abuse of this: a removed node is rejected whatever certificate it presents, and each member's public key is pinned (see
// transport.Credentials).

const (
	certificateEvery  = time.Minute            // interval between expiry checks
	certificatePause  = 100 * time.Millisecond // minimum interval between checks after state changes
	noticeCertificate = "certificate"
)

// Certificate keeps this node's certificate and trusted CAs in line with the replicated state. Only one goroutine may use it.
type Certificate struct {
	*node.Node
	Dir         *pki.Dir
	Vault       *vault.Vault
	Credentials *transport.Credentials
	Ready       <-chan struct{} // once closed, the state is at least as new as the certificate

	Identity     pki.Node
	renewalPoint float64      // see pki.RenewalDue
	ends         atomic.Int64 // the certificate's expiry in Unix seconds; any goroutine may read it
	current      atomic.Pointer[pki.Node]
}

// Current returns the certificate, keys and trusted CAs that this node uses now. Any goroutine may call it after Open.
func (c *Certificate) Current() pki.Node { return *c.current.Load() }

// apply makes new connections use the certificate of n.
func (c *Certificate) apply(n pki.Node) error {
	if err := c.Credentials.Set(n.TLSCertificate(), n.Roots); err != nil {
		return err
	}
	leaf, err := n.Leaf()
	if err != nil {
		return err
	}
	c.Identity = n
	c.current.Store(&n)
	c.ends.Store(leaf.NotAfter.Unix())
	return nil
}

// Open installs the certificate, after renewing it if necessary: other nodes would reject an expired one.
func (c *Certificate) Open(registry prometheus.Registerer) error {
	c.renewalPoint = rand.Float64()
	if v := c.View(); v.Cluster() != nil && !v.Removed(c.Self) {
		if err := c.renewFromCache(v); err != nil {
			c.warnNotRenewed(err)
		}
	} else if leaf, err := c.Identity.Leaf(); err == nil && c.Now().After(leaf.NotAfter) {
		c.warnNotRenewed(errors.New("the cached state is missing"))
	}
	registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "usher_agent_certificate_end_timestamp_seconds",
		Help: "Expiry of this node's certificate, in Unix seconds. The certificate is renewed long before then.",
	}, func() float64 { return float64(c.ends.Load()) }))
	return c.apply(c.Identity)
}

// renewFromCache renews a certificate that is due while this node's state may still be stale. It keeps the issuing CA and the set of
// trusted CAs unchanged.
func (c *Certificate) renewFromCache(v fsm.View) error {
	due, err := c.due(v)
	if err != nil || !due {
		return err
	}
	roots := make([][]byte, len(c.Identity.Roots))
	for i, r := range c.Identity.Roots {
		roots[i] = r.Raw
	}
	// Signing with the CA of a stale state could undo a replacement of the CA.
	if !c.Identity.IssuedBy(v.Cluster().Roots[0]) {
		return errors.New("the cached state has a different CA than the one that issued the certificate")
	}
	return c.renew(v, roots)
}

// due reports whether it is time to renew the certificate. It returns false if the local clock is well behind the cluster's,
// because a certificate dated by that clock could be expired as soon as the clock is corrected.
func (c *Certificate) due(v fsm.View) (bool, error) {
	leaf, err := c.Identity.Leaf()
	if err != nil {
		return false, err
	}
	now := c.Now()
	return !now.Before(v.At().Add(-time.Hour)) && pki.RenewalDue(leaf, c.renewalPoint, now), nil
}

// renew signs a new certificate, saves it and uses it for new connections. Existing connections stay open.
func (c *Certificate) renew(v fsm.View, roots [][]byte) error {
	ca, err := c.Vault.CA(v)
	if err != nil {
		return err
	}
	next, err := c.Identity.Renew(ca, roots, c.Now(), v.At())
	if err != nil {
		return err
	}
	if err := c.Dir.Save(next); err != nil {
		return err
	}
	if err := c.apply(next); err != nil {
		return err
	}
	c.Log.Info().Time("ends", time.Unix(c.ends.Load(), 0)).Msg("this node has a new certificate")
	return nil
}

// warnNotRenewed reports that the renewal failed. If the certificate has expired, it also says how to recover.
func (c *Certificate) warnNotRenewed(err error) {
	leaf, broken := c.Identity.Leaf()
	if broken != nil {
		return // an unreadable certificate keeps the agent from starting, so no warning is needed
	}
	text := fmt.Sprintf("this node's certificate expires at %s and cannot be renewed: %v", leaf.NotAfter.Format(time.RFC3339), err)
	if c.Now().After(leaf.NotAfter) {
		text = fmt.Sprintf("this node's certificate expired at %s, so other nodes reject it, and it cannot be renewed: %v; stop the "+
			"agent, run usher leave --purge, and join again with a new token", leaf.NotAfter.Format(time.RFC3339), err)
	}
	if c.Notices.Age(noticeCertificate, c.Now()) == 0 {
		c.Log.Error().Msg(text)
	}
	c.Notices.Keep(noticeCertificate, text, c.Now())
}

// Run renews the certificate whenever it is due or the cluster's CAs change, until ctx ends.
func (c *Certificate) Run(ctx context.Context) error {
	for {
		v := c.View()
		if err := c.renewIfNeeded(ctx, v); err != nil && ctx.Err() == nil {
			c.warnNotRenewed(err)
		}
		select {
		case <-v.Newer():
		case <-time.After(certificateEvery):
		case <-ctx.Done():
			return nil
		}
		select { // handle a burst of changes in one iteration
		case <-time.After(certificatePause):
		case <-ctx.Done():
			return nil
		}
	}
}

func (c *Certificate) renewIfNeeded(ctx context.Context, v fsm.View) error {
	if v.Cluster() == nil || v.Removed(c.Self) {
		return nil
	}
	select {
	case <-c.Ready:
		v = c.View() // The caller's view may be from before that moment, and have a former CA.
	default:
		return c.renewFromCache(v)
	}
	due, err := c.due(v)
	if err != nil {
		return err
	}
	if roots := v.Cluster().Roots; due || !c.Identity.IssuedBy(roots[0]) || !c.Identity.TrustsExactly(roots) {
		if err := c.renew(v, roots); err != nil {
			return err
		}
	}
	c.Notices.Clear(noticeCertificate)
	c.report(ctx, v)
	return nil
}

// report records this node's certificate and trusted CAs in the replicated state, unless they are recorded already.
func (c *Certificate) report(ctx context.Context, v fsm.View) {
	leaf, err := c.Identity.Leaf()
	if err != nil {
		return
	}
	issuer := sha256.Sum256(c.Identity.Chain[len(c.Identity.Chain)-1])
	cmd := &fsm.ReportCredential{
		ID: c.Self, Issuer: issuer[:], Trusts: fingerprints(c.Identity.Roots), From: fsm.StampOf(leaf.NotBefore),
		Until: fsm.StampOf(leaf.NotAfter),
	}
	if row := v.Credential(c.Self); row != nil && row.Until == cmd.Until && bytes.Equal(row.Issuer, cmd.Issuer) &&
		bytes.Equal(bytes.Join(row.Trusts, nil), bytes.Join(cmd.Trusts, nil)) {
		return
	}
	if _, err := c.Propose(ctx, cmd); err != nil {
		c.Log.Debug().Err(err).Msg("cannot report the certificate yet")
	}
}

func fingerprints(certs []*x509.Certificate) [][]byte {
	out := make([][]byte, len(certs))
	for i, c := range certs {
		sum := sha256.Sum256(c.Raw)
		out[i] = sum[:]
	}
	return out
}
