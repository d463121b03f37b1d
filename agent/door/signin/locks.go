package signin

import (
	"context"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/door/peers"
)

// LocksPath is where a door says which of many accounts it has locked. A list of users thus costs one call for each door.
const LocksPath = peers.PathPrefix + "/locks"

// LocksRequest holds the AccountHash of each account, one after the other. A page of a list is far below peers.MaxCallBytes.
type LocksRequest struct {
	Accounts []byte `json:"accounts"`
}

// LocksResponse says how long each locked account must wait, by its position in the request.
type LocksResponse struct {
	Waits map[int]int64 `json:"wait_seconds"`
}

// ServeLocks serves another door's request for locks. It counts no attempt.
func (svc *Service) ServeLocks(q LocksRequest) (LocksResponse, error) {
	const size = len(AccountHash{})
	out, now := LocksResponse{map[int]int64{}}, svc.cfg.Now()
	for i := range len(q.Accounts) / size {
		if wait := svc.guesses.try(AccountHash(q.Accounts[i*size:]), now, true); wait > 0 {
			out.Waits[i] = int64(wait / time.Second)
		}
	}
	return out, nil
}

// Locks is LockedFor for many accounts, except that it ignores what a deputy has counted.
func (svc *Service) Locks(ctx context.Context, dir *peers.Directory, accounts []AccountHash) []time.Duration {
	ctx, cancel := context.WithTimeout(ctx, guessTime)
	defer cancel()

	var q LocksRequest
	for _, a := range accounts {
		q.Accounts = append(q.Accounts, a[:]...)
	}

	own, _ := svc.ServeLocks(q) // It never fails.
	responses := make(chan LocksResponse, len(dir.Nodes)+1)
	responses <- own

	var calls sync.WaitGroup
	for who := range dir.Nodes {
		if who == svc.cfg.Self || svc.cfg.Peers.IsLost(dir, who) {
			continue
		}
		calls.Go(func() {
			var r LocksResponse
			_ = svc.cfg.Peers.Call(ctx, who, LocksPath, q, &r) // Another door counts for each account too.
			responses <- r
		})
	}
	calls.Wait()
	close(responses)

	waits := make([]time.Duration, len(accounts))
	for r := range responses {
		for i := range waits {
			waits[i] = max(waits[i], time.Duration(r.Waits[i])*time.Second)
		}
	}
	return waits
}
