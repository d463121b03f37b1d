package pass

import (
	"crypto/rand"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/base/testkit"
)

var now = time.Unix(1_800_000_000, 0)

func sealer(keys ...cookie.Key) *Sealer {
	return NewSealer(func() []cookie.Key { return keys }, func() time.Time { return now }, rand.Reader)
}

func key(n byte) cookie.Key { return cookie.Key{ID: uint64(n), Key: [32]byte{n}} }

func ada() *Pass {
	p := &Pass{
		ID: 77, Host: "bi.example", Provider: "corp", Subject: "00u1", Name: "ada@corp.example", At: now, Revision: 812,
		Claims: []Claim{{"email", "ada@corp.example"}, {"name", "Ada Müller"}},
	}
	p.NameGroups([]string{"finance", "bi-admins"})
	return p
}

func TestSignInCookieWithinSizeLimitsSurvivesEncoding(t *testing.T) {
	want := ada()
	b, err := want.Encode()
	testkit.OK(t, err)
	got, err := Decode(b)
	testkit.OK(t, err)
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("Decode (-want +got):\n%s", diff)
	}
	if !got.In("finance") || got.In("Finance") || got.In("") {
		t.Errorf("In(finance), In(Finance), In() = %t, %t, %t, want only the first true", got.In("finance"), got.In("Finance"), got.In(""))
	}
	other := &Pass{ID: 78, Groups: got.Groups}
	if other.In("finance") {
		t.Error("the group hashes also match in another pass, want them salted for each pass")
	}
	for _, bad := range []*Pass{
		{Name: strings.Repeat("a", MaxField+1)}, {Groups: make([]uint64, MaxGroups+1)}, {Claims: make([]Claim, maxClaims+1)},
	} {
		if _, err := bad.Encode(); err == nil {
			t.Error("Encode of an oversized pass succeeded, want an error")
		}
	}
}

func TestSignInCookieKeepsTheTimeOfPasswordEntry(t *testing.T) {
	want := ada()
	want.Password = now.Add(-time.Hour)
	b, err := want.Encode()
	testkit.OK(t, err)
	got, err := Decode(b)
	testkit.OK(t, err)
	if diff := cmp.Diff(want, got); diff != "" || !got.Began().Equal(want.Password) || !ada().Began().Equal(now) {
		t.Errorf("Began = %v, want %v; Decode (-want +got):\n%s", got.Began(), want.Password, diff)
	}
	for n := range b {
		if _, err := Decode(b[:n]); err == nil && n < 60 {
			t.Errorf("Decode of the first %d bytes succeeded, want an error", n)
		}
	}
}

func TestSignInWithMaximumNumberOfGroupsFitsInACookie(t *testing.T) {
	p := ada()
	var groups []string
	for i := range MaxGroups + 7 {
		groups = append(groups, fmt.Sprint("group ", i))
	}
	if left := p.NameGroups(groups); left != 7 {
		t.Errorf("NameGroups left out %d groups, want 7", left)
	}
	b, err := p.Encode()
	testkit.OK(t, err)
	text, err := sealer(key(1)).Seal(SignedIn, b)
	testkit.OK(t, err)
	t.Logf("%d bytes", len(text))
}

// A value that is sealed as one Kind must not open as any other Kind. A session cookie must not open as any Kind, even if it was
// sealed with the same key.
func TestSealedValueOpensOnlyAsItsOwnKind(t *testing.T) {
	s := sealer(key(1))
	kinds := []Kind{SignedIn, Begun, State, Asked, Answered}
	for _, is := range kinds {
		text, err := s.Seal(is, []byte("hello"))
		testkit.OK(t, err)
		for _, as := range kinds {
			if b, err := s.Open(as, text); (err == nil) != (is == as) || err == nil && string(b) != "hello" {
				t.Errorf("a %s opened as a %s gives %q, %v, want hello only for the same kind", is, as, b, err)
			}
		}
	}
	session, err := cookie.New(func() []cookie.Key { return []cookie.Key{key(1)} }, rand.Reader).
		Seal("usher", cookie.Token{Engine: "aaaaaaaaaaaaaaaa/app"})
	testkit.OK(t, err)
	for _, as := range kinds {
		if _, err := s.Open(as, session); err == nil {
			t.Errorf("a session cookie opened as a %s, want an error", as)
		}
	}
}

func TestOpenDistinguishesKeyNotYetReceivedFromRetiredKey(t *testing.T) {
	text, err := sealer(key(2), key(1)).Seal(SignedIn, []byte("x"))
	testkit.OK(t, err)
	later := sealer(key(1))
	later.now = func() time.Time { return now.Add(2 * keyPropagation) }
	for _, c := range []struct {
		name string
		s    *Sealer
		want error
	}{
		{"the same keys", sealer(key(2), key(1)), nil},
		{"a newer one before it", sealer(key(3), key(2)), nil},
		{"the key of a removed server", sealer(key(3)), errKey},
		{"a key that is on its way", sealer(key(1)), ErrNewKey},
		{"a key of a cluster that is no more", later, errKey},
		{"another key of that number", sealer(cookie.Key{ID: 2}), errSeal},
	} {
		if _, err := c.s.Open(SignedIn, text); !errors.Is(err, c.want) {
			t.Errorf("%s: Open = %v, want %v", c.name, err, c.want)
		}
	}
	if _, err := sealer().Seal(SignedIn, nil); !errors.Is(err, errNoKeys) {
		t.Errorf("Seal without a key = %v, want errNoKeys", err)
	}
}

func TestSignOutsEndSignInsByIDUserOrRevision(t *testing.T) {
	outs := &SignOuts{All: 10, Passes: map[uint64]bool{7: true}, Users: map[string]uint64{"ada": 20}}
	for _, c := range []struct {
		id   uint64
		user string
		rev  uint64
		want bool
	}{{1, "bob", 9, true}, {1, "bob", 10, false}, {7, "bob", 30, true}, {1, "ada", 19, true}, {1, "ada", 20, false}} {
		if got := outs.Ended(c.id, c.user, c.rev); got != c.want {
			t.Errorf("Ended(%d, %s, %d) = %v, want %v", c.id, c.user, c.rev, got, c.want)
		}
	}
	if (*SignOuts)(nil).Ended(7, "ada", 0) {
		t.Error("Ended without any sign-outs = true, want false")
	}
}

func FuzzOpen(f *testing.F) {
	s := sealer(key(1))
	text, err := s.Seal(SignedIn, []byte("x"))
	testkit.OK(f, err)
	f.Add(text)
	f.Add("")
	raw, _ := base64.RawURLEncoding.DecodeString(text)
	for i := range raw {
		raw[i] ^= 1
		f.Add(base64.RawURLEncoding.EncodeToString(raw))
		raw[i] ^= 1
	}
	f.Fuzz(func(t *testing.T, in string) {
		if b, err := s.Open(SignedIn, in); err == nil && in != text {
			t.Errorf("Open(%q) = %q, want an error", in, b)
		}
	})
}

func FuzzDecode(f *testing.F) {
	b, err := ada().Encode()
	testkit.OK(f, err)
	f.Add(b)
	f.Add([]byte{form})
	// Add seeds in which an optional field has a value that Encode would omit.
	for _, field := range []byte{formPassword, formSalt, formSession, formUntil} {
		for _, value := range []int64{0, time.Time{}.Unix()} {
			f.Add(append(binary.BigEndian.AppendUint64([]byte{field}, uint64(value)), b...))
		}
	}
	f.Fuzz(func(t *testing.T, in []byte) {
		p, err := Decode(in)
		if err != nil {
			return
		}
		if again, err := p.Encode(); err != nil || string(again) != string(in) {
			t.Errorf("%x was read as %+v, which is written as %x, %v", in, p, again, err)
		}
	})
}
