package clustertest

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/base32"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// Two machines use a single-use token at two different nodes simultaneously.
func TestOneUseLetsOneIn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		token := c.oneUse()
		errs := make(chan error)
		for i := range 2 {
			m := c.Add()
			m.Config.Cluster.Join = []string{c.Node(i+2).Host.IP() + ":14747"}
			go func() {
				_, err := setup.Join(t.Context(), m.Config, setup.JoinOptions{Token: token, Network: m.Host})
				errs <- err
			}()
		}
		first, second := <-errs, <-errs
		if first != nil {
			first, second = second, first
		}
		var refused *pki.JoinError
		if first != nil || !errors.As(second, &refused) || refused.Code != pki.JoinUsedUp {
			t.Errorf("one got %v, the other %v", first, second)
		}
		if n := len(c.Node(1).Agent.View().Nodes()); n != 4 {
			t.Errorf("%d nodes, want 4", n)
		}
	})
}

// A captured join request contains the token's secret. Once the token is used up, the request is valid only for the original
// machine, whose private keys it does not contain.
func TestCapturedJoinIsGoodForNobodyElse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		token, err := pki.ParseJoinToken(c.oneUse())
		if err != nil {
			t.Fatal(err)
		}
		dir, err := pki.OpenDir(t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		victim, err := dir.Prepare(token.ID(), time.Now())
		if err != nil {
			t.Fatal(err)
		}
		csr, err := victim.CSR()
		if err != nil {
			t.Fatal(err)
		}
		captured := pki.JoinRequest{
			Version: pki.JoinVersion, TokenID: token.ID(), Secret: secretOf(t, token), NodeID: victim.ID, Name: "victim", Class: peer.ClassServer,
			CSR: csr, SealKey: victim.SealKey.Public(), Advertise: "10.0.0.9:14747", Nonce: []byte{1}, Time: time.Now(), FeatureLevel: fsm.FeatureLevel,
		}
		thief, err := pki.NewSealKey(bytes.NewReader(bytes.Repeat([]byte{5}, 64)))
		if err != nil {
			t.Fatal(err)
		}
		ask := func(what string, want pki.JoinCode, change func(*pki.JoinRequest)) {
			t.Helper()
			r := captured
			change(&r)
			answer, code := c.ask(r)
			if code != want {
				t.Errorf("%s: %q, want %q", what, code, want)
			}
			if answer != nil {
				leaf, err := x509.ParseCertificate(answer.Chain[0])
				if err != nil || !leaf.PublicKey.(*ecdsa.PublicKey).Equal(victim.Key.Public()) {
					t.Errorf("%s: a certificate for another key, %v", what, err)
				}
			}
		}
		ask("the victim", "", func(*pki.JoinRequest) {})
		before := c.Node(1).Agent.View()
		ask("the same bytes", "", func(*pki.JoinRequest) {})
		ask("with a seal key of the thief's", pki.JoinNameTaken, func(r *pki.JoinRequest) { r.SealKey = thief.Public() })
		ask("as another node", pki.JoinUsedUp, func(r *pki.JoinRequest) { r.NodeID = "zzzzzzzzzzzzzzzz" })
		time.Sleep(time.Minute)
		ask("a minute later", pki.JoinClockSkew, func(*pki.JoinRequest) {})
		after := c.Node(1).Agent.View()
		if len(after.Nodes()) != len(before.Nodes()) || !bytes.Equal(after.Node(victim.ID).SealKey, victim.SealKey.Public()) {
			t.Error("the table of nodes has changed")
		}
		if uses := len(after.JoinToken(token.ID()).UsedBy); uses != 1 {
			t.Errorf("the token counts %d machines", uses)
		}
	})
}

// secretOf reads what a token's text begins with.
func secretOf(t *testing.T, token pki.JoinToken) []byte {
	t.Helper()
	text := token.Reveal()
	b, err := base32.StdEncoding.WithPadding(base32.NoPadding).DecodeString(strings.ToUpper(text[strings.LastIndex(text, "_")+1:]))
	if err != nil {
		t.Fatal(err)
	}
	return b[:20]
}

func (c *Cluster) oneUse() string {
	c.T.Helper()
	token, err := c.Node(1).API().CreateJoinToken(c.T.Context(), api.JoinTokenSpec{Uses: 1})
	if err != nil {
		c.T.Fatal(err)
	}
	return token.Token
}

// ask sends a request to the first node as it is.
func (c *Cluster) ask(r pki.JoinRequest) (*pki.JoinAnswer, pki.JoinCode) {
	c.T.Helper()
	raw, err := c.User.DialContext(c.T.Context(), "tcp", c.Node(1).Config.Cluster.Bind)
	if err != nil {
		c.T.Fatal(err)
	}
	defer raw.Close()
	conn := tls.Client(raw, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{string(transport.ProtoJoin)}})
	body, err := json.Marshal(r)
	if err != nil {
		c.T.Fatal(err)
	}
	if _, err := conn.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...)); err != nil {
		c.T.Fatal(err)
	}
	got, err := io.ReadAll(conn)
	var reply struct {
		Answer *pki.JoinAnswer
		Error  *pki.JoinError
	}
	if err != nil || len(got) < 4 || json.Unmarshal(got[4:], &reply) != nil {
		c.T.Fatalf("answer %q, %v", got, err)
	}
	if reply.Error != nil {
		return nil, reply.Error.Code
	}
	return reply.Answer, ""
}
