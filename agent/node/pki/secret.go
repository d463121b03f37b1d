package pki

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/ushercluster/usher/agent/base/charset"
)

// MaxSecretBytes bounds what ReadSecret reads.
const MaxSecretBytes = 4 << 10

// ErrNoSecret means that neither a file nor the environment contains a secret.
var ErrNoSecret = errors.New("no secret was given")

// ReadSecret reads a secret from file if that is given ("-" means stdin), or else from value, which the caller took from the
// environment. There is deliberately no way to pass a secret as an argument, because process lists would show it.
//
// It accepts UTF-8 or UTF-16 that decodes to at most MaxSecretBytes, and trims white space and a byte order mark. Reading stdin or
// a pipe blocks until the writer closes it.
func ReadSecret(file, value string, stdin io.Reader) (string, error) {
	if file == "" {
		if strings.TrimSpace(value) == "" {
			return "", ErrNoSecret
		}
		return readSecret(strings.NewReader(value), "the environment's value")
	}
	if file == "-" {
		return readSecret(stdin, "standard input")
	}
	f, err := os.Open(file)
	if err != nil {
		return "", fmt.Errorf("read secret: %w", err)
	}
	defer f.Close()
	return readSecret(f, file)
}

func readSecret(r io.Reader, from string) (string, error) {
	b, err := io.ReadAll(io.LimitReader(r, 2*MaxSecretBytes+3))
	if err != nil {
		return "", fmt.Errorf("read secret from %s: %w", from, err)
	}
	text, err := charset.Decode(b)
	if len(text) > MaxSecretBytes || len(b) > 2*MaxSecretBytes+2 { // UTF-16: two bytes per character, plus a BOM
		return "", fmt.Errorf("read secret from %s: over %d bytes: is it the right file?", from, MaxSecretBytes)
	}
	if err != nil {
		return "", fmt.Errorf("read secret from %s: %w", from, err)
	}
	if charset.FaultyLine(text) > 0 {
		return "", fmt.Errorf("read secret from %s: it is not UTF-8: save it as UTF-8", from)
	}
	s := strings.TrimSpace(text)
	if s == "" {
		return "", fmt.Errorf("read secret from %s: it is empty", from)
	}
	return s, nil
}

// hidden keeps secret bytes in a closure. A Format method is not enough: fmt cannot call it on an
// unexported field of another package's struct, and follows pointers there when the verb does not fit.
type hidden func() []byte

func hide(b []byte) hidden { return func() []byte { return b } }

func (h hidden) bytes() []byte {
	if h == nil {
		return nil
	}
	return h()
}

// redact writes a placeholder for a secret, whatever the verb.
func redact(f fmt.State, what string) { _, _ = io.WriteString(f, what) }
