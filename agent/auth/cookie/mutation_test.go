package cookie

import (
	"encoding/base64"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestNoChangedCookieIsGood applies many random mutations to a valid cookie. None may open, and neither may the valid cookie under
// another name.
func TestNoChangedCookieIsGood(t *testing.T) {
	tries := testtier.Size(20_000, 1_000_000)
	s := testSealer(0, Key{ID: 7, Key: [32]byte{1}}, Key{ID: 6, Key: [32]byte{2}})
	good, err := s.Seal("usher", Token{Session: [16]byte{1, 2, 3}, Engine: peer.MakeEngineID("aaaaaaaaaaaaaaaa", "shiny"), Issued: time.Unix(1_800_000_000, 0)})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Open("usher", good); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Open("usher-12345678", good); err == nil {
		t.Error("it opens as another document's cookie")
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
				t.Fatalf("%q opens as %+v", text, got)
			}
		}
	}
}
