package autopilot

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/auth/assertion"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/fsm"
)

func TestPlanAssertionKeys(t *testing.T) {
	const day = 24 * time.Hour
	now := fsm.StampOf(time.Unix(1_800_000_000, 0))
	ring := func(ages ...time.Duration) []vault.CookieKey {
		var keys []vault.CookieKey
		for i, age := range ages {
			keys = append(keys, vault.CookieKey{Number: uint64(i + 1), Name: "ring", Made: now.Add(-age), Born: uint64(i + 1)})
		}
		return keys
	}
	certified := func(numbers ...uint64) []vault.CookieKey {
		var keys []vault.CookieKey
		for _, n := range numbers {
			keys = append(keys, vault.CookieKey{Number: n, Name: "certified", Made: now.Add(-900 * day)})
		}
		return keys
	}
	for _, c := range []struct {
		name            string
		needs           assertion.Needs
		ring, certified []vault.CookieKey
		removedAt       uint64
		add, remove     string
	}{
		{name: "nobody needs any"},
		{name: "the first that engines read", needs: assertion.Needs{Ring: true}, add: "assertion-key/0001"},
		{name: "it is there", needs: assertion.Needs{Ring: true}, ring: ring(day)},
		{name: "a week old", needs: assertion.Needs{Ring: true}, ring: ring(7 * day), add: "assertion-key/0002"},
		{name: "a removed server has it", needs: assertion.Needs{Ring: true}, ring: ring(day), removedAt: 2, add: "assertion-key/0002"},
		{name: "the next one signs", needs: assertion.Needs{Ring: true}, ring: ring(8*day, 3*time.Hour)},
		{name: "no token of the old one is left", needs: assertion.Needs{Ring: true}, ring: ring(8*day, 4*time.Hour), remove: "ring"},
		{name: "nobody reads them any more", ring: ring(day), remove: "ring"},
		{name: "the first certificate", needs: assertion.Needs{Certificates: []uint64{1}}, add: "assertion-certificate/0001"},
		{name: "the next one, in time", needs: assertion.Needs{Certificates: []uint64{1}}, certified: certified(1), add: "assertion-certificate/0002"},
		{name: "they stay for years", needs: assertion.Needs{Certificates: []uint64{1}}, certified: certified(1, 2), removedAt: 9},
		{name: "the one before stays", needs: assertion.Needs{Certificates: []uint64{2}}, certified: certified(1, 2, 3)},
		{name: "older ones go", needs: assertion.Needs{Certificates: []uint64{3}}, certified: certified(1, 2, 3, 4), remove: "certified"},
		{name: "another application has the old one", needs: assertion.Needs{Certificates: []uint64{3, 1}}, certified: certified(1, 2, 3, 4)},
		{name: "identity is off for a while", certified: certified(1, 2)},
	} {
		add, remove := planAssertionKeys(c.needs, c.ring, c.certified, now, c.removedAt)
		removed := ""
		if remove != nil {
			removed = remove.Name
		}
		if add != c.add || removed != c.remove {
			t.Errorf("%s: add %q, remove %q, want %q and %q", c.name, add, removed, c.add, c.remove)
		}
	}
}
