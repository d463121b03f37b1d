package unicode15

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"unicode"
)

// checksum describes how a set of functions treats every character.
func checksum(space func(rune) bool, lower, fold func(rune) rune) string {
	sum := sha256.New()
	var line []byte
	for r := range rune(unicode.MaxRune + 1) {
		line = strconv.AppendBool(line[:0], space(r))
		line = strconv.AppendInt(line, int64(lower(r)-r), 10)
		line = strconv.AppendInt(append(line, ' '), int64(fold(r)-r), 10)
		sum.Write(line)
	}
	return fmt.Sprintf("%x", sum.Sum(nil))
}

func lowestOfSameFold(r rune) rune {
	lowest := r
	for other := unicode.SimpleFold(r); other != r; other = unicode.SimpleFold(other) {
		lowest = min(lowest, other)
	}
	return lowest
}

func TestEveryCharacterIsTreatedAsInGo126(t *testing.T) {
	const want = "555b44e5828e9b65c2150cc395bb85c403d8dd9dc69b80160fc23728c3daa9e5"
	if got := checksum(IsSpace, LowerRune, FoldRune); got != want {
		t.Errorf("the checksum of the tables is %s, want %s: released decisions rest on them", got, want)
	}

	// This shows where the checksum comes from.
	if unicode.Version == "15.0.0" {
		if got := checksum(unicode.IsSpace, unicode.ToLower, lowestOfSameFold); got != want {
			t.Errorf("the checksum of the standard library's tables is %s, want %s", got, want)
		}
	}
}

func TestFunctionsMatchTheirNamesakesForOldCharacters(t *testing.T) {
	pieces := []string{
		"a", "A", "k", "\u212A", "ß", "\u1E9E", "\u0130", "σ", "ς", "Σ", `"`, `\`, "'", " ", "\n", "\x00", "\x7f", "\u00A0", "\u00AD",
		"\u3000", "\uFFFD", "\uFFFF", "\U0001F600", "\U000E0001", "\xff", "\xf0\x9f", "\xed\xa0\x80",
	}
	rng := rand.New(rand.NewPCG(1, 2))
	text := func() string {
		var s strings.Builder
		for range rng.IntN(4) {
			s.WriteString(pieces[rng.IntN(len(pieces))])
		}
		return s.String()
	}

	for range 20_000 {
		a, b := text(), text()
		got := fmt.Sprintf("%+q %+q %+q %t", ToLower(a), TrimSpace(a), Fields(a), EqualFold(a, b))
		want := fmt.Sprintf("%+q %+q %+q %t", strings.ToLower(a), strings.TrimSpace(a), strings.Fields(a), strings.EqualFold(a, b))
		if got != want {
			t.Fatalf("for %+q and %+q, the results are %s, want %s", a, b, got, want)
		}
	}
}
