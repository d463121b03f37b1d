package supervise

import (
	"bytes"
	"io"
	"slices"
	"unicode/utf8"
)

// maxUndecided limits how much of an unfinished line copyDecoded holds back.
const maxUndecided = 4 << 10

// copyDecoded copies a program's output until it ends, and converts the lines that are not UTF-8 with decode. It decides line by
// line, because the programs that one script calls can use different encodings. If decode is nil, nothing is converted.
func copyDecoded(to io.Writer, from io.Reader, decode func([]byte) []byte) {
	if decode == nil {
		_, _ = io.Copy(to, from)
		return
	}
	var held []byte
	buf := make([]byte, 32<<10)
	for ended := false; !ended; {
		n, err := from.Read(buf)
		held, ended = append(held, buf[:n]...), err != nil
		end := len(held)
		if !ended {
			end = decidable(held)
		}
		for line := range bytes.Lines(held[:end]) {
			if !utf8.Valid(line) {
				line = decode(line)
			}
			_, _ = to.Write(line)
		}
		held = slices.Delete(held, 0, end)
	}
}

// decidable returns how many bytes of b can be converted now: all complete lines, and the ASCII text that follows them.
func decidable(b []byte) int {
	end := bytes.LastIndexAny(b, "\r\n") + 1
	for end < len(b) && b[end] < utf8.RuneSelf {
		end++
	}
	if len(b)-end <= maxUndecided {
		return end
	}
	end = len(b) - 1
	// Cut at the start of a character, because half a character would make the line invalid UTF-8.
	for end > len(b)-utf8.UTFMax && !utf8.RuneStart(b[end]) {
		end--
	}
	return end
}
