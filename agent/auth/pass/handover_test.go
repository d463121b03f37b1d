package pass

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
)

const wiki = "https://wiki.example"

func TestSignInHandOverIsValidForOneMinuteAndOnlyForItsBrowserAndHost(t *testing.T) {
	s := sealer(key(1))
	ask := &Ask{Secret: HashSecret([]byte("of ada's browser")), Address: wiki, Path: "/page?x=1", Tries: 2}
	ask.Remember(ada())
	text, err := s.SealAsk(ask)
	testkit.OK(t, err)
	got, err := s.OpenAsk(text)
	if diff := cmp.Diff(ask, got, cmp.AllowUnexported(Ask{})); err != nil || diff != "" {
		t.Fatalf("OpenAsk returned the error %v and this result (-want +got):\n%s", err, diff)
	}
	want := &Answer{Ask: *got, At: now, Pass: ada()}
	text, err = s.SealAnswer(want)
	testkit.OK(t, err)
	answer, err := s.OpenAnswer(text)
	if diff := cmp.Diff(want, answer, cmp.AllowUnexported(Ask{})); err != nil || diff != "" {
		t.Fatalf("OpenAnswer returned the error %v and this result (-want +got):\n%s", err, diff)
	}
	if !answer.Pass.In("finance") {
		t.Error("the handed-over pass is not in finance, want its groups kept")
	}
	for _, c := range []struct {
		name, secret, address string
		later                 time.Duration
		want                  bool
	}{
		{"at once", "of ada's browser", wiki, 0, true},
		{"after a minute, or by a clock that is ahead", "of ada's browser", wiki, time.Minute, true},
		{"by a clock that is behind", "of ada's browser", wiki, -time.Minute, true},
		{"too late", "of ada's browser", wiki, time.Minute + time.Second, false},
		{"by a clock that is far off", "of ada's browser", wiki, -time.Hour, false},
		{"in another browser", "of bob's browser", wiki, 0, false},
		{"without a secret", "", wiki, 0, false},
		{"at another host", "of ada's browser", "https://bi.example", 0, false},
		{"in cleartext", "of ada's browser", "http://wiki.example", 0, false},
	} {
		if got := answer.For([]byte(c.secret), c.address, now.Add(c.later)); got != c.want {
			t.Errorf("%s: For = %v, want %v", c.name, got, c.want)
		}
	}
}

func TestMalformedHandOversAreRejected(t *testing.T) {
	s := sealer(key(1))
	for _, a := range []*Ask{
		{Address: wiki}, {Address: wiki, Path: "page"},
		{Address: wiki, Path: "/" + strings.Repeat("x", MaxPath)},
		{Address: strings.Repeat("x", MaxField+1), Path: "/"},
	} {
		if _, err := s.SealAsk(a); err == nil {
			t.Errorf("SealAsk(%.80v) succeeded, want an error", a)
		}
	}
	for kind, open := range map[Kind]func(string) error{
		Asked:    func(text string) error { _, err := s.OpenAsk(text); return err },
		Answered: func(text string) error { _, err := s.OpenAnswer(text); return err },
	} {
		for _, plain := range []string{
			"", "\x01", "\x02" + strings.Repeat("\x00", 80), "\x01" + strings.Repeat("\x00", 53),
			"\x01" + strings.Repeat("\x00", 49) + "\x00\x00\x00\x01/\x00",
		} {
			text, err := s.Seal(kind, []byte(plain))
			testkit.OK(t, err)
			if open(text) == nil {
				t.Errorf("%q opened as kind %s, want an error", plain, kind)
			}
		}
	}
}

func TestNewSignInCookieKeepsPreviousIDOnlyForTheSameUser(t *testing.T) {
	var ask Ask
	if got := ask.Former(ada()); got != 0 {
		t.Errorf("Former without an earlier pass = %d, want 0", got)
	}
	ask.Remember(ada())
	again, renamed, bob := ada(), ada(), ada()
	again.ID, renamed.Name, bob.Subject = 0, "ada.mueller", "00u2"
	if ask.Former(again) != 77 || ask.Former(renamed) != 0 || ask.Former(bob) != 0 {
		t.Errorf("Former for the same, a renamed and another user = %d, %d, %d, want 77, 0, 0",
			ask.Former(again), ask.Former(renamed), ask.Former(bob))
	}
}

func TestLargestHandOverFitsInARequestLine(t *testing.T) {
	s, p := sealer(key(1)), ada()
	p.Groups = make([]uint64, MaxGroups)
	a := &Answer{Ask: Ask{Address: wiki, Path: "/" + strings.Repeat("x", MaxPath-1)}, At: now, Pass: p}
	text, err := s.SealAnswer(a)
	testkit.OK(t, err)
	if _, err := s.OpenAnswer(text); err != nil || len(text) > 7<<10 { // The whole request line must stay within the limits of proxies.
		t.Errorf("the answer has %d bytes and opens with %v, want at most 7 KiB and no error", len(text), err)
	}
}

func FuzzReadAsk(f *testing.F) {
	a := Ask{Address: wiki, Path: "/page"}
	b, err := a.Encode()
	testkit.OK(f, err)
	f.Add(b)
	f.Add(b[:60])
	f.Fuzz(func(t *testing.T, in []byte) {
		a, rest, ok := readAsk(in)
		if !ok || len(a.Address) > MaxField || len(a.Path) > MaxPath {
			return
		}
		if again, err := a.Encode(); err != nil || string(again)+string(rest) != string(in) {
			t.Errorf("%x was read as %+v, which is written as %x, %v", in, a, again, err)
		}
	})
}
