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
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// Two machines use a single-use token at two different nodes simultaneously.
func TestSingleUseTokenAdmitsOneOfTwoConcurrentJoins(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		token := c.singleUseToken()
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
			t.Errorf("the joins returned %v and %v, want one success and one used-up token", first, second)
		}
		if n := len(c.Node(1).Agent.View().Nodes()); n != 4 {
			t.Errorf("%d nodes, want 4", n)
		}
	})
}

// As with usher join, only the join knows an address of the cluster: the agent's configuration has none.
func TestNodeThatJoinedWithAWrongAddressRecoversWhenItIsCorrected(t *testing.T) {
	t.Parallel()
	for name, wrong := range map[string]string{"unused": "10.0.0.99", "another node's": "10.0.0.2", "wrong port": "10.0.0.3:1"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := New(t, 2)
				n := c.Add()
				n.Config.Cluster.Advertise = wrong
				joining := n.Config
				joining.Cluster.Join = []string{c.Node(1).Host.IP()}
				_, err := setup.Join(t.Context(), joining, setup.JoinOptions{Token: c.join, Network: n.Host})
				testkit.OK(t, err)
				n.Start()
				time.Sleep(time.Minute)
				for range 10 {
					if s := statusAt(t, c.Node(1)); alarmIn(s, "node_failed/"+n.Name).ID == "" {
						t.Fatalf("while the address is wrong, the cluster warns %q, want node_failed", s.Warnings)
					}
					time.Sleep(5 * time.Second)
				}
				n.Stop()

				n.Config.Cluster.Advertise = n.Host.IP()
				n.Start()
				n.WaitReady()
				c.Settle()
				if got := c.Node(1).Agent.View().FindNode(n.Name).Addr; got != n.Config.Cluster.Bind {
					t.Errorf("after the restart, the cluster has the address %s, want %s", got, n.Config.Cluster.Bind)
				}
			})
		})
	}
}

// A captured join request contains the token's secret. Once the token is used up, the request is valid only for the original
// machine, whose private keys it does not contain.
func TestReplayedJoinRequestAdmitsNoOtherMachine(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		token, err := pki.ParseJoinToken(c.singleUseToken())
		testkit.OK(t, err)
		dir, err := pki.OpenDir(t.TempDir())
		testkit.OK(t, err)
		victim, err := dir.Prepare(token.ID(), time.Now())
		testkit.OK(t, err)
		csr, err := victim.CSR()
		testkit.OK(t, err)
		captured := pki.JoinRequest{
			Version: pki.JoinVersion, TokenID: token.ID(), Secret: secretOf(t, token), NodeID: victim.ID, Name: "victim",
			Class: peer.ClassServer, CSR: csr, SealKey: victim.SealKey.Public(), Advertise: "10.0.0.9:14747", Nonce: []byte{1},
			Time: time.Now(), FeatureLevel: fsm.FeatureLevel,
		}
		thief, err := pki.NewSealKey(bytes.NewReader(bytes.Repeat([]byte{5}, 64)))
		testkit.OK(t, err)
		ask := func(what string, want pki.JoinCode, change func(*pki.JoinRequest)) {
			t.Helper()
			r := captured
			change(&r)
			answer, code := c.sendJoinRequest(r)
			if code != want {
				t.Errorf("%s: %q, want %q", what, code, want)
			}
			if answer != nil {
				leaf, err := x509.ParseCertificate(answer.Chain[0])
				if err != nil || !leaf.PublicKey.(*ecdsa.PublicKey).Equal(victim.Key.Public()) {
					t.Errorf("%s: the certificate is unreadable (%v) or for another key, want the victim's", what, err)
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
			t.Error("the replays changed the node table, want no change")
		}
		if uses := len(after.JoinToken(token.ID()).UsedBy); uses != 1 {
			t.Errorf("the token was used by %d machines, want 1", uses)
		}
	})
}

// secretOf returns the secret that a token's text begins with.
func secretOf(t *testing.T, token pki.JoinToken) []byte {
	t.Helper()
	text := token.Reveal()
	b, err := base32.StdEncoding.WithPadding(base32.NoPadding).DecodeString(strings.ToUpper(text[strings.LastIndex(text, "_")+1:]))
	testkit.OK(t, err)
	return b[:20]
}

func (c *Cluster) singleUseToken() string {
	c.T.Helper()
	token, err := c.Node(1).API().CreateJoinToken(c.T.Context(), api.JoinTokenSpec{Uses: 1})
	testkit.OK(c.T, err)
	return token.Token
}

// sendJoinRequest sends a request to the first node unchanged.
func (c *Cluster) sendJoinRequest(r pki.JoinRequest) (*pki.JoinAnswer, pki.JoinCode) {
	c.T.Helper()
	raw, err := c.User.DialContext(c.T.Context(), "tcp", c.Node(1).Config.Cluster.Bind)
	testkit.OK(c.T, err)
	defer raw.Close()
	conn := tls.Client(raw, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{string(transport.ProtoJoin)}})
	body, err := json.Marshal(r)
	testkit.OK(c.T, err)
	_, err = conn.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...))
	testkit.OK(c.T, err)
	got, err := io.ReadAll(conn)
	var reply struct {
		Answer *pki.JoinAnswer
		Error  *pki.JoinError
	}
	if err != nil || len(got) < 4 || json.Unmarshal(got[4:], &reply) != nil {
		c.T.Fatalf("the join response is %q, %v; want a JSON frame", got, err)
	}
	if reply.Error != nil {
		return nil, reply.Error.Code
	}
	return reply.Answer, ""
}
