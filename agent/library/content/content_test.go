package content

import (
	"bytes"
	"crypto/sha256"
	"io"
	"testing"
	"testing/iotest"
)

func TestContentIDIsHashOfBlockHashesForSizesNearBlockBoundaries(t *testing.T) {
	data := bytes.Repeat([]byte("usher"), 2*BlockSize/5+10)
	for _, size := range []int{0, 1, BlockSize - 1, BlockSize, BlockSize + 1, 2 * BlockSize, 2*BlockSize + 7} {
		var sums []byte
		for rest := data[:size]; len(rest) > 0; {
			n := min(len(rest), BlockSize)
			sum := sha256.Sum256(rest[:n])
			sums, rest = append(sums, sum[:]...), rest[n:]
		}
		want := ID(sha256.Sum256(sums))
		readers := map[string]io.Reader{
			"at once": bytes.NewReader(data[:size]), "in pieces": iotest.HalfReader(bytes.NewReader(data[:size])),
		}
		for what, r := range readers {
			if got, n, err := Sum(r); got != want || n != int64(size) || err != nil {
				t.Errorf("Sum of %d bytes %s = %v, %d, %v; want %v", size, what, got, n, err, want)
			}
		}
	}
}

func TestParseAcceptsOnlyCanonicalIDs(t *testing.T) {
	id := ID{1, 0xab}
	if got, err := Parse(id.String()); got != id || err != nil {
		t.Errorf("Parse(%q) = %v, %v; want the same ID", id, got, err)
	}
	for _, text := range []string{"", "ab", id.String() + "00", "../" + id.String()[3:], "AB" + id.String()[2:]} {
		if got, err := Parse(text); err == nil {
			t.Errorf("Parse(%q) = %v, want an error", text, got)
		}
	}
}
