package portal

import (
	"crypto/sha256"
	"encoding/base64"
	"slices"
	"strings"
)

// MarksCookie is the name of the cookie that stores favorites and recently opened documents.
const MarksCookie = "usher_portal"

// These limits keep the cookie below the 4 KB that browsers allow.
const (
	maxFavorites = 200
	maxRecents   = 8
)

// mark identifies a document in the cookie. It is a hash of the user and the document, so that users who share a browser have
// separate lists and the cookie reveals no names.
type mark [6]byte

func markOf(user, document string) (m mark) {
	sum := sha256.Sum256(append(append(append(make([]byte, 0, 256), user...), 0), document...))
	copy(m[:], sum[:])
	return m
}

func (m mark) String() string { return base64.RawURLEncoding.EncodeToString(m[:]) }

// marks holds a user's favorites and recently opened documents, each newest first. In the cookie, a period separates the two lists:
//
//	AbCdEfGhIjKlMnOp.QrStUvWx
type marks struct{ favorites, recents []mark }

// readMarks parses the cookie's value, skipping malformed entries.
func readMarks(cookie string) marks {
	favorites, recents, _ := strings.Cut(cookie, ".")
	return marks{splitMarks(favorites, maxFavorites), splitMarks(recents, maxRecents)}
}

func splitMarks(s string, most int) []mark {
	const length = len(mark{}) * 8 / 6
	var out []mark
	for ; len(s) >= length && len(out) < most; s = s[length:] {
		if b, err := base64.RawURLEncoding.DecodeString(s[:length]); err == nil {
			out = append(out, mark(b))
		}
	}
	return out
}

func (m marks) String() string {
	var b strings.Builder
	for _, f := range m.favorites {
		b.WriteString(f.String())
	}
	b.WriteByte('.')
	for _, r := range m.recents {
		b.WriteString(r.String())
	}
	return b.String()
}

// toggle adds a document to the favorites or removes it. If the list is full, the oldest favorite is dropped.
func (m *marks) toggle(of mark) {
	if i := slices.Index(m.favorites, of); i >= 0 {
		m.favorites = slices.Delete(m.favorites, i, i+1)
		return
	}
	m.favorites = first(append([]mark{of}, m.favorites...), maxFavorites)
}

// opened moves a document to the front of the recently opened list.
func (m *marks) opened(of mark) {
	others := slices.DeleteFunc(slices.Clone(m.recents), func(o mark) bool { return o == of })
	m.recents = first(append([]mark{of}, others...), maxRecents)
}

func first[T any](all []T, n int) []T { return all[:min(len(all), n)] }
