// Package memo keeps byte strings in memory by their hashes.
package memo

import (
	"crypto/sha256"
	"sync"
)

// entryOverhead is about the memory of an entry without its value.
const entryOverhead = 128

// Cache is a bounded map from hashes to values, which nobody may change. It is safe for concurrent use, and the zero value is empty.
type Cache struct {
	mu     sync.Mutex
	values map[[sha256.Size]byte][]byte
	size   int
}

// Get returns the value of a key, or nil.
func (c *Cache) Get(key [sha256.Size]byte) []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.values[key]
}

// Add stores a value, and keeps the cache within limit bytes. It makes room by dropping arbitrary entries, since those in use soon come
// back.
func (c *Cache) Add(key [sha256.Size]byte, value []byte, limit int) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.values == nil {
		c.values = map[[sha256.Size]byte][]byte{}
	} else if c.values[key] != nil { // Another goroutine has added it at the same time.
		return
	}

	c.size += len(value) + entryOverhead
	for old, v := range c.values {
		if c.size <= limit {
			break
		}
		c.size -= len(v) + entryOverhead
		delete(c.values, old)
	}
	c.values[key] = value
}
