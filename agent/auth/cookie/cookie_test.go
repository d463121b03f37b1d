package cookie

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

const name = "usher"

// testSealer returns a Sealer for a cluster at the given feature level.
func testSealer(level uint32, keys ...Key) *Sealer {
	return New(func() []Key { return keys }, func() uint32 { return level }, rand.NewChaCha8([32]byte{1}))
}

var (
	keyOne = Key{ID: 1, Key: [32]byte{1}}
	keyTwo = Key{ID: 2, Key: [32]byte{2}}
)

func testToken() Token {
	return Token{
		Session: [16]byte{9, 8, 7}, Engine: peer.MakeEngineID(peer.ID(strings.Repeat("a", 16)), "app"),
		Issued: time.Unix(1_800_000_000, 0), Moves: 3,
	}
}

func seal(tb testing.TB, s *Sealer, t Token) string {
	tb.Helper()
	text, err := s.Seal(name, t)
	testkit.OK(tb, err)
	return text
}

func TestOpenAcceptsOnlyIntactCookiesWithKnownKeys(t *testing.T) {
	text := seal(t, testSealer(0, keyOne), testToken())
	raw, _ := base64.RawURLEncoding.DecodeString(text)
	long := testToken()
	long.Engine = peer.MakeEngineID(peer.ID(strings.Repeat("a", 16)), strings.Repeat("e", 63))
	flip := func(i int) string {
		b := slices.Clone(raw)
		b[i] ^= 0x80
		return base64.RawURLEncoding.EncodeToString(b)
	}
	cases := []struct {
		name   string
		keys   []Key
		cookie string
		text   string
		want   error
	}{
		{"good", []Key{keyOne}, name, text, nil},
		{"newer key first", []Key{keyTwo, keyOne}, name, text, nil},
		{"longest engine name", []Key{keyOne}, name, seal(t, testSealer(0, keyOne), long), nil},
		{"key gone", []Key{keyTwo}, name, text, errKey},
		{"another cluster's, same key ID", []Key{keyOne}, name, seal(t, testSealer(0, Key{ID: 1, Key: [32]byte{77}}), testToken()), errSeal},
		{"of another document", []Key{keyOne}, "usher-12345678", text, errSeal},
		{"version", []Key{keyOne}, name, flip(0), errForm},
		{"key ID", []Key{keyOne}, name, flip(8), errKey},
		{"nonce", []Key{keyOne}, name, flip(9), errSeal},
		{"session", []Key{keyOne}, name, flip(21), errSeal},
		{"tag", []Key{keyOne}, name, flip(len(raw) - 1), errSeal},
		{"cut short", []Key{keyOne}, name, text[:len(text)-6], errSeal},
		{"too short", []Key{keyOne}, name, text[:40], errForm},
		{"oversized", []Key{keyOne}, name, strings.Repeat("A", 4096), errForm},
		{"not base64", []Key{keyOne}, name, "!" + text[1:], errForm},
		{"padded", []Key{keyOne}, name, text + "=", errForm},
		{"empty", []Key{keyOne}, name, "", errForm},
		{"no keys", nil, name, text, errKey},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			if _, err := testSealer(0, c.keys...).Open(c.cookie, c.text); !errors.Is(err, c.want) {
				t.Errorf("Open = %v, want %v", err, c.want)
			}
		})
	}
	got, _ := testSealer(0, keyOne).Open(name, text)
	if diff := cmp.Diff(testToken(), got); diff != "" {
		t.Errorf("token (-want +got):\n%s", diff)
	}
	if again := seal(t, testSealer(0, keyTwo, keyOne), testToken()); again == text {
		t.Error("Seal used the second key, want the first")
	}
	if _, err := testSealer(0).Seal(name, testToken()); !errors.Is(err, errNoKeys) {
		t.Errorf("Seal without keys = %v, want errNoKeys", err)
	}
}

// released is testToken in version 2, as sealed by the release that introduced that version. Older doors and existing cookies
// depend on every byte of this format.
const released = "AgAAAAAAAAABdHdlbHZlIGJ5dGVzIUHpoaaGoECbR8TIwidhFH6sOxK1LZQKqyTVzOvESID_Bolu9ZbSEFV_8OspD6ETgj20lyDUau861F5sZWAf0w"

func TestReleasedCookieFormatIsUnchanged(t *testing.T) {
	s := testSealer(0, keyOne)
	s.random = strings.NewReader("twelve bytes")
	if text := seal(t, s, testToken()); text != released {
		t.Errorf("sealed as\n%s, want\n%s", text, released)
	}
}

func TestCookieIsBoundToItsUserFromFeatureLevel11(t *testing.T) {
	ada, ben, in := UserOf([]byte("ada")), UserOf([]byte("ben")), testToken()
	in.User = ada
	for level, want := range map[uint32]User{10: 0, 11: 0xfdee430d40bd57df} {
		got, err := testSealer(11, keyOne).Open(name, seal(t, testSealer(level, keyOne), in))
		if err != nil || got.User != want || got.Excludes(ada) || got.Excludes(ben) != (want != 0) || got.Excludes(0) != (want != 0) {
			t.Errorf("sealed at level %d, the cookie names %#x (%v), want %#x", level, got.User, err, want)
		}
	}
}

// nextFormat returns a hypothetical future format, which adds one byte in front of version 2.
func nextFormat(newest format) format {
	return format{
		version: newest.version + 1, level: newest.level + 1,
		encode: func(t Token) []byte { return append([]byte{1}, encode2(t)...) },
		decode: func(b []byte) (Token, bool) {
			if len(b) == 0 || b[0] != 1 {
				return Token{}, false
			}
			return decode2(b[1:])
		},
	}
}

// TestRollingUpgrade checks that no session is lost while doors of two releases serve the same browsers. The newer door must open
// the old format, and must not issue the new one until all old doors are gone.
func TestRollingUpgrade(t *testing.T) {
	newest := formats()[len(formats())-1]
	next := nextFormat(newest)
	door := func(level uint32, newer bool) *Sealer {
		s := testSealer(level, keyOne)
		if newer {
			s.formats = append(s.formats, next)
		}
		return s
	}
	for _, c := range []struct {
		name        string
		level       uint32
		from, to    bool // whether each door runs the newer release
		wantVersion byte
		want        error
	}{
		{"old to new, before", next.level - 1, false, true, newest.version, nil},
		{"new to old, before", next.level - 1, true, false, newest.version, nil},
		{"new to new, before", next.level - 1, true, true, newest.version, nil},
		{"old to new, after: the browser was away", next.level, false, true, newest.version, nil},
		{"new to new, after", next.level, true, true, next.version, nil},
		{"new to new, later", next.level + 1, true, true, next.version, nil},
		{"new to old, after: no such door is in the cluster", next.level, true, false, next.version, errForm},
	} {
		t.Run(c.name, func(t *testing.T) {
			text := seal(t, door(c.level, c.from), testToken())
			raw, _ := base64.RawURLEncoding.DecodeString(text)
			if raw[0] != c.wantVersion {
				t.Errorf("sealed as version %d, want %d", raw[0], c.wantVersion)
			}
			got, err := door(c.level, c.to).Open(name, text)
			if !errors.Is(err, c.want) {
				t.Fatalf("Open = %v, want %v", err, c.want)
			}
			if diff := cmp.Diff(testToken(), got); err == nil && diff != "" {
				t.Errorf("token (-want +got):\n%s", diff)
			}
			if _, err := door(c.level, true).Open("usher-12345678", text); !errors.Is(err, errSeal) {
				t.Errorf("Open under a document's cookie name = %v, want errSeal", err)
			}
			raw[0] ^= newest.version ^ next.version
			if _, err := door(c.level, true).Open(name, base64.RawURLEncoding.EncodeToString(raw)); !errors.Is(err, errSeal) {
				t.Errorf("Open with the other version byte = %v, want errSeal", err)
			}
		})
	}
}

func FuzzToken(f *testing.F) {
	s := testSealer(0, keyTwo, keyOne)
	text := seal(f, s, testToken())
	f.Add(text)
	f.Add("")
	f.Add(strings.Repeat("A", maxText))
	f.Fuzz(func(t *testing.T, in string) {
		got, err := s.Open(name, in)
		if err == nil && (in != text || got.Engine != testToken().Engine) {
			t.Errorf("Open(%q) = %+v, want an error for all but the sealed cookie", in, got)
		}
	})
}

// FuzzDecode checks that decoding survives any payload, although only authenticated payloads ever reach it.
func FuzzDecode(f *testing.F) {
	f.Add(encode2(testToken()))
	f.Add(binary.BigEndian.AppendUint64(nil, 1))
	f.Fuzz(func(t *testing.T, plain []byte) {
		if got, ok := decode2(plain); ok && string(encode2(got)) != string(plain) {
			t.Errorf("%x was read as %+v, which is written as %x", plain, got, encode2(got))
		}
	})
}

// TestMutatedCookiesNeverOpen applies many random mutations to a valid cookie. None may open, and neither may the valid cookie under
// another name.
func TestMutatedCookiesNeverOpen(t *testing.T) {
	tries := testtier.Size(20_000, 1_000_000)
	s := testSealer(0, Key{ID: 7, Key: [32]byte{1}}, Key{ID: 6, Key: [32]byte{2}})
	good, err := s.Seal("usher", Token{
		Session: [16]byte{1, 2, 3}, Engine: peer.MakeEngineID("aaaaaaaaaaaaaaaa", "shiny"), Issued: time.Unix(1_800_000_000, 0),
	})
	testkit.OK(t, err)
	if _, err := s.Open("usher", good); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Open("usher-12345678", good); err == nil {
		t.Error("Open under another document's cookie name succeeded, want an error")
	}
	const letters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_=+/. "
	r := rand.New(rand.NewPCG(1, 2))
	for range tries {
		b := []byte(good)
		switch r.IntN(5) {
		case 0, 1: // Replace some characters.
			for range 1 + r.IntN(3) {
				b[r.IntN(len(b))] = letters[r.IntN(len(letters))]
			}
		case 2: // Flip one bit.
			raw, _ := base64.RawURLEncoding.DecodeString(good) // The cookie is valid.
			raw[r.IntN(len(raw))] ^= 1 << r.IntN(8)
			b = []byte(base64.RawURLEncoding.EncodeToString(raw))
		case 3: // Truncate or extend.
			if at := r.IntN(2 * len(b)); at < len(b) {
				b = b[:at]
			} else {
				b = append(b, b[at-len(b):]...)
			}
		case 4: // Swap two characters.
			i, j := r.IntN(len(b)), r.IntN(len(b))
			b[i], b[j] = b[j], b[i]
		}
		if text := string(b); text != good {
			if got, err := s.Open("usher", text); err == nil {
				t.Fatalf("Open(%q) = %+v, want an error", text, got)
			}
		}
	}
}
