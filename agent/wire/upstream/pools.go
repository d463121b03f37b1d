package upstream

import (
	"maps"
	"sync"
)

// Pools has a Pool for each of many destinations, made when it is first asked for. It is safe for concurrent use.
type Pools[K comparable] struct {
	config func(K) Config

	mu     sync.Mutex
	pools  map[K]*Pool
	closed bool
}

// NewPools returns Pools without any.
func NewPools[K comparable](config func(K) Config) *Pools[K] {
	return &Pools[K]{config: config, pools: map[K]*Pool{}}
}

// To is the pool of one destination. After CloseAll it fails whoever uses it.
func (p *Pools[K]) To(key K) *Pool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pool, ok := p.pools[key]; ok {
		return pool
	}
	pool := NewPool(p.config(key))
	p.pools[key] = pool
	if p.closed {
		_ = pool.CloseAll() // returns nothing but nil
	}
	return pool
}

// All is a copy of the pools there are.
func (p *Pools[K]) All() map[K]*Pool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return maps.Clone(p.pools)
}

// Drop cuts the connections to the destinations for which gone says yes.
func (p *Pools[K]) Drop(gone func(K) bool) {
	p.mu.Lock()
	var cut []*Pool
	for key, pool := range p.pools {
		if gone(key) {
			cut = append(cut, pool)
			delete(p.pools, key)
		}
	}
	p.mu.Unlock()
	for _, pool := range cut {
		_ = pool.CloseAll() // returns nothing but nil
	}
}

// CloseAll cuts all connections, for good.
func (p *Pools[K]) CloseAll() {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	p.Drop(func(K) bool { return true })
}
