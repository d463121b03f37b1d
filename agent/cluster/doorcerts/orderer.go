package doorcerts

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mholt/acmez/v3"
	"github.com/mholt/acmez/v3/acme"

	"github.com/ushercluster/usher/agent/base/egress"
	"github.com/ushercluster/usher/agent/base/keypair"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/fsm"
)

const (
	checkEvery   = time.Minute // the longest sleep, because the wall clock can jump
	orderTimeout = 10 * time.Minute
)

// Orderer orders and renews certificates, one at a time. It keeps nothing in memory that the next leader would need.
type Orderer struct {
	*node.Node
	Vault  *vault.Vault
	Egress *egress.Guard
}

// Lead orders certificates until ctx ends, which it must do when this node stops leading.
func (o *Orderer) Lead(ctx context.Context) error {
	for ctx.Err() == nil {
		v := o.View()
		wait, err := o.step(ctx, v)
		if err != nil && ctx.Err() == nil {
			o.Log.Warn().Err(err).Msg("cannot record the state of a door certificate")
			// Wait on a fresh view. With the old one, the failed step's own changes would end the wait and start another order at
			// once.
			v, wait = o.View(), checkEvery
		}
		o.await(ctx, v, wait)
	}
	return nil
}

// await blocks until the duration wait has passed, ctx ends, or a table that the plan depends on has changed since the view v.
func (o *Orderer) await(ctx context.Context, v fsm.View, wait time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	for seen := v.LastChange(Tables); ctx.Err() == nil && v.LastChange(Tables) == seen; v = o.View() {
		select {
		case <-ctx.Done():
		case <-v.Newer():
		}
	}
}

// step deletes or orders at most one certificate, and returns the time until the next step.
func (o *Orderer) step(ctx context.Context, v fsm.View) (time.Duration, error) {
	p, now := PlanOf(v), o.Now()
	for _, c := range p.Rows {
		if p.obsolete(c, now) {
			_, err := o.Propose(ctx, &fsm.RemoveCertificate{Name: c.Name, If: fsm.Match(c.Modified)})
			return 0, err
		}
	}
	if p.newRoot != "" {
		return 0, o.createRoot(ctx, v, p.newRoot)
	}
	c := p.next()
	if c == nil {
		return checkEvery, nil
	}
	if wait := p.due(c).Time().Sub(now); wait > 0 {
		return min(wait, checkEvery), nil
	}
	o.Log.Info().Str("host", c.Name).Str("directory", p.issuers[c.Name]).Msg("ordering a door certificate")
	a := &attempt{Orderer: o, view: v, host: hostOf(c.Name), issuer: p.issuers[c.Name], order: c.Order}
	err := a.run(ctx)
	if err == nil || ctx.Err() != nil {
		return 0, nil //nolint:nilerr // an interrupted order has not failed, and the next leader repeats it
	}
	failed := fsm.Order{Challenge: c.Order.Challenge, Failures: 1, Error: explain(err), Settings: p.settings}
	// Begin the next order with the challenge that a limit prevented. Otherwise the failing one could use up every allowed order.
	failed.Challenge = cmp.Or(a.prevented, failed.Challenge)
	// The backoff starts over when a setting has changed, since that may have fixed the cause.
	if c.Order.Settings == p.settings {
		failed.Failures += c.Order.Failures
	}
	failed.Retry = fsm.StampOf(o.Now()).Add(max(backoff(failed.Failures, c.Leaf.Until, fsm.StampOf(now)), a.retryAfter))
	o.Log.Warn().Err(err).Str("host", c.Name).Time("retry", failed.Retry.Time()).Msg("cannot obtain a door certificate")
	_, err = o.Propose(ctx, &fsm.RecordOrder{Host: c.Name, Order: failed})
	return 0, err
}

// explain returns one line about a failed order. It prefers the CA's own words to the client's chain of URLs.
func explain(err error) string {
	text := err.Error()
	if p, ok := errors.AsType[acme.Problem](err); ok {
		text = fmt.Sprintf("%s (%s)", p.Detail, strings.TrimPrefix(p.Type, acme.ProblemTypeNamespace))
		if p.Type == acme.ProblemTypeUserActionRequired && p.Instance != "" { // for example, to accept new terms (RFC 8555 7.3.3)
			text += ": visit " + p.Instance
		}
		for _, sub := range p.Subproblems {
			text += ", " + explain(sub.Problem)
		}
	} else if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		text = "this node does not trust the certificate of acme.directory: set acme.root to its CA's root certificate"
	}
	return fmt.Sprintf("%.1000s", strings.Join(strings.Fields(text), " "))
}

// attempt is one attempt to obtain a host's certificate. It implements acmez.Solver and acmez.CSRSource.
type attempt struct {
	*Orderer
	view   fsm.View // the state from which the attempt reads its settings
	host   string
	issuer string // see Plan.issuers
	order  fsm.Order

	key        []byte        // the certificate's key in PEM; nil until the CA has validated the host
	retryAfter time.Duration // positive if the CA is limiting requests
	prevented  string        // the type of challenge whose order met that limit
}

// run tries the challenge that the last order recorded, and then the other one. acmez could do that too, but it begins with a random
// type and reports only the last error.
func (a *attempt) run(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, orderTimeout)
	defer cancel()
	if isPrivate(a.issuer) {
		return a.sign(ctx)
	}
	client, err := a.client()
	if err != nil {
		return err
	}
	account, err := a.account(ctx, client)
	if err != nil {
		return err
	}
	// Log the account's URL, because operators need it for CAA records.
	a.Log.Info().Str("url", account.Location).Msg("using this ACME account")
	challenges := []string{acme.ChallengeTypeTLSALPN01, acme.ChallengeTypeHTTP01}
	if a.order.Challenge == acme.ChallengeTypeHTTP01 {
		slices.Reverse(challenges)
	}
	params := acmez.OrderParameters{Account: account, Identifiers: []acme.Identifier{{Type: "dns", Value: a.host}}, CSR: a}
	var failures []string
	for _, challenge := range challenges {
		solving := acmez.Client{Client: client, ChallengeSolvers: map[string]acmez.Solver{challenge: a}}
		chains, err := solving.ObtainCertificate(ctx, params)
		if err == nil && len(chains) > 0 {
			return a.store(ctx, chains[0].ChainPEM)
		}
		failures = append(failures, challenge+": "+explain(cmp.Or(err, errors.New("the CA sent no certificate"))))
		if a.retryAfter > 0 {
			a.prevented = challenge
		}
		// Another type of challenge would not help if the host is validated already, the CA is limiting requests, or ctx has ended.
		if a.key != nil || a.retryAfter > 0 || ctx.Err() != nil {
			break
		}
	}
	return errors.New(strings.Join(failures, "; "))
}

// Present gives the challenge to all doors.
func (a *attempt) Present(ctx context.Context, c acme.Challenge) error {
	a.order.Challenge, a.order.Response = c.Type, c.KeyAuthorization
	_, err := a.Propose(ctx, &fsm.RecordOrder{Host: a.host, Order: a.order})
	return err
}

// CleanUp does nothing, because the attempt's result replaces the challenge.
func (*attempt) CleanUp(context.Context, acme.Challenge) error { return nil }

// CSR returns a certificate request for a new key.
func (a *attempt) CSR(context.Context, []acme.Identifier) (*x509.CertificateRequest, error) {
	key, err := newKey()
	if err != nil {
		return nil, err
	}
	if a.key, err = keypair.Marshal(tls.Certificate{PrivateKey: key}); err != nil {
		return nil, err
	}
	return acmez.NewCSR(key, []string{a.host})
}

// store checks the CA's certificate and gives it to all doors.
func (a *attempt) store(ctx context.Context, chain []byte) error {
	now := a.Now()
	leaf, bundle, err := Parse(chain, a.key, now)
	if err != nil {
		return fmt.Errorf("the CA's response is unusable: %w", err)
	}
	if !slices.Contains(leaf.Hosts, a.host) {
		return fmt.Errorf("the CA issued a certificate for %s instead", leaf.Hosts[0])
	}
	// Renew after two thirds of the remaining validity. Count from now, because a backdated certificate could otherwise be due on
	// arrival.
	leaf.Directory, leaf.Renew = a.issuer, fsm.StampOf(now).Add(leaf.Until.Time().Sub(now)/3*2)
	secret, err := a.Vault.Seal(a.View(), fsm.CertificateSecret(RowName(a.host)), bundle)
	if err != nil {
		return err
	}
	done := &fsm.RecordOrder{Host: RowName(a.host), Order: fsm.Order{Challenge: a.order.Challenge}, Leaf: leaf}
	done.KeyID, done.Sealed = secret.KeyID, secret.Sealed
	if _, err := a.Propose(ctx, done); err != nil {
		return err
	}
	a.Log.Info().Str("host", a.host).Time("ends", leaf.Until.Time()).Msg("the doors have a new certificate")
	return nil
}
