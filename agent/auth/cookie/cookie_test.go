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

func testSealer(keys ...Key) *Sealer {
	return New(func() []Key { return keys }, rand.NewChaCha8([32]byte{1}))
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
	text := seal(t, testSealer(keyOne), testToken())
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
		{"longest engine name", []Key{keyOne}, name, seal(t, testSealer(keyOne), long), nil},
		{"key gone", []Key{keyTwo}, name, text, errKey},
		{"another cluster's, same key ID", []Key{keyOne}, name, seal(t, testSealer(Key{ID: 1, Key: [32]byte{77}}), testToken()), errSeal},
		{"of another document", []Key{keyOne}, "usher-12345678", text, errSeal},
		{"version", []Key{keyOne}, name, flip(0), errForm},
		{"key ID", []Key{keyOne}, name, flip(8), errKey},
		{"nonce", []Key{keyOne}, name, flip(9), errSeal},
		{"session", []Key{keyOne}, name, flip(21), errSeal},
		{"tag", []Key{keyOne}, name, flip(len(raw) - 1), errSeal},
		{"cut short", []Key{keyOne}, name, base64.RawURLEncoding.EncodeToString(raw[:len(raw)-1]), errSeal},
		{"too short", []Key{keyOne}, name, text[:40], errForm},
		{"oversized", []Key{keyOne}, name, strings.Repeat("A", 4096), errForm},
		{"not base64", []Key{keyOne}, name, "!" + text[1:], errForm},
		{"padded", []Key{keyOne}, name, text + "=", errForm},
		{"empty", []Key{keyOne}, name, "", errForm},
		{"no keys", nil, name, text, errKey},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			if _, err := testSealer(c.keys...).Open(c.cookie, c.text); !errors.Is(err, c.want) {
				t.Errorf("Open = %v, want %v", err, c.want)
			}
		})
	}
	got, _ := testSealer(keyOne).Open(name, text)
	if diff := cmp.Diff(testToken(), got); diff != "" {
		t.Errorf("token (-want +got):\n%s", diff)
	}
	if again := seal(t, testSealer(keyTwo, keyOne), testToken()); again == text {
		t.Error("Seal used the second key, want the first")
	}
	if _, err := testSealer().Seal(name, testToken()); !errors.Is(err, errNoKeys) {
		t.Errorf("Seal without keys = %v, want errNoKeys", err)
	}
}

// Browsers keep their cookies during an upgrade, and doors of two releases must open each other's.
func TestReleasedCookieFormatIsUnchanged(t *testing.T) {
	const released = "AwAAAAAAAAABauZ4P0-96RtuuItzvHrP3_e39uOQh2bkttW6P-iRvEh425i6BaV7Bb8SHyl78mSVvqIbMQ1WEidRKRHPiIwEnkDkRaA7Ajz98HcbFIr_GA3RtHvo"
	ada, in := UserOf([]byte("ada")), testToken()
	in.User = ada
	if got := seal(t, testSealer(keyOne), in); got != released {
		t.Errorf("Seal = %s, want %s", got, released)
	}

	got, err := testSealer(keyOne).Open(name, released)
	if err != nil || !cmp.Equal(got, in) || got.Excludes(ada) || !got.Excludes(UserOf([]byte("ben"))) || !got.Excludes(0) {
		t.Errorf("Open = %+v, %v; want %+v, which excludes everyone but ada", got, err, in)
	}
}

func FuzzToken(f *testing.F) {
	s := testSealer(keyTwo, keyOne)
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
	f.Add(encode(testToken()))
	f.Add(binary.BigEndian.AppendUint64(nil, 1))
	f.Fuzz(func(t *testing.T, plain []byte) {
		if got, ok := decode(plain); ok && string(encode(got)) != string(plain) {
			t.Errorf("%x was read as %+v, which is written as %x", plain, got, encode(got))
		}
	})
}

// TestMutatedCookiesNeverOpen applies many random mutations to a valid cookie. None may open, and neither may the valid cookie under
// another name.
func TestMutatedCookiesNeverOpen(t *testing.T) {
	tries := testtier.Size(20_000, 1_000_000)
	s := testSealer(Key{ID: 7, Key: [32]byte{1}}, Key{ID: 6, Key: [32]byte{2}})
	good, err := s.Seal("usher", Token{
		Session: [16]byte{1, 2, 3}, Engine: peer.MakeEngineID("aaaaaaaaaaaaaaaa", "shiny"), Issued: time.Unix(1_800_000_000, 0),
	})
	testkit.OK(t, err)
	_, err = s.Open("usher", good)
	testkit.OK(t, err)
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
