package fsm

import (
	"strings"
	"unicode/utf8"

	"github.com/ushercluster/usher/fsm/unicode15"
)

// OwnFolder is the subfolder of each library in which agents keep their internal files.
const OwnFolder = ".usher"

// CheckPath validates a library path. It must be a legal file name on every operating system that usher supports.
func CheckPath(path string) error {
	if err := checkPath(path); err != nil {
		return err
	}
	return nil
}

func checkPath(path string) *Error {
	bad := func(why string) *Error {
		return refuse(CodeInvalid, "\"%s\" cannot be a file's path: %s", printable(clip(path, 128)), why)
	}
	switch {
	case path == "" || len(path) > MaxPathBytes:
		return bad("it needs 1 to 1024 bytes")
	case !utf8.ValidString(path):
		return bad("it is not UTF-8")
	case strings.HasPrefix(path, "/"):
		return bad("it begins with /, but must be relative to the library")
	}
	names := strings.Split(path, "/")
	if len(names) > maxPathDepth {
		return bad("it has more than 64 folders")
	}
	if FoldPath(names[0]) == FoldPath(OwnFolder) {
		return bad(OwnFolder + " belongs to usher")
	}
	for _, name := range names {
		if why := badName(name); why != "" {
			return bad(why)
		}
	}
	return nil
}

// printable replaces control characters and invalid UTF-8 with "?".
func printable(s string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f {
			return '?'
		}
		return r
	}, strings.ToValidUTF8(s, "?"))
}

// badName returns why a file name is not portable, or "" if it is.
func badName(name string) string {
	switch {
	case name == "":
		return "a name in it is empty"
	case name == "." || name == "..":
		return "it leads out of its folder"
	case len(name) > 255:
		return "a name in it has more than 255 bytes"
	case strings.ContainsFunc(name, func(r rune) bool { return r < ' ' || r == 0x7f || strings.ContainsRune(`\:*?"<>|`, r) }):
		return `Windows allows none of \ : * ? " < > | and no control characters`
	case strings.HasSuffix(name, ".") || strings.HasSuffix(name, " "):
		return "Windows allows no name that ends with a dot or a space"
	}
	stem, _, _ := strings.Cut(FoldPath(name), ".")
	stem = strings.TrimRight(stem, " ")
	switch stem {
	case "CON", "PRN", "AUX", "NUL", "CONIN$", "CONOUT$":
		return "Windows reserves that name for a device"
	}
	if port, ok := strings.CutPrefix(stem, "COM"); ok && isPort(port) {
		return "Windows reserves that name for a device"
	}
	if port, ok := strings.CutPrefix(stem, "LPT"); ok && isPort(port) {
		return "Windows reserves that name for a device"
	}
	return ""
}

func isPort(s string) bool {
	return utf8.RuneCountInString(s) == 1 && strings.Contains("0123456789¹²³", s)
}

// FoldPath returns the case-folded form in which library paths are compared. As on Windows and macOS, paths that differ only in
// case are the same file.
func FoldPath(path string) string {
	// ASCII folds to uppercase, so an ASCII path without lowercase letters is already folded.
	if !strings.ContainsFunc(path, func(r rune) bool { return 'a' <= r && r <= 'z' || r >= utf8.RuneSelf }) {
		return path
	}
	return strings.Map(unicode15.FoldRune, path)
}
