package egress

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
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
	silent  sync.Map // for each address and port, the time.Time when a dial last got no response
	used    sync.Map // for each name and port, the address that has last accepted a connection
}

// avoidFor is how long an address that has not responded is tried last.
const avoidFor = time.Minute

// sort puts the address first that was last used, because its machine has the users' work. It orders the others alike on all nodes, except
// that those which have recently not responded come last. It keeps the resolver's choice of the family, which depends on this machine's
// routes. It does nothing if k is nil.
func (k *knownNames) sort(addrs []string, host, port string) {
	if k == nil {
		return
	}

	prefers4 := netip.MustParseAddr(addrs[0]).Is4()
	used, _ := k.used.Load(net.JoinHostPort(host, port))
	rank := func(text string) (n int) {
		if at, ok := k.silent.Load(net.JoinHostPort(text, port)); ok && time.Since(at.(time.Time)) < avoidFor {
			n = 2
		} else if text == used {
			return -1
		}
		if netip.MustParseAddr(text).Is4() != prefers4 {
			n++
		}
		return n
	}
	slices.SortFunc(addrs, func(a, b string) int { return cmp.Or(rank(a)-rank(b), strings.Compare(a, b)) })
}

// note records the result of a dial to one of a name's addresses. It does nothing if k is nil.
func (k *knownNames) note(host, addr, port string, err error) {
	switch {
	case k == nil:
	case err == nil:
		k.silent.Delete(net.JoinHostPort(addr, port))
		k.used.Store(net.JoinHostPort(host, port), addr)
	case os.IsTimeout(err) || Unreachable(err):
		k.silent.Store(net.JoinHostPort(addr, port), time.Now())
	}
}

// KnownRivals returns the Rivals among the addresses that DialKnown has last found for a name.
func (g *Guard) KnownRivals(host string) []string {
	last, _ := g.known.last.Load(host)
	found, _ := last.([]string)
	return Rivals(found)
}

// Rivals returns the sorted addresses of a name that probably belong to different machines: several in one family, other than loopback.
func Rivals(found []string) (rivals []string) {
	byFamily := map[bool][]string{}
	for _, text := range found {
		if a, err := netip.ParseAddr(text); err == nil && !a.IsLoopback() {
			byFamily[a.Is4()] = append(byFamily[a.Is4()], text)
		}
	}

	for _, all := range byFamily {
		if all = slices.Compact(slices.Sorted(slices.Values(all))); len(all) > 1 {
			rivals = append(rivals, all...)
		}
	}
	return slices.Sorted(slices.Values(rivals))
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
