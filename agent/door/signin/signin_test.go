package signin

import (
	"errors"
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/door/page"
)

func TestFailedLoginsTemporarilyBlockOnlyTheirOwnNetwork(t *testing.T) {
	var l loginLimits
	now := time.Unix(1_800_000_000, 0)
	for range failuresAtOnce {
		from := netip.MustParseAddr("2001:db8::1")
		if pr := l.enter(from, now); pr != nil {
			t.Fatalf("enter within the burst = %s, want nil", pr.Code)
		}
		l.leave(from, now, true)
	}
	for _, c := range []struct {
		from  string
		later time.Duration
		want  *page.Problem
	}{
		{"2001:db8::1", 0, problemFailedLogins}, {"2001:db8::2:3", 0, problemFailedLogins},
		{"2001:db8:0:1::1", 0, nil}, {"10.0.0.1", 0, nil}, {"2001:db8::1", 5 * time.Second, nil},
	} {
		if got := l.enter(netip.MustParseAddr(c.from), now.Add(c.later)); got != c.want {
			t.Errorf("enter(%s) after %v = %v, want %v", c.from, c.later, got, c.want)
		}
	}
	for range maxProviderCalls - 3 {
		l.enter(netip.Addr{}, now)
	}
	if got := l.enter(netip.Addr{}, now); got != page.TooManyRequests {
		t.Errorf("enter beyond maxProviderCalls = %v, want TooManyRequests", got)
	}
}

// Active Directory resets its counter only when a whole observation window has passed since the last wrong
// password. At no pace may the tries that a door allows reach its threshold.
func TestAllowedPasswordAttemptsNeverLockTheAccount(t *testing.T) {
	const window = 30 * time.Minute
	for _, pace := range []time.Duration{time.Second, time.Minute, 10 * time.Minute, window, 2 * window} {
		rng, c := rand.New(rand.NewPCG(1, uint64(pace))), newGuessCounter(guessesAtOnce, guessPause)
		now, last, count, allowed := time.Unix(0, 0), time.Time{}, 0, 0
		for range 20_000 {
			now = now.Add(time.Duration(rng.Int64N(int64(pace))))
			if c.sweep(now); c.try(AccountHash{1}, now, false) > 0 {
				continue
			}
			arrives := now.Add(time.Duration(rng.Int64N(int64(providerTimeout))))
			if arrives.Sub(last) > window {
				count = 0
			}
			if count, last, allowed = count+1, arrives, allowed+1; count > guessesAtOnce {
				t.Fatalf("pace %v: the directory has counted %d after %v, want at most %d",
					pace, count, now.Sub(time.Unix(0, 0)), guessesAtOnce)
			}
		}
		if allowed <= guessesAtOnce {
			t.Errorf("pace %v: the account is blocked permanently, want attempts to resume", pace)
		}
	}
}

func TestGroupsUsedByGrantsComeFirst(t *testing.T) {
	s := &Settings{Groups: map[string]bool{"finance": true, "board": true}}
	got := s.groupsFirst([]string{"a", "B", "/Board", "c", "Finance"})
	if strings.Join(got, " ") != "board finance a b c" {
		t.Errorf("groupsFirst = %q, want board finance a b c", got)
	}
}

func TestCorrectPasswordOfRefusedUserIsNotCountedAsWrong(t *testing.T) {
	for kind, want := range map[account.Kind]bool{
		account.Wrong: false, account.Locked: false, account.Unreachable: false,
		account.Disabled: true, account.OldPassword: true, account.NotAllowed: true,
	} {
		if isRight(account.Fail(kind, "")) != want {
			t.Errorf("isRight(error of kind %d) = %v, want %v", kind, !want, want)
		}
	}
	if isRight(errors.New("x")) || !isRight(nil) {
		t.Error("isRight accepts an unknown error or rejects nil, want the opposite")
	}
}

func FuzzLoginCookie(f *testing.F) {
	f.Add((&pendingLogin{until: time.Unix(1, 0), back: "/doc/sales"}).encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if l, ok := decodeLogin(b); ok && string(l.encode()) != string(b) {
			t.Errorf("%x is encoded again as %x, want the same bytes", b, l.encode())
		}
	})
}
