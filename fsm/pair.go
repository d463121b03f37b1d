package fsm

import (
	"maps"
	"slices"
)

// ValuesOf converts pairs to a map. It returns nil if there are none.
func ValuesOf(pairs []Pair) map[string]string {
	if len(pairs) == 0 {
		return nil
	}
	out := make(map[string]string, len(pairs))
	for _, p := range pairs {
		out[p.Key] = p.Value
	}
	return out
}

// PairsOf converts a map to pairs, sorted by key.
func PairsOf(values map[string]string) []Pair {
	var out []Pair
	for _, key := range slices.Sorted(maps.Keys(values)) {
		out = append(out, Pair{Key: key, Value: values[key]})
	}
	return out
}

// Pair is a key and its value.
type Pair struct{ Key, Value string }
