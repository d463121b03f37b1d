package builtin

import (
	"hash/maphash"
	"strings"
)

// texts holds a column's distinct strings, indexed by code in order of first appearance. They share one allocation, because a
// column may have tens of millions.
type texts struct {
	all  string
	ends []uint32 // end offset of each string within the field all
}

func (t *texts) len() int { return len(t.ends) }

func (t *texts) at(code uint32) string {
	from := uint32(0)
	if code > 0 {
		from = t.ends[code-1]
	}
	return t.all[from:t.ends[code]]
}

// memory returns the memory usage in bytes.
func (t *texts) memory() int64 { return int64(len(t.all)) + 4*int64(len(t.ends)) }

// maxTexts is the maximum total size of a column's distinct strings in bytes.
const maxTexts = 1<<32 - 1

// textsBuilder collects distinct texts.
type textsBuilder struct {
	texts
	b     strings.Builder
	seed  maphash.Seed
	slots []uint32 // open-addressing hash table of code+1, where 0 is free; its length is a power of two
}

func newTextsBuilder() *textsBuilder {
	return &textsBuilder{seed: maphash.MakeSeed(), slots: make([]uint32, 16)}
}

// code returns the code of s, adding s if it is new. It returns false if that would exceed maxTexts.
func (t *textsBuilder) code(s string) (uint32, bool) {
	slot := t.find(s)
	if code := t.slots[slot]; code != 0 {
		return code - 1, true
	}
	if t.b.Len()+len(s) > maxTexts {
		return 0, false
	}
	t.b.WriteString(s)
	t.all = t.b.String() // no copy
	t.ends = append(t.ends, uint32(len(t.all)))
	code := uint32(len(t.ends))
	t.slots[slot] = code
	if len(t.ends) > len(t.slots)/4*3 {
		t.grow()
	}
	return code - 1, true
}

// find returns the slot that holds s, or the free slot where s belongs.
func (t *textsBuilder) find(s string) int {
	mask := len(t.slots) - 1
	i := int(maphash.String(t.seed, s)) & mask //nolint:gosec // the mask makes it a slot
	for t.slots[i] != 0 && t.at(t.slots[i]-1) != s {
		i = (i + 1) & mask
	}
	return i
}

func (t *textsBuilder) grow() {
	t.slots = make([]uint32, 2*len(t.slots))
	for code := range t.ends {
		t.slots[t.find(t.at(uint32(code)))] = uint32(code) + 1
	}
}
