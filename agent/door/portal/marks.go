package portal

import (
	"crypto/sha256"
	"encoding/base64"
	"slices"
	"strings"
)

// MarksCookie is the name of the cookie that holds marks.
const MarksCookie = "usher_portal"

// Bounds of marks. Browsers keep cookies of up to 4 KB.
const (
	maxFavourites = 200
	maxRecents    = 8
)

// mark stands for a document in a browser's memory. It is a hash of the user, too, so that two users of one browser have marks
// of their own, and nobody reads a name from them.
type mark [6]byte

func markOf(user, document string) (m mark) {
	sum := sha256.Sum256(append(append(append(make([]byte, 0, 256), user...), 0), document...))
	copy(m[:], sum[:])
	return m
}

func (m mark) String() string { return base64.RawURLEncoding.EncodeToString(m[:]) }

// marks are the documents that a user has marked, and those that they opened last; of both the latest first. The cookie has
//
//	AbCdEfGhIjKlMnOp.QrStUvWx
type marks struct{ favourites, recents []mark }

// readMarks leaves out what is none.
func readMarks(cookie string) marks {
	favourites, recents, _ := strings.Cut(cookie, ".")
	return marks{splitMarks(favourites, maxFavourites), splitMarks(recents, maxRecents)}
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
	for _, f := range m.favourites {
		b.WriteString(f.String())
	}
	b.WriteByte('.')
	for _, r := range m.recents {
		b.WriteString(r.String())
	}
	return b.String()
}

// toggle marks a document as a favourite, or takes the mark back. The oldest ones give way.
func (m *marks) toggle(of mark) {
	if i := slices.Index(m.favourites, of); i >= 0 {
		m.favourites = slices.Delete(m.favourites, i, i+1)
		return
	}
	m.favourites = first(append([]mark{of}, m.favourites...), maxFavourites)
}

// opened notes what was opened just now.
func (m *marks) opened(of mark) {
	others := slices.DeleteFunc(slices.Clone(m.recents), func(o mark) bool { return o == of })
	m.recents = first(append([]mark{of}, others...), maxRecents)
}

func first[T any](all []T, n int) []T { return all[:min(len(all), n)] }
