package memo

import "testing"

func TestCacheStaysWithinItsLimitAndKeepsTheNewestValue(t *testing.T) {
	const limit = 1 << 20
	var c Cache
	for i := range byte(30) {
		for range 2 {
			c.Add([32]byte{i}, append(make([]byte, limit/10), i), limit)
		}
		if v := c.Get([32]byte{i}); len(v) == 0 || v[len(v)-1] != i {
			t.Fatalf("the value %d is missing right after it was added", i)
		}
	}

	held := 0
	for _, v := range c.values {
		held += len(v) + entryOverhead
	}
	if held != c.size || held > limit || held < limit/2 {
		t.Errorf("the cache holds %d bytes and counts %d, want the same number, a little below %d", held, c.size, limit)
	}
}
