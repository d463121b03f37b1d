package admin

import (
	"context"
	"crypto/sha256"
	"encoding/base32"
	"errors"
	"flag"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func checkToken(v fsm.View, text string, now time.Time) (caller, string) {
	return new(tokenCache).check(v, text, now)
}

// forgeToken makes a well-formed token with the ID of another and a different secret.
func forgeToken(t testing.TB, token string) string {
	t.Helper()
	enc := base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)
	cut := strings.LastIndexByte(token, '_') + 1
	head := token[:cut]
	body, err := enc.DecodeString(token[cut:])
	if err != nil {
		t.Fatal(err)
	}
	secret := body[:len(body)-4]
	secret[0] ^= 1
	sum := sha256.Sum256(append([]byte("usher token check sum\x00"+head), secret...))
	return head + enc.EncodeToString(append(secret, sum[:4]...))
}

func TestCheckToken(t *testing.T) {
	tr := newSharedState()
	tok := tr.seed(t)
	cases := []struct {
		name, token, why string
		role             fsm.Role
	}{
		{"admin", tok.admin, "", fsm.RoleAdmin},
		{"viewer", tok.viewer, "", fsm.RoleViewer},
		{"white space around", " " + tok.viewer + "\n", "", fsm.RoleViewer},
		{"empty", "", invalidToken, ""},
		{"truncated", tok.admin[:20], invalidToken, ""},
		{"unknown", tok.unknown, invalidToken, ""},
		{"wrong secret", forgeToken(t, tok.admin), invalidToken, ""},
		{"wrong secret of a revoked one", forgeToken(t, tok.revoked), invalidToken, ""},
		{"revoked", tok.revoked, expiredToken, ""},
		{"expired", tok.expired, expiredToken, ""},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			who, why := checkToken(tr.fsm.View(), c.token, tr.Now())
			if why != c.why || who.role != c.role {
				t.Errorf("role %q, why %q; want %q, %q", who.role, why, c.role, c.why)
			}
			if who.role != "" && who.kind != fsm.ActorToken {
				t.Errorf("kind %v", who.kind)
			}
		})
	}
}

func TestAuthorizationHeader(t *testing.T) { synctest.Test(t, testAuthorizationHeader) }

func testAuthorizationHeader(t *testing.T) {
	r := newTestCluster(t)
	cases := []struct {
		name, header string
		status       int
	}{
		{"bearer", "Bearer " + r.tok.viewer, 200},
		{"any case of the scheme", "bearer " + r.tok.viewer, 200},
		{"basic", "Basic " + r.tok.viewer, 401},
		{"bare token", r.tok.viewer, 401},
		{"two tokens", "Bearer " + r.tok.viewer + " " + r.tok.viewer, 401},
	}
	for _, c := range cases {
		runStep(t, c.name, func(t *testing.T) {
			got := r.do(context.Background(), n1, originTCP, request{method: "GET", path: "/v1/whoami", header: map[string]string{"Authorization": c.header}})
			if got.status != c.status {
				t.Errorf("status %d, want %d: %s", got.status, c.status, got.body)
			}
		})
	}
}

func TestTooManyWrongTokens(t *testing.T) { synctest.Test(t, testTooManyWrongTokens) }

func testTooManyWrongTokens(t *testing.T) {
	r := newTestCluster(t)
	ask := func(token string) reply {
		return r.do(context.Background(), n1, originTCP, request{method: "GET", path: "/v1/status", token: token})
	}
	for i := range maxAuthFailures {
		if got := ask(r.tok.unknown); got.status != http.StatusUnauthorized {
			t.Fatalf("guess %d: %d", i+1, got.status)
		}
	}
	got := ask(r.tok.unknown)
	if p := got.problem(t); got.status != http.StatusTooManyRequests || p.Code != api.CodeTooMany || got.header.Get("Retry-After") == "" {
		t.Fatalf("guess %d: %d %s", maxAuthFailures+1, got.status, got.body)
	}
	if got := ask(r.tok.viewer); got.status != http.StatusOK {
		t.Errorf("a right token after that: %d", got.status)
	}
	r.tr.advance(authFailureWindow)
	if got := ask(r.tok.unknown); got.status != http.StatusUnauthorized {
		t.Errorf("a minute later: %d", got.status)
	}
}

func TestLimiterIsBounded(t *testing.T) {
	now := epoch()
	l := newFailureLimiter(func() time.Time { return now })
	for i := range testtier.Size(maxFailingAddresses+100, 3*maxFailingAddresses) {
		a := netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)})
		l.count(netip.AddrPortFrom(a, 1).String())
		now = now.Add(time.Millisecond)
	}
	if len(l.table) > maxFailingAddresses {
		t.Errorf("%d addresses are kept", len(l.table))
	}
	for range maxAuthFailures {
		l.count("[2001:db8::1]:5")
	}
	if l.count("[2001:db8::2]:5") == 0 {
		t.Error("an address in the same /64 is counted apart")
	}
	if l.count("[2001:db8:1::2]:5") != 0 {
		t.Error("an address in another /64 is counted together")
	}
}

func TestRevokedWhileWaiting(t *testing.T) { synctest.Test(t, testRevokedWhileWaiting) }

func testRevokedWhileWaiting(t *testing.T) {
	r := newTestCluster(t)
	v := r.tr.fsm.View()
	who, _ := checkToken(v, r.tok.viewer, r.tr.Now())
	if err := who.checkStillValid(v, r.tr.Now()); err != nil {
		t.Fatal(err)
	}
	r.tr.must(t, &fsm.RevokeToken{ID: who.id})
	if err := who.checkStillValid(r.tr.fsm.View(), r.tr.Now()); err == nil {
		t.Error("a revoked token is let on")
	}
}

func TestMetricsAccess(t *testing.T) { synctest.Test(t, testMetricsAccess) }

func testMetricsAccess(t *testing.T) {
	r := newTestCluster(t)
	for token, want := range map[string]int{"": 401, r.tok.viewer: 200} {
		q := request{method: "GET", path: "/metrics", token: token}
		if got := r.do(t.Context(), n1, originTCP, q); got.status != want {
			t.Errorf("from another host: %d, want %d", got.status, want)
		}
		q.host = "127.0.0.1"
		if got := r.loopback(n1, q); got.status != want {
			t.Errorf("from loopback: %d, want %d", got.status, want)
		}
	}
}

func FuzzToken(f *testing.F) {
	tr := newSharedState()
	tok := tr.seed(f)
	for _, s := range []string{"", "Bearer", "Bearer " + tok.unknown, "bearer  x", "Basic eDp5", tok.admin, "Bearer usht_aaaaaaaa_"} {
		f.Add(s)
	}
	v, now := tr.fsm.View(), tr.Now()
	good := map[string]bool{tok.admin: true, tok.viewer: true, tok.operator: true}
	f.Fuzz(func(t *testing.T, header string) {
		text, given := bearer(http.Header{"Authorization": {header}})
		if !given {
			t.Fatal("a header that is there was not seen")
		}
		if _, why := checkToken(v, text, now); why == "" && !good[strings.TrimSpace(text)] {
			t.Fatalf("let in by %q", header)
		}
	})
}

// TestCachedTokensAreRechecked checks that a cached token is refused as soon as the state says so,
// and that the cache is bounded.
func TestCachedTokensAreRechecked(t *testing.T) {
	tr := newSharedState()
	tok := tr.seed(t)
	var k tokenCache
	who, why := k.check(tr.fsm.View(), tok.viewer, tr.Now())
	if why != "" || len(k.proofs) != 1 {
		t.Fatalf("%q, %d kept", why, len(k.proofs))
	}
	if again, why := k.check(tr.fsm.View(), tok.viewer, tr.Now()); why != "" || again != who {
		t.Fatalf("again: %+v, %q", again, why)
	}
	if _, why := k.check(fsm.New(fsm.Options{}).View(), tok.viewer, tr.Now()); why != invalidToken {
		t.Errorf("in a state without it: %q", why)
	}
	if _, why := k.check(tr.fsm.View(), tok.viewer+"a", tr.Now()); why != invalidToken || len(k.proofs) != 1 {
		t.Errorf("a wrong one: %q, %d kept", why, len(k.proofs))
	}
	for i := range maxCachedTokens + 10 {
		k.add([32]byte{1, byte(i), byte(i >> 8)}, tokenProof{})
	}
	if len(k.proofs) > maxCachedTokens {
		t.Errorf("%d proofs are kept", len(k.proofs))
	}
}

var mutations = flag.Int("mutations", testtier.Size(10_000, 1_000_000), "how many modified tokens TestModifiedTokensAreRefused tries")

// TestModifiedTokensAreRefused tries tokens that were mistyped, cut, folded or guessed. Surrounding
// white space is removed by design.
func TestModifiedTokensAreRefused(t *testing.T) { synctest.Test(t, testModifiedTokensAreRefused) }

func testModifiedTokensAreRefused(t *testing.T) {
	r := newTestCluster(t)
	good := []string{r.tok.viewer, r.tok.admin, r.token(fsm.RoleRunner, []string{"sales*"}, nil)}
	v, now := r.tr.fsm.View(), r.tr.Now()
	isGood := map[string]bool{}
	k := &r.node[n1].s.tokens
	for _, tok := range good {
		if _, why := k.check(v, tok, now); why != "" {
			t.Fatal(why)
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
			t.Fatalf("%q is taken, made from %q", text, good)
		}
	}
	if len(k.proofs) != len(good) {
		t.Errorf("%d proofs are kept", len(k.proofs))
	}
}

func refusedBy(k *tokenCache, v fsm.View, text string, now time.Time) bool {
	who, why := k.check(v, text, now)
	return why != "" && who == caller{}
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

func TestParseAddress(t *testing.T) {
	for in, want := range map[string]string{"192.0.2.7": "192.0.2.7", "fe80::1%eth0": "fe80::1", "evil\nname": "", "": ""} {
		if got := parseAddress(in); got != want {
			t.Errorf("%q: %q", in, got)
		}
	}
}

func TestUses(t *testing.T) { synctest.Test(t, testUses) }

func testUses(t *testing.T) {
	const behind = 5 * time.Minute
	r := newTestCluster(t)
	s, ctx := r.node[n2].s, context.Background()
	ask := func(token string) {
		r.do(ctx, n2, originTCP, request{method: "GET", path: "/v1/status", token: token})
	}
	report := func() (ids []string) {
		uses := s.TokenUses(r.tr.fsm.View(), behind)
		for _, u := range uses {
			ids = append(ids, u.ID)
		}
		r.tr.must(t, &fsm.NoteUses{Node: n2, Uses: uses})
		return ids
	}
	id := func(token string) string { return strings.Split(token, "_")[1] }
	ask(r.tok.unknown)
	ask(r.tok.revoked)
	if got := report(); got != nil {
		t.Errorf("wrong tokens count as used: %v", got)
	}
	ask(r.tok.viewer)
	if got := report(); !cmp.Equal(got, []string{id(r.tok.viewer)}) {
		t.Errorf("the first use: %v", got)
	}
	r.tr.advance(behind - time.Second)
	ask(r.tok.viewer)
	if got := report(); got != nil {
		t.Errorf("the state is new enough: %v", got)
	}
	r.tr.advance(time.Second)
	ask(r.tok.viewer)
	if got := report(); len(got) != 1 {
		t.Errorf("five minutes later: %v", got)
	}
	got, err := r.client(n1, r.tok.admin).Token(ctx, id(r.tok.viewer))
	if err != nil || got.LastUse == nil || !got.LastUse.At.Equal(r.tr.Now()) || got.LastUse.From != r.hub.IP() || got.LastUse.Node.ID != n2 {
		t.Errorf("%+v, %v", got.LastUse, err)
	}
	if len(s.tokenUses.last) != 1 {
		t.Errorf("%d uses are kept", len(s.tokenUses.last))
	}
}

func TestRecordingATokenUseAllocatesNothing(t *testing.T) {
	var u tokenUses
	u.record("id", "192.0.2.7", epoch())
	if n := testing.AllocsPerRun(100, func() { u.record("id", "192.0.2.7", epoch()) }); n > 0 {
		t.Errorf("%v allocations", n)
	}
}

// TestForgedTokensAreRefused tries tokens that have valid checksums but wrong secrets.
func TestForgedTokensAreRefused(t *testing.T) { synctest.Test(t, testForgedTokensAreRefused) }

func testForgedTokensAreRefused(t *testing.T) {
	r := newTestCluster(t)
	var p *api.Problem
	if _, err := r.client(n1, forgeToken(t, r.tok.admin)).Whoami(context.Background()); !errors.As(err, &p) || p.Code != api.CodeUnauthenticated {
		t.Error(err)
	}
	if _, bad := new(Server).authorize(r.tr.fsm.View(), r.tr.Now(), peerIdentity{n2, peer.ClassServer}, rpc.ApplyItem{Token: forgeToken(t, r.tok.admin)}, &fsm.RenameCluster{Name: "x"}, new(callerCache)); bad == nil {
		t.Error("the leader takes it")
	}
}
