package content

import (
	"bytes"
	"crypto/sha256"
	"io"
	"testing"
	"testing/iotest"
)

// TestSum checks Sum against the definition of an ID, for sizes near block boundaries.
func TestSum(t *testing.T) {
	data := bytes.Repeat([]byte("usher"), 2*BlockSize/5+10)
	for _, size := range []int{0, 1, BlockSize - 1, BlockSize, BlockSize + 1, 2 * BlockSize, 2*BlockSize + 7} {
		var sums []byte
		for rest := data[:size]; len(rest) > 0; {
			n := min(len(rest), BlockSize)
			sum := sha256.Sum256(rest[:n])
			sums, rest = append(sums, sum[:]...), rest[n:]
		}
		want := ID(sha256.Sum256(sums))
		for what, r := range map[string]io.Reader{"at once": bytes.NewReader(data[:size]), "in pieces": iotest.HalfReader(bytes.NewReader(data[:size]))} {
			if got, n, err := Sum(r); got != want || n != int64(size) || err != nil {
				t.Errorf("%d bytes %s: %v, %d, %v; want %v", size, what, got, n, err, want)
			}
		}
	}
}

func TestParse(t *testing.T) {
	id := ID{1, 0xab}
	if got, err := Parse(id.String()); got != id || err != nil {
		t.Errorf("%v, %v", got, err)
	}
	for _, text := range []string{"", "ab", id.String() + "00", "../" + id.String()[3:], "AB" + id.String()[2:]} {
		if got, err := Parse(text); err == nil {
			t.Errorf("%q is taken for %v", text, got)
		}
	}
}
