package rest

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

// tokensOnly recognizes no sign-ins.
type tokensOnly struct{ SignIns }

func (tokensOnly) Check(fsm.View, string, time.Time) (Caller, string, bool) {
	return Caller{}, "", false
}

// viewBackend has only a state.
type viewBackend struct {
	Backend
	state *statetest.State
}

func (b viewBackend) View() fsm.View { return b.state.FSM.View() }

func newTestServer(tr *statetest.State) *Server {
	return New(Config{Backend: viewBackend{state: tr}, SignIns: tokensOnly{}, Now: tr.Now}, nil)
}

func checkToken(v fsm.View, text string, now time.Time) (Caller, string) {
	return new(tokenCache).check(v, text, now)
}

func TestOnlyValidTokensGetTheirRole(t *testing.T) {
	tr := statetest.New()
	tok := tr.Seed(t)
	cases := []struct {
		name, token, why string
		role             fsm.Role
	}{
		{"admin", tok.Admin, "", fsm.RoleAdmin},
		{"viewer", tok.Viewer, "", fsm.RoleViewer},
		{"white space around", " " + tok.Viewer + "\n", "", fsm.RoleViewer},
		{"empty", "", InvalidToken, ""},
		{"truncated", tok.Admin[:20], InvalidToken, ""},
		{"unknown", tok.Unknown, InvalidToken, ""},
		{"wrong secret", statetest.ForgeToken(t, tok.Admin), InvalidToken, ""},
		{"wrong secret of a revoked one", statetest.ForgeToken(t, tok.Revoked), InvalidToken, ""},
		{"revoked", tok.Revoked, expiredToken, ""},
		{"expired", tok.Expired, expiredToken, ""},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			who, why := checkToken(tr.FSM.View(), c.token, tr.Now())
			if why != c.why || who.Role != c.role {
				t.Errorf("checkToken = role %q and reason %q, want %q and %q", who.Role, why, c.role, c.why)
			}
			if who.Role != "" && who.Kind != fsm.ActorToken {
				t.Errorf("checkToken = kind %v, want a token", who.Kind)
			}
		})
	}
}

func TestFailureLimiterIsBoundedAndGroupsIPv6Networks(t *testing.T) {
	now := statetest.Epoch()
	l := newFailureLimiter(func() time.Time { return now })
	for i := range testtier.Size(maxFailingAddresses+100, 3*maxFailingAddresses) {
		a := netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)})
		l.count(netip.AddrPortFrom(a, 1).String())
		now = now.Add(time.Millisecond)
	}
	if len(l.table) > maxFailingAddresses {
		t.Errorf("the limiter keeps %d addresses, want at most %d", len(l.table), maxFailingAddresses)
	}
	for range MaxAuthFailures {
		l.count("[2001:db8::1]:5")
	}
	if l.count("[2001:db8::2]:5") == 0 {
		t.Error("another address in the same /64 is not limited, want one limit for both")
	}
	if l.count("[2001:db8:1::2]:5") != 0 {
		t.Error("an address in another /64 is limited, want a limit of its own")
	}
}

func FuzzToken(f *testing.F) {
	tr := statetest.New()
	tok := tr.Seed(f)
	for _, s := range []string{"", "Bearer", "Bearer " + tok.Unknown, "bearer  x", "Basic eDp5", tok.Admin, "Bearer usht_aaaaaaaa_"} {
		f.Add(s)
	}
	v, now := tr.FSM.View(), tr.Now()
	good := map[string]bool{tok.Admin: true, tok.Viewer: true, tok.Operator: true}
	f.Fuzz(func(t *testing.T, header string) {
		text, given := Bearer(http.Header{"Authorization": {header}})
		if !given {
			t.Fatalf("Bearer(%q) reports no header, want it found", header)
		}
		if _, why := checkToken(v, text, now); why == "" && !good[strings.TrimSpace(text)] {
			t.Fatalf("checkToken accepted the header %q, want a refusal", header)
		}
	})
}

// TestCachedTokensAreRechecked checks that a cached token is refused as soon as the state says so,
// and that the cache is bounded.
func TestCachedTokensAreRechecked(t *testing.T) {
	tr := statetest.New()
	tok := tr.Seed(t)
	var k tokenCache
	who, why := k.check(tr.FSM.View(), tok.Viewer, tr.Now())
	if why != "" || len(k.proofs) != 1 {
		t.Fatalf("the first check = %q with %d cached proofs, want success and 1", why, len(k.proofs))
	}
	if again, why := k.check(tr.FSM.View(), tok.Viewer, tr.Now()); why != "" || again != who {
		t.Fatalf("the second check = %+v, %q; want %+v", again, why, who)
	}
	if _, why := k.check(fsm.New(fsm.Options{}).View(), tok.Viewer, tr.Now()); why != InvalidToken {
		t.Errorf("check against a state without the token = %q, want InvalidToken", why)
	}
	if _, why := k.check(tr.FSM.View(), tok.Viewer+"a", tr.Now()); why != InvalidToken || len(k.proofs) != 1 {
		t.Errorf("check of a wrong token = %q with %d cached proofs, want InvalidToken and 1", why, len(k.proofs))
	}
	for i := range maxCachedTokens + 10 {
		k.add([32]byte{1, byte(i), byte(i >> 8)}, TokenProof{})
	}
	if len(k.proofs) > maxCachedTokens {
		t.Errorf("the cache has %d proofs, want at most %d", len(k.proofs), maxCachedTokens)
	}
}

var mutations = flag.Int("mutations", testtier.Size(10_000, 1_000_000), "how many modified tokens TestModifiedTokensAreRefused tries")

// TestModifiedTokensAreRefused tries tokens with random changes, such as typos and truncation. It skips changes that only add
// surrounding white space, which the server deliberately ignores.
func TestModifiedTokensAreRefused(t *testing.T) {
	tr := statetest.New()
	tok := tr.Seed(t)
	good := []string{tok.Viewer, tok.Admin, tr.IssueToken(t, fsm.RoleRunner, []string{"sales*"}, nil)}
	v, now := tr.FSM.View(), tr.Now()
	isGood := map[string]bool{}
	k := new(tokenCache)
	for _, tok := range good {
		if _, why := k.check(v, tok, now); why != "" {
			t.Fatalf("check of a valid token = %q, want success", why)
		}
		isGood[tok] = true
	}
	random := rand.New(rand.NewPCG(1, 2))
	for tried := 0; tried < *mutations; {
		text := mutated(random, good)
		if isGood[strings.TrimSpace(text)] {
			continue
		}
		if tried++; !refusedBy(k, v, text, now) {
			t.Fatalf("check accepted %q, a mutation of one of %q, want a refusal", text, good)
		}
	}
	if len(k.proofs) != len(good) {
		t.Errorf("the cache has %d proofs, want %d", len(k.proofs), len(good))
	}
}

func refusedBy(k *tokenCache, v fsm.View, text string, now time.Time) bool {
	who, why := k.check(v, text, now)
	return why != "" && who == Caller{}
}

// mutated picks one of the valid tokens and applies one to three random changes.
func mutated(random *rand.Rand, good []string) string {
	const letters = "abcdefghijklmnopqrstuvwxyz234567"
	b := []byte(good[random.IntN(len(good))])
	for range 1 + random.IntN(3) {
		if len(b) == 0 {
			break
		}
		i, j := random.IntN(len(b)), random.IntN(len(b))
		switch random.IntN(12) {
		case 0:
			b[i] ^= 1 << random.IntN(8)
		case 1:
			b[i], b[j] = b[j], b[i]
		case 2:
			b = b[:i]
		case 3:
			b = b[i:]
		case 4:
			b[i] = strings.ToUpper(string(b[i : i+1]))[0]
		case 5:
			b = []byte(strings.ToUpper(string(b)))
		case 6: // Change the unused bits at the end of the base32 text.
			b[len(b)-1] = letters[random.IntN(len(letters))]
		case 7:
			b[i] = letters[random.IntN(len(letters))]
		case 8:
			b = append([]byte([]string{"ushj_", "usht-", "USHT_", "usht__", "usht", ""}[random.IntN(6)]), b[min(5, len(b)):]...)
		case 9:
			b = append(b, good[random.IntN(len(good))]...)
		case 10: // Combine one token's ID with another's secret.
			b = append(b[:min(14, len(b))], good[random.IntN(len(good))][14:]...)
		case 11:
			b = append(b[:i:i], append([]byte([]string{" ", "\n", "=", "\x00", "_", "a"}[random.IntN(6)]), b[i:]...)...)
		}
	}
	return string(b)
}

func TestParseAddressKeepsOnlyTheIPAddress(t *testing.T) {
	for in, want := range map[string]string{"192.0.2.7": "192.0.2.7", "fe80::1%eth0": "fe80::1", "evil\nname": "", "": ""} {
		if got := parseAddress(in); got != want {
			t.Errorf("parseAddress(%q) = %q, want %q", in, got, want)
		}
	}
}

func TestRecordingATokenUseAllocatesNothing(t *testing.T) {
	var u tokenUses
	u.record("id", "192.0.2.7", statetest.Epoch())
	if n := testing.AllocsPerRun(100, func() { u.record("id", "192.0.2.7", statetest.Epoch()) }); n > 0 {
		t.Errorf("record allocates %v times, want 0", n)
	}
}

func TestNodeForgetsTokenUsesOnceTheStateHasThem(t *testing.T) {
	tr := statetest.New()
	var u tokenUses
	u.record(statetest.TokenID(tr.Seed(t).Viewer), "192.0.2.7", tr.Now())
	u.record("unknown", "192.0.2.7", tr.Now())
	for want := 1; want >= 0; want-- {
		uses := u.pending(tr.FSM.View(), 0)
		if len(uses) != want || len(u.last) != want {
			t.Errorf("%d uses are pending and %d are kept, want %d", len(uses), len(u.last), want)
		}
		tr.Must(t, &fsm.NoteUses{Node: statetest.N2, Uses: uses})
	}
}

func TestClientsBehindNAT64AreLimitedSeparately(t *testing.T) {
	if limitedAddress("[64:ff9b::192.0.2.1]:1") == limitedAddress("[64:ff9b::192.0.2.2]:1") {
		t.Error("limitedAddress is equal for two clients behind NAT64, want it to differ")
	}
}

func TestOnlyListedNetworksAndLoopbackAreAllowed(t *testing.T) {
	office := fsm.Networks("192.0.2.0/24,2001:db8::/32")
	for remote, want := range map[string]bool{
		"192.0.2.7:1": true, "[::ffff:192.0.2.7]:1": true, "[2001:db8::7%eth0]:1": true,
		"127.0.0.9:1": true, "[::1]:1": true, "[::ffff:127.0.0.1]:1": true,
		"192.0.3.7:1": false, "[2001:db9::1]:1": false, "@": false, "": false,
	} {
		if addressAllowed(office, remote, false) != want {
			t.Errorf("addressAllowed(%q) = %v, want %v", remote, !want, want)
		}
		if !addressAllowed(nil, remote, false) {
			t.Errorf("addressAllowed(%q) without a list = false, want true", remote)
		}
	}
}

// The check must not allocate, because it runs for every request over TCP.
func TestNetworkAllowedAllocatesNothing(t *testing.T) {
	tr := statetest.New()
	tr.Seed(t)
	tr.Must(t, &fsm.SetSetting{Key: "api.allow_networks", Value: "192.0.2.0/24,2001:db8::/32"})
	s := newTestServer(tr)
	for _, remote := range []string{"192.0.2.7:1234", "[2001:db8::7]:1234"} {
		if n := testing.AllocsPerRun(100, func() {
			if !s.networkAllowed(remote, false) {
				t.Errorf("networkAllowed(%s) = false, want true", remote)
			}
		}); n != 0 {
			t.Errorf("networkAllowed(%s) allocates %v times, want 0", remote, n)
		}
	}
}

func TestRepeatedRefusalsAreLoggedOncePerMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &refusalLog{now: time.Now}
		kind := func(host int, status int) refusal {
			return refusal{netip.AddrFrom4([4]byte{192, 0, byte(host >> 8), byte(host)}), status, "x"}
		}
		lines := 0
		for range 1000 {
			for _, k := range []refusal{kind(1, 401), kind(1, 403), kind(2, 401)} {
				if r.add(k) {
					lines++
				}
			}
		}
		if lines != 3 {
			t.Errorf("add allows %d lines for three kinds of refusals, want 3", lines)
		}
		time.Sleep(RefusalWindow - 1)
		if got := r.omittedSince(); got != nil || r.add(kind(1, 401)) {
			t.Errorf("omittedSince within the minute = %v, want nil and no new line", got)
		}
		time.Sleep(time.Nanosecond)
		want := []omittedRefusals{{kind(1, 403), 999}, {kind(1, 401), 1000}, {kind(2, 401), 999}}
		less := cmpopts.SortSlices(func(a, b omittedRefusals) bool { return fmt.Sprint(a) < fmt.Sprint(b) })
		opts := cmp.Options{less, cmp.AllowUnexported(omittedRefusals{}, refusal{}), cmpopts.EquateComparable(netip.Addr{})}
		if diff := cmp.Diff(want, r.omittedSince(), opts); diff != "" {
			t.Errorf("omittedSince differs (-want +got):\n%s", diff)
		}
		if !r.add(kind(1, 401)) || r.add(kind(1, 401)) {
			t.Error("add in the next minute does not allow exactly one line, want the first only")
		}
		for host := range 10 * maxRefusalKinds { // many different addresses
			r.add(kind(host+9, 401))
		}
		time.Sleep(RefusalWindow)
		if got := r.omittedSince(); len(got) != 2 || !slices.Contains(got, omittedRefusals{count: 9*maxRefusalKinds + 1}) {
			t.Errorf("omittedSince after many addresses = %v, want two entries, one of them for the overflow", got)
		}
		if got := r.omittedSince(); got != nil {
			t.Errorf("a second omittedSince = %v, want nil", got)
		}
	})
}
