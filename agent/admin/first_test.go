package admin

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"testing"
)

// TestFirstOf compares the result with sorting all rows and truncating them.
func TestFirstOf(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		f := topN[int]{limit: 1 + random.IntN(8), compare: cmp.Compare[int]}
		var all []int
		for range random.IntN(60) {
			all = append(all, random.IntN(40))
			f.add(all[len(all)-1])
		}
		if want := slices.Sorted(slices.Values(all))[:min(len(all), f.limit)]; !slices.Equal(f.sorted(), want) {
			t.Fatalf("the first %d of %v are %v", f.limit, all, f.sorted())
		}
	}
}
