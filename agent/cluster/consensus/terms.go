package consensus

import (
	"context"
	"sync"
)

// terms turns Raft's leadership notifications into contexts. Raft's own LeaderCh keeps only the latest change, whereas here every
// lost term cancels its context, even if it was won and lost between two checks.
type terms struct {
	mu      sync.Mutex
	present term
	cancel  context.CancelFunc
	changed broadcast
}

// term is a Raft term in which this node is the leader.
type term struct {
	ctx    context.Context // canceled when leadership is lost; nil if this node is not the leader
	number uint64
	ready  chan struct{} // closed when all entries of earlier terms have been applied locally
}

func (t term) isReady() bool {
	select {
	case <-t.ready:
		return true
	default:
		return false
	}
}

// set ends the current term, if any, and begins a new one if leads is true.
func (t *terms) set(leads bool, number uint64) term {
	t.mu.Lock()
	if t.cancel != nil {
		t.cancel()
		t.present, t.cancel = term{}, nil
	}
	if leads {
		t.present = term{number: number, ready: make(chan struct{})}
		t.present.ctx, t.cancel = context.WithCancel(context.Background())
	}
	now := t.present
	t.mu.Unlock()
	t.changed.wake()
	return now
}

func (t *terms) now() term {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.present
}
