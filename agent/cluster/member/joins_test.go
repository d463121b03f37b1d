package member

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestCheckJoin sends join requests that each have one defect.
func TestCheckJoin(t *testing.T) {
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	drawn := bytes.Repeat([]byte{7}, 64) // the "random" source of the token's ID and secret
	token, err := pki.NewJoinToken(bytes.NewReader(drawn), [32]byte{})
	if err != nil {
		t.Fatal(err)
	}
	hash := token.Hash()
	view := joinView(t, now, fsm.JoinToken{ID: token.ID(), Hash: hash[:], Uses: 1, Expires: fsm.StampOf(now.Add(time.Hour))})
	csr := func() []byte {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		if err != nil {
			t.Fatal(err)
		}
		der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
		if err != nil {
			t.Fatal(err)
		}
		return der
	}
	good := pki.JoinRequest{TokenID: token.ID(), Secret: drawn[:20], CSR: csr(), Time: now, FeatureLevel: fsm.FeatureLevel}
	for _, c := range []struct {
		name   string
		change func(*pki.JoinRequest)
		at     time.Time
		code   pki.JoinCode // empty if the join is allowed
	}{
		{"as it should be", func(*pki.JoinRequest) {}, now, ""},
		{"another secret", func(r *pki.JoinRequest) { r.Secret = make([]byte, 20) }, now, pki.JoinBadToken},
		{"no secret", func(r *pki.JoinRequest) { r.Secret = nil }, now, pki.JoinBadToken},
		{"another token", func(r *pki.JoinRequest) { r.TokenID = "kkkk" }, now, pki.JoinBadToken},
		{"no key", func(r *pki.JoinRequest) { r.CSR = nil }, now, pki.JoinBadRequest},
		{"an old token", func(r *pki.JoinRequest) { r.Time = now.Add(time.Hour) }, now.Add(time.Hour), pki.JoinExpired},
		{"a clock that is ahead", func(r *pki.JoinRequest) { r.Time = now.Add(maxClockSkew + time.Second) }, now, pki.JoinClockSkew},
		{"a clock that is behind", func(r *pki.JoinRequest) { r.Time = now.Add(-maxClockSkew - time.Second) }, now, pki.JoinClockSkew},
		{"a clock that is nearly right", func(r *pki.JoinRequest) { r.Time = now.Add(maxClockSkew) }, now, ""},
		{"an older usher", func(r *pki.JoinRequest) { r.FeatureLevel = fsm.FeatureLevel - 1 }, now, pki.JoinUpgrade},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := good
			c.change(&r)
			j := &JoinHandler{Node: node.New(selfID, view, time.Now, zerolog.Nop())}
			var code pki.JoinCode
			if refused := j.checkJoin(view, r, c.at); refused != nil {
				code = refused.Code
			}
			if code != c.code {
				t.Errorf("%q, want %q", code, c.code)
			}
		})
	}
}

// joinView returns the state of a cluster that has the given join token.
func joinView(t *testing.T, now time.Time, token fsm.JoinToken) fsm.View {
	t.Helper()
	f := fsm.New(fsm.Options{})
	b, err := fsm.Encode(&fsm.InitCluster{
		UUID: "u", Name: "c", JoinToken: token, Token: fsm.Token{ID: "tttt"}, DataKey: fsm.DataKey{ID: 1},
		Node: fsm.Node{ID: selfID, Name: "n1", Class: peer.ClassServer, Weight: 100, FeatureLevel: fsm.FeatureLevel},
	})
	if err != nil {
		t.Fatal(err)
	}
	entry, err := fsm.EncodeEntry(fsm.Entry{Now: fsm.StampOf(now), Items: []fsm.Item{{ID: fsm.CommandID{1}, Command: b}}})
	if err != nil {
		t.Fatal(err)
	}
	if res, err := f.Apply(entry); err != nil || res[0].Err() != nil {
		t.Fatal(err, res)
	}
	return f.View()
}
