package agent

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

// Every server can open the CA's key, which is sealed in the state, so a node signs its own
// certificates and needs nobody for it: a cluster that was off for longer than they last comes
// up by itself. The state keeps others from using that: a removed node stays out
// whatever it presents, and a member's key is known (see transport.Credentials).

const (
	certificateEvery  = time.Minute            // between looks at the clock
	certificatePause  = 100 * time.Millisecond // between looks at the state
	noticeCertificate = "certificate"
)

// nodeCertificate is this node's certificate and the CAs that it trusts, kept as the state wants
// them. It belongs to one goroutine.
type nodeCertificate struct {
	*node.Node
	dir   *pki.Dir
	vault *vault.Vault
	creds *transport.Credentials
	ready <-chan struct{} // from then on the state is at least as new as the certificate

	own          pki.Node
	renewalPoint float64      // see pki.RenewalDue
	ends         atomic.Int64 // of the certificate, in seconds of Unix time; read by anybody
}

// apply makes new connections use a node's certificate.
func (c *nodeCertificate) apply(n pki.Node) error {
	if err := c.creds.Set(n.TLSCertificate(), n.Roots); err != nil {
		return err
	}
	leaf, err := n.Leaf()
	if err != nil {
		return err
	}
	c.own = n
	c.ends.Store(leaf.NotAfter.Unix())
	return nil
}

// open uses the certificate, and renews it first where it is due: with one that has ended nobody
// could be asked for anything.
func (c *nodeCertificate) open(registry prometheus.Registerer) error {
	c.renewalPoint = rand.Float64()
	if v := c.View(); v.Cluster() != nil && !v.Removed(c.Self) {
		if err := c.renewBefore(v); err != nil {
			c.warnNotRenewed(err)
		}
	} else if leaf, err := c.own.Leaf(); err == nil && c.Now().After(leaf.NotAfter) {
		c.warnNotRenewed(errors.New("the copy of the state is missing"))
	}
	registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "usher_agent_certificate_end_timestamp_seconds", Help: "When this node's certificate ends, as Unix time; it is renewed long before.",
	}, func() float64 { return float64(c.ends.Load()) }))
	return c.apply(c.own)
}

// renewBefore replaces a certificate that is due, as long as this node's state may be old: the CA
// is the one that it has, and what it trusts stays.
func (c *nodeCertificate) renewBefore(v fsm.View) error {
	due, err := c.due(v)
	if err != nil || !due {
		return err
	}
	roots := make([][]byte, len(c.own.Roots))
	for i, r := range c.own.Roots {
		roots[i] = r.Raw
	}
	if !c.own.IssuedBy(v.Cluster().Roots[0]) {
		return errors.New("the copy of the state is of another time than the certificate")
	}
	return c.renew(v, roots)
}

// due reports whether the certificate is to be replaced because of the time. A clock that is behind
// the cluster's says nothing: it will be set, and a certificate by it would have ended then.
func (c *nodeCertificate) due(v fsm.View) (bool, error) {
	leaf, err := c.own.Leaf()
	if err != nil {
		return false, err
	}
	now := c.Now()
	return !now.Before(v.At().Add(-time.Hour)) && pki.RenewalDue(leaf, c.renewalPoint, now), nil
}

// renew signs a new certificate, saves it and uses it for connections from now on. Those that
// are open stay.
func (c *nodeCertificate) renew(v fsm.View, roots [][]byte) error {
	ca, err := c.vault.CA(v)
	if err != nil {
		return err
	}
	next, err := c.own.Renew(ca, roots, c.Now(), v.At())
	if err != nil {
		return err
	}
	if err := c.dir.Save(next); err != nil {
		return err
	}
	if err := c.apply(next); err != nil {
		return err
	}
	c.Log.Info().Time("ends", time.Unix(c.ends.Load(), 0)).Msg("this node has a new certificate")
	return nil
}

// warnNotRenewed reports that the certificate was not renewed, and what to do once it has ended.
func (c *nodeCertificate) warnNotRenewed(err error) {
	leaf, broken := c.own.Leaf()
	if broken != nil {
		return // the agent does not start
	}
	text := fmt.Sprintf("this node's certificate ends at %s and cannot be renewed: %v", leaf.NotAfter.Format(time.RFC3339), err)
	if c.Now().After(leaf.NotAfter) {
		text = fmt.Sprintf("this node's certificate ended at %s, so no other node talks to it, and it cannot be renewed: %v; "+
			"stop the agent, run usher leave --purge, and join again with a new token", leaf.NotAfter.Format(time.RFC3339), err)
	}
	if c.Notices.Age(noticeCertificate, c.Now()) == 0 {
		c.Log.Error().Msg(text)
	}
	c.Notices.Keep(noticeCertificate, text, c.Now())
}

// run keeps the certificate as the state wants it until ctx ends.
func (c *nodeCertificate) run(ctx context.Context) error {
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
		select { // let a burst of changes pass
		case <-time.After(certificatePause):
		case <-ctx.Done():
			return nil
		}
	}
}

func (c *nodeCertificate) renewIfNeeded(ctx context.Context, v fsm.View) error {
	if v.Cluster() == nil || v.Removed(c.Self) {
		return nil
	}
	select {
	case <-c.ready:
	default:
		return c.renewBefore(v)
	}
	due, err := c.due(v)
	if err != nil {
		return err
	}
	if roots := v.Cluster().Roots; due || !c.own.IssuedBy(roots[0]) || !c.own.TrustsExactly(roots) {
		if err := c.renew(v, roots); err != nil {
			return err
		}
	}
	c.Notices.Clear(noticeCertificate)
	c.report(ctx, v)
	return nil
}

// report tells the cluster what this node presents and trusts, unless it knows.
func (c *nodeCertificate) report(ctx context.Context, v fsm.View) {
	if v.Cluster().FeatureLevel < fsm.KindReportCredential.Level() {
		return
	}
	leaf, err := c.own.Leaf()
	if err != nil {
		return
	}
	issuer := sha256.Sum256(c.own.Chain[len(c.own.Chain)-1])
	cmd := &fsm.ReportCredential{
		ID: c.Self, Issuer: issuer[:], Trusts: fingerprints(c.own.Roots), From: fsm.StampOf(leaf.NotBefore), Until: fsm.StampOf(leaf.NotAfter),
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
