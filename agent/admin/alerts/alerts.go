// Package alerts notifies receivers when warnings begin and end.
//
//	the leader's warnings --+
//	                        +--> tracker --> fsm.Alert --> one lane per receiver --> fsm.Progress
//	each node's report -----+
//
// The leader commits a change before sending it, and commits a receiver's progress afterwards, so delivery is at least once and in
// order. Without a quorum nothing can be committed. One node then reports the outage directly, and hands its record to the next
// leader. Decision 0061 gives the reasons.
package alerts

import (
	"context"
	"sync"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/egress"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
)

// Deps holds the dependencies of this package, which admin.Config describes.
type Deps struct {
	Overview   *overview.Service
	Backend    rest.Backend
	Peers      *rpc.Client
	Egress     *egress.Guard
	Seal       func(name string, plain []byte) (keyID uint64, sealed []byte, err error)
	Open       func(name string) ([]byte, error)
	OutageFile string
	Log        zerolog.Logger
}

type proposeFunc = func(context.Context, fsm.Command) (fsm.Result, error)

// Service tracks and delivers alerts. It is safe for concurrent use.
type Service struct {
	Deps
	signIns signInGate

	mu       sync.Mutex
	contact  time.Time // when this node last had a leader, or else when it started
	steady   time.Time // since when this node has had a leader, apart from ordinary elections
	outage   fsm.Alert // a loss of the quorum that is not recorded in the cluster's state yet; Key is empty if there is none
	restored bool      // outage was read from disk, so it may describe an outage that has ended
}

// New returns a Service, which is idle until Watch and Lead are called.
func New(d Deps) *Service {
	h := &Service{Deps: d, signIns: make(signInGate, 1), contact: time.Now(), steady: time.Now()}
	h.signIns <- refusedSignIn{}
	return h
}

const tick = time.Second

// every calls f immediately and then with a pause between calls, until ctx ends.
func every(ctx context.Context, pause time.Duration, f func()) {
	for ctx.Err() == nil {
		f()
		_ = cadence.Sleep(ctx, pause)
	}
}
