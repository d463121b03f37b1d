package upstream

import (
	"maps"
	"sync"
)

// Pools holds one Pool per destination, created on first use. It is safe for concurrent use.
type Pools[K comparable] struct {
	config func(K) Config

	mu     sync.Mutex
	pools  map[K]*Pool
	closed bool
}

// NewPools returns an empty set of pools. config supplies the Config for each new one.
func NewPools[K comparable](config func(K) Config) *Pools[K] {
	return &Pools[K]{config: config, pools: map[K]*Pool{}}
}

// To returns the pool for a destination. After CloseAll, the returned pool is closed.
func (p *Pools[K]) To(key K) *Pool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pool, ok := p.pools[key]; ok {
		return pool
	}
	pool := NewPool(p.config(key))
	p.pools[key] = pool
	if p.closed {
		_ = pool.CloseAll() // It never fails.
	}
	return pool
}

// All returns a snapshot of the existing pools.
func (p *Pools[K]) All() map[K]*Pool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return maps.Clone(p.pools)
}

// Drop removes the pools for which gone returns true, and closes all of their connections.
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
		_ = pool.CloseAll() // It never fails.
	}
}

// CloseAll permanently closes all pools and their connections.
func (p *Pools[K]) CloseAll() {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	p.Drop(func(K) bool { return true })
}
