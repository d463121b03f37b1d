// Package yamlfile reads user-written YAML and preserves each value as it was typed.
//
//	file --Read--> nodes --Pairs--> keys and values, with their line numbers
//	                  '---Decode--> a Go value; strings stay strings, whatever they look like
//
// Without type information, YAML turns 2022-11-28 into a time and 010 into eight. Here, either the Go type decides, or the caller
// reads a node's Value, which is the original text.
package yamlfile

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"sort"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ushercluster/usher/agent/base/charset"
)

// Error describes a mistake in a file.
type Error struct {
	Line int    // 1-based; 0 if it concerns the whole file
	What string // the problem, including any key and value concerned
	Next string // how to fix it
}

func (e *Error) Error() string {
	if e.Line == 0 {
		return e.What
	}
	return fmt.Sprintf("line %d: %s", e.Line, e.What)
}

// Read parses a YAML or JSON file in UTF-8, or in UTF-16 with a byte order mark. It returns nil for an empty file. Aliases and
// merges are expanded, so nodes may share their children. A second document is rejected, because it would otherwise be ignored.
// The caller limits the size of the file, and Read limits its entries and their depth. Errors have the type *Error.
func Read(file []byte) (*yaml.Node, error) { return read(file, maxEntries) }

// ReadExport is like Read, but accepts as many entries as an export of a full cluster has. It may need several hundred megabytes.
func ReadExport(file []byte) (*yaml.Node, error) { return read(file, maxExportEntries) }

func read(file []byte, entries int) (*yaml.Node, error) {
	text, err := charset.Decode(file)
	if err != nil {
		return nil, &Error{What: err.Error(), Next: "save it as UTF-8"}
	}
	if line := charset.FaultyLine(text); line > 0 {
		return nil, &Error{line, "this line is not valid UTF-8", "save the file as UTF-8, or as UTF-16 with a byte order mark"}
	}
	if err := checkCost(text, entries); err != nil {
		return nil, err
	}
	if json.Valid([]byte(text)) {
		text = joinSurrogates(text)
	}
	var found *yaml.Node
	for dec := yaml.NewDecoder(strings.NewReader(text)); ; {
		var doc yaml.Node
		err := dec.Decode(&doc)
		if errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return nil, syntaxError(text, err)
		}
		if IsNull(doc.Content[0]) { // an empty document
			continue
		}
		if found != nil {
			return nil, &Error{doc.Line, "a second document begins here", "move its content into the first document or into a " +
				"separate file"}
		}
		found = doc.Content[0]
	}
	if found == nil {
		return nil, nil
	}
	if err := expand(found, len(text), entries); err != nil {
		return nil, err
	}
	return found, nil
}

// UseSingleQuotes is the next step for a Windows path between double quotes.
const UseSingleQuotes = `use single quotes, as in 'C:\ProgramData\usher'`

// syntaxError converts a parser error to an *Error. The parser's line numbers are sometimes 0-based or missing, so it searches for
// the first line up to which the text produces the same error.
func syntaxError(text string, fault error) *Error {
	const checkSyntax = "check the indentation, which must use spaces and no tabs; " +
		"quote values that begin with one of *&!%@` or contain ': ' or ' #'"
	what, reported := strings.TrimPrefix(fault.Error(), "yaml: "), 0
	if rest, ok := strings.CutPrefix(what, "line "); ok {
		rest, what, _ = strings.Cut(rest, ": ")
		reported, _ = strconv.Atoi(rest)
	}
	// For a large file, accept the parser's line number, because the search below would parse the file about twenty times.
	if countEntries(text)+strings.Count(text, "\n") > maxEntries {
		return &Error{reported, what, checkSyntax}
	}
	lines := strings.SplitAfter(text, "\n")
	n := sort.Search(len(lines), func(i int) bool {
		dec := yaml.NewDecoder(strings.NewReader(strings.Join(lines[:i+1], "")))
		for {
			if err := dec.Decode(new(yaml.Node)); err != nil {
				return err.Error() == fault.Error() // The parser's errors can be compared only by their text.
			}
		}
	})
	n = min(n, len(lines)-1)
	for _, i := range []int{n, max(n-1, 0)} { // The cause may be in the line before the one where parsing failed.
		if e := strayCharacter(lines[i]); e != nil {
			e.Line = i + 1
			return e
		}
	}
	if strings.Contains(what, "escape") || strings.Contains(what, "hexdecimal") || strings.Contains(what, "hexadecimal") {
		return &Error{n + 1, "between double quotes, a backslash starts an escape sequence", UseSingleQuotes}
	}
	if quoted := inQuotes(lines, n); quoted != "" {
		return &Error{n + 1, "part of this text has a special meaning in YAML", "put it in quotes: " + quoted}
	}
	return &Error{n + 1, what, checkSyntax}
}

// strayCharacter detects invalid YAML that typically comes from copying and pasting or from editors. It returns nil if the line has
// none.
func strayCharacter(line string) *Error {
	text := strings.TrimLeft(line, " ")
	switch {
	case strings.HasPrefix(text, "```"):
		return &Error{What: "this line is a code fence from a web page or chat, not YAML", Next: "remove the lines that begin with ```"}
	case strings.HasPrefix(text, "//"):
		return &Error{What: "// does not start a comment in YAML", Next: "begin it with #"}
	case strings.HasPrefix(text, "\t"):
		return &Error{What: "this line begins with a tab", Next: "indent with spaces"}
	case strings.Contains(line, noBreakColon):
		return &Error{What: "a no-break space follows the colon", Next: "write a plain space there"}
	}
	return nil
}

// noBreakColon is a colon followed by a no-break space, which is common in text copied from web pages.
const noBreakColon = ":\u00A0"

// inQuotes returns line n with its value quoted if that fixes the syntax error, and otherwise "".
func inQuotes(lines []string, n int) string {
	parts := regexp.MustCompile(`^(\s*(?:- +)*[\w.-]+: +|\s*(?:- +)+)([^\s'"\[{|>#].*?)\s*$`).FindStringSubmatch(lines[n])
	if parts == nil {
		return ""
	}
	line := parts[1] + "'" + strings.ReplaceAll(parts[2], "'", "''") + "'"
	dec := yaml.NewDecoder(strings.NewReader(strings.Join(lines[:n], "") + line))
	for {
		switch err := dec.Decode(new(yaml.Node)); {
		case errors.Is(err, io.EOF):
			return strings.TrimSpace(line)
		case err != nil:
			return ""
		}
	}
}

// joinSurrogates replaces JSON surrogate pairs such as "\ud83d\ude00", which YAML does not support, with their characters.
func joinSurrogates(text string) string {
	escapes := regexp.MustCompile(`\\\\|\\u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2}`)
	return escapes.ReplaceAllStringFunc(text, func(s string) string {
		var one string
		if s == `\\` || json.Unmarshal([]byte(`"`+s+`"`), &one) != nil {
			return s
		}
		return one
	})
}

// IsNull reports whether a node is empty, or an unquoted ~ or null.
func IsNull(n *yaml.Node) bool { return n.Kind == yaml.ScalarNode && n.Tag == "!!null" }

// Pair is a key with its value.
type Pair struct {
	Key   string // as it was typed
	Line  int
	Value *yaml.Node
}

// Pairs returns the keys and values of a mapping in order. A duplicate key is an error.
func Pairs(n *yaml.Node) ([]Pair, error) {
	if e := strayCharacter(n.Value); e != nil && n.Kind == yaml.ScalarNode {
		e.Line = n.Line
		return nil, e
	}
	if n.Kind != yaml.MappingNode {
		return nil, &Error{n.Line, "keys and values are expected here", `write "key: value" lines`}
	}
	out := make([]Pair, 0, len(n.Content)/2)
	lines := map[string]int{}
	for i := 0; i+1 < len(n.Content); i += 2 {
		k := n.Content[i]
		if k.Kind != yaml.ScalarNode {
			return nil, &Error{k.Line, "a key must be a plain word", `write "key: value" lines`}
		}
		if len(k.Value) > maxKeySize { // Keys are limited because each one is repeated in the path of every value below it.
			return nil, &Error{k.Line, fmt.Sprintf("this key is longer than %d bytes", maxKeySize), "use a shorter name"}
		}
		if first, twice := lines[k.Value]; twice {
			return nil, &Error{k.Line, fmt.Sprintf("%.64s is already set in line %d", k.Value, first), "keep one of the two"}
		}
		lines[k.Value] = k.Line
		out = append(out, Pair{k.Value, k.Line, n.Content[i+1]})
	}
	return out, nil
}
