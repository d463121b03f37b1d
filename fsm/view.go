package fsm

import (
	"crypto/sha256"
	"encoding/hex"
	"iter"
	"net/netip"
	"strings"
	"time"

	"github.com/hashicorp/go-memdb"

	"github.com/ushercluster/usher/fsm/peer"
)

// View is the state at one revision: immutable, safe for concurrent use and to
// keep. Rows that it returns are shared and must not be changed.
type View struct {
	txn    *memdb.Txn
	log    journal
	rev    uint64
	now    Stamp
	chain  [32]byte
	newer  <-chan struct{}
	cached bool
	own    []Pair // an application's setting overrides; see For

	lastChanges *lastChanges
	tasks       taskList
}

// Revision counts the commands that led to this state.
func (v View) Revision() uint64 { return v.rev }

// At returns the state's time, which is the leader's timestamp on the last command.
func (v View) At() time.Time { return v.now.Time() }

// Cached reports whether the view was read from state.cache and holds a part of
// the tables only.
func (v View) Cached() bool { return v.cached }

// WithNewer returns a copy of the view with a different Newer channel. This lets a cached view signal when the live state
// supersedes it.
func (v View) WithNewer(newer <-chan struct{}) View {
	v.newer = newer
	return v
}

// Newer returns a channel that is closed when a newer view is published.
func (v View) Newer() <-chan struct{} { return v.newer }

// Hash returns a hash of the whole state. It is equal on nodes that applied the same commands.
func (v View) Hash() string { return hex.EncodeToString(v.hash()) }

func (v View) hash() []byte {
	h := sha256.New()
	h.Write(v.chain[:])
	w := newRowWriter(h)
	for _, t := range tables() {
		for row := range v.rows(t) {
			w.row(t.number, row)
		}
	}
	if w.err != nil {
		panic(w.err) // encoding a row that was decoded here cannot fail
	}
	return h.Sum(nil)
}

// rows iterates over a table in key order.
func (v View) rows(t table) iter.Seq[any] {
	if t.key != nil {
		return each[any](v.txn, t.name)
	}
	return func(yield func(any) bool) {
		for row := range v.log.from(0) {
			if !yield(row) {
				return
			}
		}
	}
}

// Rows counts the rows of each table.
func (v View) Rows() map[string]int {
	out := map[string]int{}
	for _, t := range tables() {
		n := 0
		for range v.rows(t) {
			n++
		}
		out[t.name] = n
	}
	return out
}

// Cluster returns the cluster's row, or nil if there is no state yet.
func (v View) Cluster() *Cluster { return get[*Cluster](v.txn, tableCluster, "cluster") }

// TrimActor drops the caller's address if some node may be too old to decode it.
func (v View) TrimActor(a Actor) Actor {
	if c := v.Cluster(); a.From != "" && (c == nil || c.FeatureLevel < levelAccess) {
		a.From = ""
	}
	return a
}

// Node returns a node, or nil.
func (v View) Node(id peer.ID) *Node { return get[*Node](v.txn, tableNodes, string(id)) }

// Nodes returns all members, sorted by ID.
func (v View) Nodes() []*Node { return all[*Node](v.txn, tableNodes) }

// FindNode returns the node with the given name, ID, or unique ID prefix of at least four characters, or nil.
func (v View) FindNode(s string) *Node {
	if n := v.Node(peer.ID(s)); n != nil {
		return n
	}
	raw, err := v.txn.First(tableNodes, indexName, strings.ToLower(s))
	if err != nil {
		panic(err)
	}
	if n, ok := raw.(*Node); ok {
		return n
	}
	var found *Node
	for _, n := range v.Nodes() {
		if len(s) >= 4 && strings.HasPrefix(string(n.ID), s) {
			if found != nil {
				return nil
			}
			found = n
		}
	}
	return found
}

// Removed reports whether the node was removed from the cluster.
func (v View) Removed(id peer.ID) bool {
	return get[*Removed](v.txn, tableRemoved, string(id)) != nil
}

// RemovedNodes returns all nodes that were removed.
func (v View) RemovedNodes() []*Removed { return all[*Removed](v.txn, tableRemoved) }

// JoinToken returns a join token, or nil.
func (v View) JoinToken(id string) *JoinToken {
	return get[*JoinToken](v.txn, tableJoinTokens, id)
}

// JoinTokens returns all join tokens.
func (v View) JoinTokens() []*JoinToken { return all[*JoinToken](v.txn, tableJoinTokens) }

// Token returns an API token, or nil.
func (v View) Token(id string) *Token { return get[*Token](v.txn, tableTokens, id) }

// Tokens returns all API tokens.
func (v View) Tokens() []*Token { return all[*Token](v.txn, tableTokens) }

// TokenUse returns the last use of a token, or nil if none is recorded.
func (v View) TokenUse(id string) *TokenUse { return get[*TokenUse](v.txn, tableUses, id) }

// Authority returns the progress of the latest CA replacement, or nil if there has been none.
func (v View) Authority() *Authority {
	return get[*Authority](v.txn, tableAuthority, tableAuthority)
}

// Credential returns the certificate details that a node last reported, or nil.
func (v View) Credential(id peer.ID) *Credential {
	return get[*Credential](v.txn, tableCredentials, string(id))
}

// DataKeys returns all data keys, oldest first.
func (v View) DataKeys() []*DataKey { return all[*DataKey](v.txn, tableDataKeys) }

// Secret returns a sealed secret, or nil.
func (v View) Secret(name string) *Secret { return get[*Secret](v.txn, tableSecrets, name) }

// Secrets returns the sealed secrets whose names start with prefix.
func (v View) Secrets(prefix string) []*Secret {
	var out []*Secret
	for s := range each[*Secret](v.txn, tableSecrets) {
		if strings.HasPrefix(s.Name, prefix) {
			out = append(out, s)
		}
	}
	return out
}

// Rule returns a rule, or nil.
func (v View) Rule(name string) *Rule { return get[*Rule](v.txn, tableRules, name) }

// Rules returns all rules, sorted by name.
func (v View) Rules() []*Rule { return all[*Rule](v.txn, tableRules) }

// Audit iterates over the audit rows at or after a revision, oldest first.
func (v View) Audit(from uint64) iter.Seq[*Audit] { return v.log.from(from) }

// AuditBefore iterates over the audit rows before a revision, newest first.
func (v View) AuditBefore(rev uint64) iter.Seq[*Audit] { return v.log.before(rev) }

// SettingRow returns the row of a setting, or nil if the setting is not set.
func (v View) SettingRow(key string) *Setting {
	return get[*Setting](v.txn, tableSettings, key)
}

// SettingRows returns the rows of all settings that are set.
func (v View) SettingRows() []*Setting { return all[*Setting](v.txn, tableSettings) }

// Networks parses the canonical value of a setting of type networks. It panics on invalid input.
func Networks(canonical string) []netip.Prefix {
	var out []netip.Prefix
	for _, text := range splitList(canonical) {
		out = append(out, Unmap(netip.MustParsePrefix(text)))
	}
	return out
}

// Unmap converts an IPv4-mapped IPv6 network, such as ::ffff:10.0.0.0/104, to IPv4. Addresses are compared in IPv4 form, and netip
// never matches an IPv4 address against an IPv6 prefix.
func Unmap(p netip.Prefix) netip.Prefix {
	if p.Addr().Is4In6() && p.Bits() >= 96 {
		return netip.PrefixFrom(p.Addr().Unmap(), p.Bits()-96)
	}
	return p
}
