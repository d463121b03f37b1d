// Package leaky provides the leaky buckets that limit failed sign-ins and HTTP/2 resets. They are safe for concurrent use.
package leaky

import (
	"maps"
	"net/netip"
	"sync"
	"time"
)

// Bucket is a counter that decreases over time. The zero value is empty.
type Bucket struct {
	mu    sync.Mutex
	level float64
	at    time.Time // when it had this level
}

// Add drains the bucket for the time since the last call, adds n, and returns the new level.
func (l *Bucket) Add(now time.Time, n, perSecond float64) float64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	if d := now.Sub(l.at); d > 0 {
		l.level = max(0, l.level-d.Seconds()*perSecond)
		l.at = now
	}
	l.level += n
	return l.level
}

// Buckets holds one bucket per address, up to maxBuckets. The zero value is empty.
type Buckets struct {
	mu     sync.Mutex
	byAddr map[netip.Addr]*Bucket
}

const maxBuckets = 1 << 16

// Add adds n to the bucket of addr and returns its level, which never exceeds most. The zero Addr is not counted.
func (l *Buckets) Add(addr netip.Addr, now time.Time, n, perSecond, most float64) float64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	k := l.byAddr[addr]
	switch {
	// A mere check (n == 0) creates no bucket. If the map is full, further addresses go unlimited rather than use more memory.
	case !addr.IsValid(), k == nil && (n == 0 || len(l.byAddr) >= maxBuckets):
		return 0
	case k == nil:
		if l.byAddr == nil {
			l.byAddr = map[netip.Addr]*Bucket{}
		}
		k = new(Bucket)
		l.byAddr[addr] = k
	}
	level := k.Add(now, n, perSecond)
	if level > most {
		level = k.Add(now, most-level, perSecond)
	}
	return level
}

// Sweep forgets the addresses whose buckets are empty, and returns how many remain.
func (l *Buckets) Sweep(now time.Time, perSecond float64) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.byAddr, func(_ netip.Addr, k *Bucket) bool { return k.Add(now, 0, perSecond) == 0 })
	return len(l.byAddr)
}
