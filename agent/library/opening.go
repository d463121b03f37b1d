package library

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
)

// ErrOpening means that this node keeps a replica of the library, but has not opened it yet. It wraps ErrNotHere.
var ErrOpening = fmt.Errorf("%w yet", ErrNotHere)

const (
	openingTimeout = 10 * time.Second // shorter than a command waits for a response
	openingPoll    = 50 * time.Millisecond
)

// awaitReplica is like replicaOf, but waits for a replica that is being opened, as it is just after the node's start.
func (l *Libraries) awaitReplica(ctx context.Context, id uint64) (*replica, error) {
	ctx, cancel := context.WithTimeout(ctx, openingTimeout)
	defer cancel()

	for {
		r, err := l.replicaOf(id)
		if !errors.Is(err, ErrOpening) || cadence.Sleep(ctx, openingPoll) != nil {
			return r, err
		}
	}
}

// shouldCarry reports whether the state says that this node keeps a replica of a library.
func (l *Libraries) shouldCarry(id uint64) bool {
	v := l.cfg.Node.View()
	row, self := v.LibraryByID(id), v.Node(l.cfg.Node.Self)
	if row == nil || self == nil {
		return false
	}

	_, own := l.cfg.Folders[row.Name]
	return Carries(row, self, own)
}
