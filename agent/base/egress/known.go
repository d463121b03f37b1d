package egress

import (
	"context"
	"errors"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// lookupPatience limits the lookup of a name whose last addresses are known, so that time is left to dial those.
const lookupPatience = time.Second

type resolver interface {
	LookupHost(ctx context.Context, host string) ([]string, error)
}

// Unreachable reports whether a dial has failed without any response from the destination: for want of an address, a route or time.
func Unreachable(err error) bool {
	_, noAddress := errors.AsType[*net.DNSError](err)
	noRoute := errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.ENETUNREACH)
	return noAddress || noRoute || errors.Is(err, os.ErrDeadlineExceeded)
}

// knownNames is a resolver that falls back on a name's last addresses. It is safe for concurrent use.
type knownNames struct {
	servers resolver
	last    sync.Map // a []string for each name
}

// LookupHost always asks the name servers first. If they say that the name does not exist, it forgets the addresses, because those may
// now belong to another machine.
func (k *knownNames) LookupHost(ctx context.Context, host string) ([]string, error) {
	last, isKnown := k.last.Load(host)
	if isKnown {
		limit := lookupPatience
		if end, ok := ctx.Deadline(); ok {
			limit = min(limit, time.Until(end)/2)
		}
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, limit)
		defer cancel()
	}
	found, err := k.servers.LookupHost(ctx, host)
	failure, _ := errors.AsType[*net.DNSError](err)
	switch {
	case err == nil:
		k.last.Store(host, found)
	case failure != nil && failure.IsNotFound:
		k.last.Delete(host)
	case isKnown:
		return last.([]string), nil
	}
	return found, err
}
