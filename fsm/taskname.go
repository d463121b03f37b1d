package fsm

import (
	"strings"
	"unicode/utf8"

	"github.com/ushercluster/usher/fsm/peer"
)

// From feature level 6 on, task names are free-form. Below that level they follow the rules for node names.

// checkTaskName accepts a name of one line that can be typed, read and put in quotes.
func checkTaskName(s string) *Error {
	if peer.ValidName(s) {
		return nil
	}
	switch {
	case s == "" || len(s) > MaxNameBytes:
		return refuse(CodeInvalid, "task name %q: use 1 to %d bytes", clip(s, 64), MaxNameBytes)
	case !utf8.ValidString(s):
		return refuse(CodeInvalid, "task name %q: it is not UTF-8", clip(s, 64))
	case strings.ContainsFunc(s, isInvisible) || strings.Contains(s, `"`):
		return refuse(CodeInvalid, "task name %q: leave out quotation marks, line breaks and characters that cannot be seen", clip(s, 64))
	case strings.TrimFunc(s, isSpace) != s || s[0] == '-' || s[0] == '.':
		return refuse(CodeInvalid, "task name %q: begin with a letter or digit, and leave out spaces around it", clip(s, 64))
	}
	return nil
}

// isInvisible reports whether r is invisible or changes how other characters are displayed. The list must never be updated for newer
// Unicode versions, because all nodes must agree.
func isInvisible(r rune) bool {
	return r < 0x20 || 0x7f <= r && r < 0xa0 || r == 0xad || r == 0x200b || r == 0x200e || r == 0x200f || 0x2028 <= r && r <= 0x202e || 0x2060 <= r && r <= 0x206f || r == 0xfeff
}

// isSpace reports whether a character is white space. This list must not follow a newer Unicode either.
func isSpace(r rune) bool {
	return '\t' <= r && r <= '\r' || r == ' ' || r == 0x85 || r == 0xa0 || r == 0x1680 || 0x2000 <= r && r <= 0x200a ||
		r == 0x2028 || r == 0x2029 || r == 0x202f || r == 0x205f || r == 0x3000
}

// words splits text at white space, except inside quotation marks.
func words(text string) []string {
	var out []string
	for {
		text = strings.TrimLeftFunc(text, isSpace)
		if text == "" {
			return out
		}
		word, rest := quoted(text)
		if word == "" {
			end := strings.IndexFunc(text, isSpace)
			if end < 0 {
				end = len(text)
			}
			word, rest = text[:end], text[end:]
		}
		out, text = append(out, word), rest
	}
}

// quoted returns the quoted word at the start of text, or "" if there is none. The closing quotation mark must be followed by white
// space or the end of the text.
func quoted(text string) (word, rest string) {
	if text[0] != '"' {
		return "", ""
	}
	for i := 1; i < len(text); i++ {
		if text[i] != '"' {
			continue
		}
		if next, _ := utf8.DecodeRuneInString(text[i+1:]); i+1 == len(text) || isSpace(next) {
			return text[1:i], text[i+1:]
		}
	}
	return "", ""
}

// quoteWords quotes the names that contain white space, so that words can parse them.
func quoteWords(names []string) []string {
	out := make([]string, len(names))
	for i, s := range names {
		if out[i] = s; strings.ContainsFunc(s, isSpace) {
			out[i] = `"` + s + `"`
		}
	}
	return out
}
