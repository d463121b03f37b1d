package folder

import (
	"crypto/sha256"
	"fmt"
	"net/url"
	"path"
	"runtime"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/fsm"
)

// Programs choose names that a library cannot have, such as "10:30.csv", or "Photo.JPG" beside "photo.jpg". The library stores such a name
// escaped, and a folder on Linux has the original. All paths in this package are the library's, until they reach the disk.

// escapedPrefix begins an escaped name. It is so unusual that no file of an earlier release is mistaken for one.
const escapedPrefix = "%esc%"

// topPrefix replaces escapedPrefix at the top level, where a stored name with that prefix has always stood for itself. Escape never
// returns a name that begins like this.
const topPrefix = escapedPrefix + "~"

// IsPortable reports whether a library can have a name without escaping it.
func IsPortable(name string) bool {
	return fsm.CheckPath("dir/"+name) == nil && norm.NFC.IsNormalString(name)
}

// EscapeIn returns the library's path for a name that is escaped in a directory. The top level is ".".
func EscapeIn(dir, name string) string {
	if dir == "." {
		return topPrefix + strings.TrimPrefix(Escape(name), escapedPrefix)
	}
	return dir + "/" + Escape(name)
}

// maxName is the length of the longest name in a library, in bytes.
const maxName = 255

// Escape returns a name that is valid on all systems unless it is too long, and differs from all other results in more than case.
func Escape(name string) string {
	// A side file must keep the name of its database.
	if database := DatabaseOf(name); isLong(database) {
		return escapeLong(database) + name[len(database):]
	}
	return escapeCase(name)
}

// isLong reports whether a name would be too long if it were escaped as usual.
func isLong(name string) bool {
	mayBeLong := len(escapedPrefix)+3*len(name) > maxName
	return mayBeLong && len(escapeCase(DatabaseOf(name))) > maxName
}

// escapeLong escapes only what a name cannot contain, because a letter of most alphabets would take six bytes. A hash at the beginning
// keeps names apart that differ only in case.
func escapeLong(name string) string {
	sum := sha256.Sum256([]byte(name))
	out := fmt.Appendf(nil, "%s%x~", escapedPrefix, sum[:4])
	for i := 0; i < len(name); {
		r, size := utf8.DecodeRuneInString(name[i:])
		char := name[i : i+size]
		i += size

		// Windows allows no dot or space at the end, and a combining character would join the one before it.
		isAllowed := fsm.CheckPath("a"+char+"a") == nil && !strings.ContainsRune("%~", r)
		mayStandHere := i < len(name) || !strings.ContainsRune(". ", r)
		isComposed := norm.NFC.IsNormalString(char) && norm.NFC.PropertiesString(char).BoundaryBefore()
		if isAllowed && mayStandHere && isComposed {
			out = append(out, char...)
			continue
		}
		for _, b := range []byte(char) {
			out = fmt.Appendf(out, "%%%02X", b)
		}
	}
	return string(out)
}

// escapeCase escapes all letters that have a case, except a to z.
func escapeCase(name string) string {
	out, composed := []byte(escapedPrefix), norm.NFC.IsNormalString(name)
	for i, r := range name {
		switch size := len(string(r)); {
		case 'a' <= r && r <= 'z', '0' <= r && r <= '9', strings.ContainsRune("-_(),+=@", r),
			strings.ContainsRune(". ", r) && i < len(name)-1, // Windows allows neither at the end.
			composed && unicode.Is(unicode.Lo, r):            // a letter that has no case
			out = append(out, string(r)...)
		case !strings.HasPrefix(name[i:], string(r)): // The byte is not UTF-8.
			out = fmt.Appendf(out, "%%%02X", name[i])
		default:
			for _, b := range []byte(name[i : i+size]) {
				out = fmt.Appendf(out, "%%%02X", b)
			}
		}
	}
	return string(out)
}

// unescape reverses Escape. It returns any other name unchanged.
func unescape(name string) string {
	rest, ok := strings.CutPrefix(name, escapedPrefix)
	if _, long, hasHash := strings.Cut(rest, "~"); hasHash {
		rest = long
	}

	original, err := url.PathUnescape(rest)
	if !ok || err != nil || original == "" || original == "." || original == ".." || strings.ContainsAny(original, "/\x00") ||
		Escape(original) != name {
		return name
	}
	return original
}

// unescapeTop is unescape for the top level. It restores only names that need escaping, so none leads to usher's own directory.
func unescapeTop(name string) string {
	rest, ok := strings.CutPrefix(name, topPrefix)
	if !ok {
		return name
	}

	original := unescape(escapedPrefix + rest)
	isEscape := original != escapedPrefix+rest
	if isEscape && (!IsPortable(original) || unescapeTop(original) != original) {
		return original
	}
	return name
}

// onDisk converts a path of the library to the one in the folder.
func onDisk(name string) string {
	if runtime.GOOS != "linux" || strings.HasPrefix(name, own+"/") {
		return name
	}
	return Original(name)
}

// Original returns a library's path with the names that its writer has chosen.
func Original(name string) string {
	if !strings.Contains(name, escapedPrefix) {
		return name
	}

	parts := strings.Split(name, "/")
	parts[0] = unescapeTop(parts[0])
	for i := 1; i < len(parts); i++ {
		parts[i] = unescape(parts[i])
	}
	return strings.Join(parts, "/")
}

// OnDisk returns the path that a library's file has in a folder on this system.
func OnDisk(name string) string { return onDisk(name) }

// baseOnDisk returns the last element of onDisk(name).
func baseOnDisk(name string) string { return path.Base(onDisk(name)) }

// pathOf returns the library's path for a name on the disk. dir is the library's path of its directory.
func (f *Folder) pathOf(dir, base string) string {
	plain := path.Join(dir, base)
	if runtime.GOOS != "linux" {
		return plain
	}

	escapes := func(name string) bool { return f.cfg.Escapes != nil && f.cfg.Escapes(dir, name) }
	database := DatabaseOf(base) // A side file must keep the name of its database.
	if looksEscaped(dir, base) || escapes(base) || database != base && escapes(database) {
		return EscapeIn(dir, base)
	}
	return plain
}

// looksEscaped reports whether a name on the disk would stand for another one if the library stored it unchanged.
func looksEscaped(dir, base string) bool {
	if dir == "." {
		return unescapeTop(base) != base
	}
	return unescape(base) != base
}

// pathFromDisk reverses onDisk.
func (f *Folder) pathFromDisk(name string) string {
	out := "."
	for base := range strings.SplitSeq(name, "/") {
		out = f.pathOf(out, base)
	}
	return out
}

// Twin returns the other name in a library that gives the same name on the disk: the plain form of an escaped name, or the reverse.
func Twin(name string) string {
	if plain := unescape(name); plain != name {
		return plain
	}
	return Escape(name)
}
