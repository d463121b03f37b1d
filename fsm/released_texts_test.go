package fsm

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"slices"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// A rejection is compared with a release by its code, because its text may have been reworded. But snapshots contain those texts, and
// below levelCodeHash so do the releases' hashes. These helpers put a release's texts into a state, so that everything else can still be
// compared exactly.

// applyWithTexts applies an entry, and replaces the text of each result by what textOf returns for it.
func applyWithTexts(t testing.TB, f *FSM, entry []byte, textOf func(i int, res Result) string) []Result {
	t.Helper()
	chain, before := f.mem.chain, f.rev
	results, err := f.Apply(entry)
	testkit.OK(t, err)

	for i, res := range results {
		text := textOf(i, res)
		if res.Code != "" && !res.Repeated {
			replaceText(f, res, text)
		}
	}

	if f.View().FeatureLevel() >= levelCodeHash {
		return results
	}
	for rev := before + 1; rev <= f.rev; rev++ {
		id, o := f.mem.ids[(rev-1)%MemorySize], f.mem.refused[rev]
		chain = sha256.Sum256(slices.Concat(chain[:], id[:], binary.BigEndian.AppendUint64(nil, rev), []byte(o.Code), []byte{0}, []byte(o.Message)))
	}
	f.mem.chain = chain
	return results
}

// replaceText changes the text that a state remembers for a rejection.
func replaceText(f *FSM, res Result, text string) {
	// A command that is too old to be applied is not remembered, and has the revision of another one.
	if f.mem.refused[res.Revision] != (outcome{res.Code, res.Message}) {
		return
	}

	f.mem.refused[res.Revision] = outcome{res.Code, text}
	for row := range each[*KeyedResult](f.View().txn, tableKeyed) {
		if row.Created == res.Revision {
			row.Message = text
		}
	}
}

// releasedHash returns what View.Hash returns in the releases, for a state whose entries applyWithTexts has applied.
func releasedHash(f *FSM) string {
	v := f.View()
	if v.FeatureLevel() >= levelCodeHash {
		return v.Hash()
	}

	h := sha256.New()
	h.Write(f.mem.chain[:])
	w := newRowWriter(h)
	for _, t := range tables() {
		for row := range v.rows(t) {
			w.row(t.number, row)
		}
	}
	return hex.EncodeToString(h.Sum(nil))
}
