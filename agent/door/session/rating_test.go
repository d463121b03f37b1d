package session

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

func TestEngineFailureIsConfirmedOnlyIfSeveralUsersGetErrors(t *testing.T) {
	same := func(*Claim, int) {}
	for _, c := range []struct {
		name   string
		status int
		vary   func(c *Claim, i int)
		want   peer.Failures
	}{
		{"missing pages of one address", 404, same, peer.FailuresSuspected},
		{"missing pages of one IPv6 network", 404,
			func(c *Claim, i int) { c.Client = netip.MustParseAddr(fmt.Sprint("2001:db8::", i)) }, peer.FailuresSuspected},
		{"missing pages of many addresses", 410,
			func(c *Claim, i int) { c.Client = netip.MustParseAddr(fmt.Sprint("192.0.2.", i)) }, peer.FailuresConfirmed},
		{"errors of one known user", 500, func(c *Claim, _ int) { c.User = "ada" }, peer.FailuresSuspected},
		{"errors of anonymous users behind one address", 503, same, peer.FailuresSuspected},
		{"errors of many addresses", 500,
			func(c *Claim, i int) { c.Client = netip.MustParseAddr(fmt.Sprint("192.0.2.", i)) }, peer.FailuresConfirmed},
		{"rate limit of one address", 429, same, peer.FailuresSuspected},
		{"rate limit of many addresses", 429,
			func(c *Claim, i int) { c.Client = netip.MustParseAddr(fmt.Sprint("192.0.2.", i)) }, peer.FailuresConfirmed},
		{"refusals", 403, same, peer.FailuresNone},
		{"monitors", 404, func(c *Claim, _ int) { c.Need = Transient }, peer.FailuresNone},
		{"client keys", 500, func(c *Claim, _ int) { c.Open = OpenKey }, peer.FailuresNone},
	} {
		now := time.Unix(1_800_000_000, 0)
		e := newTestEngine(&stubEngine{health: peer.Healthy})
		o := newTestOwner(e, func() time.Time { return now })
		for i := range 8 {
			claim := Claim{Session: ID{byte(i)}, Engine: "app", Open: OpenNew, Client: netip.MustParseAddr("192.0.2.99")}
			c.vary(&claim, i)
			l, f := o.BeginRequest(t.Context(), claim)
			if f != nil {
				t.Fatalf("%s: BeginRequest = %+v, want a lease", c.name, f)
			}
			l.RateEngine(claim, c.status)
			l.End()
		}
		if got := e.Work.Read(now.UnixNano()).Failures; got != c.want {
			t.Errorf("%s: failure level %d, want %d", c.name, got, c.want)
		}
	}
}
