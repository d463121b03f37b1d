package builtin

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/engine"
)

const suffix = ".csv"

// DocumentKey returns the key under which a file is served: its name without the .csv extension, which may be in any case. The key
// is normalized to NFC so that it is the same on all operating systems. The error explains why a file cannot be served.
func DocumentKey(file string) (string, error) {
	ext := filepath.Ext(file)
	key := norm.NFC.String(strings.TrimSuffix(file, ext))
	switch {
	case !strings.EqualFold(ext, suffix):
		return "", errors.New("its name does not end in " + suffix)
	case key == "" || key[0] == '.':
		return "", errors.New("its name begins with a dot, so it is hidden")
	case len(key) > engine.MaxDocumentKey:
		return "", fmt.Errorf("its name is longer than %d bytes", engine.MaxDocumentKey)
	case !utf8.ValidString(key) || strings.ContainsFunc(key, unicode.IsControl):
		return "", errors.New("its name is not printable UTF-8")
	case strings.ContainsAny(key, `/\;`) || strings.TrimSpace(key) != key:
		return "", errors.New(`its name contains ; or \, or starts or ends with a space, which is not allowed in a URL`)
	}
	return key, nil
}
