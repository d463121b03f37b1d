package backup

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"testing"
	"testing/iotest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func testHeader() Header {
	return Header{
		ClusterID: "c0ffee", ClusterName: "sales", Revision: 812, AsOf: time.Unix(1, 0).UTC(), Taken: time.Unix(2, 0).UTC(),
		Node: "n1", Version: "1.2.3", FeatureLevel: 1, Rows: map[string]int{"settings": 3},
	}
}

// flip is a trivially reversible stand-in for encrypting the file key.
func flip(b []byte) ([]byte, error) {
	out := bytes.Clone(b)
	for i := range out {
		out[i] ^= 0x5a
	}
	return out, nil
}

func file(t testing.TB, content []byte) []byte {
	t.Helper()
	var b bytes.Buffer
	w, err := NewWriter(&b, testHeader(), rand.Reader, flip)
	testkit.OK(t, err)
	_, err = w.Write(content)
	testkit.OK(t, err)
	testkit.OK(t, w.Close())
	return b.Bytes()
}

func read(b []byte) (Header, []byte, error) {
	r, err := NewReader(bytes.NewReader(b))
	if err != nil {
		return Header{}, nil, err
	}
	if err := r.Unlock(flip); err != nil {
		return Header{}, nil, err
	}
	content, err := io.ReadAll(r)
	return r.Header(), content, err
}

func verify(b []byte) error {
	r, err := NewReader(bytes.NewReader(b))
	if err != nil {
		return err
	}
	return r.Verify()
}

func TestBackupOfAnySizeReadsBackUnchanged(t *testing.T) {
	for _, n := range []int{0, 1, chunkSize - 1, chunkSize, chunkSize + 1, 3 * chunkSize} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			content := make([]byte, n)
			_, err := rand.Read(content)
			testkit.OK(t, err)
			b := file(t, content)
			h, got, err := read(b)
			if err != nil || !bytes.Equal(got, content) {
				t.Fatalf("read returned %d bytes, %v, want the %d that were written", len(got), err, n)
			}
			if d := cmp.Diff(testHeader(), h); d != "" {
				t.Errorf("header (-want +got):\n%s", d)
			}
			if err := verify(b); err != nil {
				t.Errorf("Verify = %v, want success", err)
			}
			if n > 100 && bytes.Contains(b, content[:64]) {
				t.Error("the file contains the plaintext, want it encrypted")
			}
		})
	}
}

// TestAnyChangedByteOrTruncationIsRejected modifies each byte and truncates at each offset. Every such file must be rejected, with
// and without the key.
func TestAnyChangedByteOrTruncationIsRejected(t *testing.T) {
	content := bytes.Repeat([]byte("state "), 20)
	b := file(t, content)
	refused := func(what string, b []byte) {
		t.Helper()
		if _, _, err := read(b); !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrNoSnapshot) && !errors.Is(err, ErrNewer) {
			t.Errorf("%s: read = %v, want ErrDamaged, ErrNoSnapshot or ErrNewer", what, err)
		}
		if err := verify(b); !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrNoSnapshot) && !errors.Is(err, ErrNewer) {
			t.Errorf("%s: Verify = %v, want ErrDamaged, ErrNoSnapshot or ErrNewer", what, err)
		}
	}
	for i := range b {
		changed := bytes.Clone(b)
		changed[i] ^= 1
		refused(fmt.Sprintf("byte %d", i), changed)
		refused(fmt.Sprintf("cut at %d", i), b[:i])
	}
	refused("more behind it", append(bytes.Clone(b), 0))
}

// TestMissingOrReorderedChunksAreDetected removes, repeats and swaps chunks, and then fixes the checksum. Decryption must still
// detect the change.
func TestMissingOrReorderedChunksAreDetected(t *testing.T) {
	content := make([]byte, 4*chunkSize)
	b := file(t, content)
	const sealed = 4 + chunkSize + 16
	body := len(b) - 32 - 4*sealed
	chunk := func(i int) []byte { return b[body+i*sealed : body+(i+1)*sealed] }
	for name, order := range map[string][]int{
		"the last is gone": {0, 1, 2}, "one is gone": {0, 2, 3}, "one comes twice": {0, 1, 1, 2, 3},
		"two swapped": {0, 2, 1, 3}, "none": {},
	} {
		t.Run(name, func(t *testing.T) {
			out := bytes.Clone(b[:body])
			for _, i := range order {
				out = append(out, chunk(i)...)
			}
			out = withSum(out)
			if err := verify(out); err != nil {
				t.Fatalf("Verify with a correct checksum = %v, want success", err)
			}
			if _, got, err := read(out); !errors.Is(err, ErrDamaged) {
				t.Errorf("read returned %d bytes, %v, want ErrDamaged", len(got), err)
			}
		})
	}
}

func withSum(b []byte) []byte {
	sum := sha256.Sum256(b)
	return append(b, sum[:]...)
}

func TestBackupIsUnreadableWithoutItsKey(t *testing.T) {
	r, err := NewReader(bytes.NewReader(file(t, []byte("x"))))
	testkit.OK(t, err)
	if _, err := r.Read(make([]byte, 1)); err == nil {
		t.Error("Read before Unlock succeeded, want an error")
	}
	testkit.OK(t, r.Unlock(func(b []byte) ([]byte, error) { return b, nil }))
	if _, err := io.ReadAll(r); !errors.Is(err, ErrDamaged) {
		t.Errorf("Read with another key = %v, want ErrDamaged", err)
	}
	wrong := errors.New("wrong key")
	if err := r.Unlock(func([]byte) ([]byte, error) { return nil, wrong }); !errors.Is(err, wrong) {
		t.Errorf("Unlock = %v, want the callback's error", err)
	}
}

func TestVerifyReturnsErrorOfItsSource(t *testing.T) {
	b := file(t, make([]byte, 3*chunkSize))
	broken := errors.New("the disk is gone")
	r, err := NewReader(io.MultiReader(bytes.NewReader(b[:chunkSize]), iotest.ErrReader(broken)))
	testkit.OK(t, err)
	if err := r.Verify(); !errors.Is(err, broken) {
		t.Errorf("Verify = %v, want the source's error", err)
	}
}

func FuzzReader(f *testing.F) {
	f.Add([]byte("something else"))
	f.Add(file(f, []byte("state")))
	f.Add(file(f, make([]byte, chunkSize+5)))
	f.Fuzz(func(t *testing.T, b []byte) {
		_, _, err := read(b)
		if verr := verify(b); err == nil && verr != nil {
			t.Errorf("Verify of a readable file = %v, want success", verr)
		}
	})
}
