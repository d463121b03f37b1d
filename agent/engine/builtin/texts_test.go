package builtin

import (
	"strconv"
	"testing"
)

func TestTexts(t *testing.T) {
	b := newTextsBuilder()
	const n = 10_000
	for range 2 {
		for i := range n {
			if code, ok := b.code(strconv.Itoa(i % (n - 1))); !ok || int(code) != i%(n-1) {
				t.Fatalf("%d has the code %d", i, code)
			}
		}
	}
	if b.len() != n-1 || b.at(0) != "0" || b.at(n-2) != strconv.Itoa(n-2) {
		t.Errorf("%d texts, %q to %q", b.len(), b.at(0), b.at(n-2))
	}
	if code, _ := b.code(""); b.at(code) != "" || code != n-1 {
		t.Errorf("nothing has the code %d and is %q", code, b.at(code))
	}
}

// TestTextsMemory limits the memory overhead per distinct string, because a column may have tens of millions.
func TestTextsMemory(t *testing.T) {
	b := newTextsBuilder()
	const n = 1 << 18
	for i := range n {
		b.code(strconv.Itoa(i))
	}
	held := cap(b.ends)*4 + len(b.slots)*4 + b.b.Cap()
	if each := float64(held)/n - float64(len(b.all))/n; each > 24 {
		t.Errorf("%.0f bytes for each text beyond its own", each)
	}
}
