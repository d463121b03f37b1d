// Package statetest provides a seeded cluster state for the tests of the admin API.
package statetest

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"encoding/binary"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// The nodes that Seed creates: alpha, beta and the edge node gamma.
const (
	N1 = peer.ID("aaaaaaaaaaaaaaab")
	N2 = peer.ID("aaaaaaaaaaaaaaac")
	N3 = peer.ID("aaaaaaaaaaaaaaad")
)

// Epoch returns the time at which the tests' clock starts.
func Epoch() time.Time { return time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC) }

// State is a real state machine with a manual clock. Its methods are safe for concurrent use.
type State struct {
	FSM     *fsm.FSM
	Applied int // number of commands applied

	mu  sync.Mutex
	now time.Time
}

// New returns an empty state whose clock shows Epoch.
func New() *State { return &State{FSM: fsm.New(fsm.Options{}), now: Epoch()} }

// Now returns the time on the manual clock.
func (tr *State) Now() time.Time {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	return tr.now
}

// Advance moves the clock by d.
func (tr *State) Advance(d time.Duration) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.now = tr.now.Add(d)
}

// Apply applies a proposal as one log entry.
func (tr *State) Apply(p fsm.Proposal) (fsm.Result, error) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if p.ID == (fsm.CommandID{}) {
		rand.Read(p.ID[:])
	}
	cmd, err := fsm.Encode(p.Command)
	if err != nil {
		return fsm.Result{}, err
	}
	b, err := fsm.EncodeEntry(fsm.Entry{
		Now: fsm.StampOf(tr.now), Items: []fsm.Item{{ID: p.ID, Known: p.Known, Actor: p.Actor, Command: cmd}},
	})
	if err != nil {
		return fsm.Result{}, err
	}
	out, err := tr.FSM.Apply(b)
	if err != nil {
		return fsm.Result{}, err
	}
	tr.Applied++
	return out[0], nil
}

// Must applies a command as the leader itself.
func (tr *State) Must(t testing.TB, c fsm.Command) fsm.Result {
	t.Helper()
	r, err := tr.Apply(fsm.Proposal{Actor: fsm.Actor{Kind: fsm.ActorNode, ID: string(N1)}, Known: tr.FSM.View().Revision(), Command: c})
	if err == nil {
		err = r.Err()
	}
	if err != nil {
		t.Fatalf("apply %T: %v", c, err)
	}
	return r
}

// FillMemory applies enough commands to evict the earlier ones from the state's table of remembered results.
func (tr *State) FillMemory(t *testing.T) {
	t.Helper()
	cmd, err := fsm.Encode(&fsm.RemoveTask{Name: "none"})
	if err != nil {
		t.Fatal(err)
	}
	tr.mu.Lock()
	defer tr.mu.Unlock()
	for n := 0; n <= fsm.MemorySize; n += fsm.MaxEntryItems {
		items := make([]fsm.Item, fsm.MaxEntryItems)
		for i := range items {
			items[i] = fsm.Item{Known: tr.FSM.View().Revision(), Command: cmd}
			binary.BigEndian.PutUint64(items[i].ID[:], uint64(n+i+1))
		}
		b, err := fsm.EncodeEntry(fsm.Entry{Now: fsm.StampOf(tr.now), Items: items})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := tr.FSM.Apply(b); err != nil {
			t.Fatal(err)
		}
	}
}

// Node returns a node with one engine, named builtin.
func Node(id peer.ID, name string, class peer.Class) fsm.Node {
	hash := sha256.Sum256([]byte(id))
	return fsm.Node{
		ID: id, Name: name, Class: class, Weight: 100, FeatureLevel: fsm.FeatureLevel, Addr: name + ":14747", Door: name + ":8080",
		KeyHash: hash[:], Engines: []string{"builtin"}, Version: "1.0.0",
	}
}

// Tokens are API tokens of the test cluster.
type Tokens struct{ Viewer, Operator, Admin, Expired, Revoked, Unknown string }

// Seed creates the cluster with its nodes, tokens, a rule and a task.
func (tr *State) Seed(t testing.TB) Tokens {
	t.Helper()
	draw := func() (pki.APIToken, []byte) {
		tok, err := pki.NewAPIToken(rand.Reader)
		if err != nil {
			t.Fatal(err)
		}
		h := tok.Hash()
		return tok, h[:]
	}
	admin, hash := draw()
	join, err := pki.NewJoinToken(rand.Reader, sha256.Sum256([]byte("ca")))
	if err != nil {
		t.Fatal(err)
	}
	joinHash := join.Hash()
	tr.Must(t, &fsm.InitCluster{
		UUID: "7e8d4b9c-5a53-4b1f-9a55-1f2b6a0f3c11", Name: "test", Root: []byte("ca"), Node: Node(N1, "alpha", peer.ClassServer),
		Token:     fsm.Token{ID: admin.ID(), Name: "first", Hash: hash, Role: fsm.RoleAdmin},
		JoinToken: fsm.JoinToken{ID: join.ID(), Hash: joinHash[:], Uses: 5, Expires: fsm.StampOf(tr.now.Add(time.Hour))},
	})
	tr.Must(t, &fsm.AdmitNode{TokenID: join.ID(), Node: Node(N2, "beta", peer.ClassServer)})
	tr.Must(t, &fsm.AdmitNode{TokenID: join.ID(), Node: Node(N3, "gamma", peer.ClassEdge)})
	tr.Must(t, &fsm.PutRule{Rule: fsm.Rule{Name: "sales", Resource: "sales*", Condition: "true", Priority: 100}})
	make := func(name string, role fsm.Role, expires fsm.Stamp) (string, string) {
		tok, hash := draw()
		tr.Must(t, &fsm.CreateToken{ID: tok.ID(), Name: name, Hash: hash, Role: role, Expires: expires})
		return tok.ID(), tok.Reveal()
	}
	out := Tokens{Admin: admin.Reveal()}
	_, out.Viewer = make("viewer", fsm.RoleViewer, 0)
	_, out.Operator = make("operator", fsm.RoleOperator, 0)
	_, out.Expired = make("expired", fsm.RoleAdmin, fsm.StampOf(tr.now.Add(time.Second)))
	id, revoked := make("revoked", fsm.RoleAdmin, 0)
	tr.Must(t, &fsm.RevokeToken{ID: id})
	out.Revoked = revoked
	unknown, _ := draw()
	out.Unknown = unknown.Reveal()
	tr.Must(t, &fsm.PutTask{
		Task: fsm.Task{Name: "sales", Document: "sales", Every: time.Hour, Attempts: 3, Timeout: time.Hour, CatchUp: time.Hour},
	})
	tr.now = tr.now.Add(time.Minute)
	return out
}

// IssueToken creates an API token, optionally with a scope.
func (tr *State) IssueToken(t testing.TB, role fsm.Role, documents, tags []string) string {
	t.Helper()
	tok, err := pki.NewAPIToken(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	hash := tok.Hash()
	tr.Must(t, &fsm.IssueToken{ID: tok.ID(), Name: string(role), Hash: hash[:], Role: role, Documents: documents, Tags: tags})
	return tok.Reveal()
}

// TokenID returns the ID in the text of an API token.
func TokenID(token string) string { return strings.Split(token, "_")[1] }

// ForgeToken makes a well-formed token with the ID of another and a different secret.
func ForgeToken(t testing.TB, token string) string {
	t.Helper()
	enc := base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)
	cut := strings.LastIndexByte(token, '_') + 1
	head := token[:cut]
	body, err := enc.DecodeString(token[cut:])
	if err != nil {
		t.Fatal(err)
	}
	secret := body[:len(body)-4]
	secret[0] ^= 1
	sum := sha256.Sum256(append([]byte("usher token check sum\x00"+head), secret...))
	return head + enc.EncodeToString(append(secret, sum[:4]...))
}
