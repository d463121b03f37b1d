package qliksense

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/base/charset"
)

// MaxSize is the maximum size of an input file, in bytes.
const MaxSize = 64 << 20

// maxRecords is the maximum number of entities in one file.
const maxRecords = 100_000

// record is one repository entity, keyed by lowercase field name.
type record map[string]json.RawMessage

func (r *record) UnmarshalJSON(b []byte) error {
	var all map[string]json.RawMessage
	if err := json.Unmarshal(b, &all); err != nil {
		return err
	}
	*r = record{}
	for name, value := range all {
		(*r)[strings.ToLower(name)] = value
	}
	return nil
}

func (r record) has(names ...string) bool {
	for _, name := range names {
		if _, ok := r[name]; !ok {
			return false
		}
	}
	return true
}

// text returns a string, number or boolean field as text. It returns "" for null, objects and arrays.
func (r record) text(name string) string {
	raw := bytes.TrimSpace(r[name])
	var s string
	switch {
	case len(raw) == 0, raw[0] == '{', raw[0] == '[', string(raw) == "null":
		return ""
	case json.Unmarshal(raw, &s) == nil:
		return strings.TrimSpace(s)
	}
	return string(raw)
}

func (r record) isTrue(name string) bool { return strings.EqualFold(r.text(name), "true") }

func (r record) number(name string) int {
	n, err := strconv.ParseFloat(r.text(name), 64)
	if err != nil || n < 0 || n > 1e9 {
		return 0
	}
	return int(n)
}

// choice returns the index in names of an enum field, which may be written as a number or as a name. It returns 0 for a missing
// value and -1 for an unknown one.
func (r record) choice(name string, names ...string) int {
	s := r.text(name)
	if s == "" {
		return 0
	}
	number, err := strconv.ParseFloat(s, 64) // some programs write 1 as 1.0
	for i, known := range names {
		if strings.EqualFold(s, known) || err == nil && number == float64(i) {
			return i
		}
	}
	return -1
}

// texts returns the scalar values in a list field. It also accepts a single value, which is how PowerShell writes a one-element
// list.
func (r record) texts(name string) []string {
	var raw []json.RawMessage
	if json.Unmarshal(r[name], &raw) != nil {
		raw = []json.RawMessage{r[name]}
	}
	var out []string
	for _, one := range raw {
		if s := (record{"": one}).text(""); s != "" {
			out = append(out, s)
		}
	}
	return out
}

// errCutOff reports a value that PowerShell's ConvertTo-Json truncated because it was nested too deeply.
var errCutOff = errors.New("the data was cut off during the export; use ConvertTo-Json -Depth 10, or save the raw response with -OutFile")

// records returns the entities in a field. It also accepts PowerShell's text form, @{id=…; name=…}.
func (r record) records(name string) ([]record, error) {
	raw := bytes.TrimSpace(r[name])
	if len(raw) == 0 || string(raw) == "null" || string(raw) == `""` {
		return nil, nil
	}
	var all []json.RawMessage
	if json.Unmarshal(raw, &all) != nil {
		all = []json.RawMessage{raw}
	}
	var out []record
	for _, one := range all {
		var s string
		if json.Unmarshal(one, &s) == nil {
			text, ok := strings.CutPrefix(s, "@{")
			if !ok || !strings.HasSuffix(text, "}") {
				return out, errCutOff
			}
			out = append(out, parsePowerShellObject(strings.TrimSuffix(text, "}")))
			continue
		}
		var rec record
		if json.Unmarshal(one, &rec) != nil {
			return out, errCutOff
		}
		out = append(out, rec)
	}
	return out, nil
}

// child returns the single entity in a field, or nil.
func (r record) child(name string) record {
	if all, err := r.records(name); err == nil && len(all) == 1 {
		return all[0]
	}
	return nil
}

// parsePowerShellObject parses text of the form "name=value; name=value".
func parsePowerShellObject(text string) record {
	out := record{}
	for field := range strings.SplitSeq(text, "; ") {
		name, value, _ := strings.Cut(field, "=")
		if quoted, err := json.Marshal(value); err == nil {
			out[strings.ToLower(strings.TrimSpace(name))] = quoted
		}
	}
	return out
}

// decode converts a file to UTF-8 from any of the encodings that Windows tools use.
func decode(file []byte) (string, error) {
	encoding, err := charset.Detect(bytes.NewReader(file))
	if err != nil {
		return "", err
	}
	if encoding == charset.Windows1252 {
		text, err := io.ReadAll(encoding.Reader(bytes.NewReader(file)))
		return string(text), err
	}
	text, err := charset.Decode(file)
	if err != nil {
		return "", err
	}
	if line := charset.FaultyLine(text); line > 0 {
		return "", fmt.Errorf("line %d: invalid UTF-8: save the file as UTF-8 or as UTF-16 with a byte order mark", line)
	}
	return text, nil
}

// recordsOf parses a file that contains a JSON array or a sequence of entities. It skips the HTTP headers that curl -i prints.
func recordsOf(file []byte) ([]record, error) {
	if len(file) > MaxSize {
		return nil, fmt.Errorf("the file is larger than %d MiB: is it the right one?", MaxSize>>20)
	}
	text, err := decode(file)
	if err != nil {
		return nil, err
	}
	body := strings.TrimSpace(text)
	for strings.HasPrefix(body, "HTTP/") {
		_, rest, _ := strings.Cut(strings.ReplaceAll(body, "\r\n", "\n"), "\n\n")
		body = strings.TrimSpace(rest)
	}
	switch {
	case body == "":
		return nil, errors.New("the file is empty: the repository returned nothing, or the request was not sent")
	case body[0] == '<':
		return nil, errors.New("the file is a web page, not JSON: the repository denied access; use a client certificate, as the manual shows")
	case body[0] != '[' && body[0] != '{':
		return nil, errors.New("the file is not JSON: save the repository's response unchanged")
	}
	line := 1 + strings.Count(strings.TrimSpace(text), "\n") - strings.Count(body, "\n") +
		strings.Count(text[:strings.Index(text, strings.TrimSpace(text))], "\n")
	var out []record
	for dec := json.NewDecoder(strings.NewReader(body)); ; {
		var raw json.RawMessage
		err := dec.Decode(&raw)
		if errors.Is(err, io.EOF) {
			return out, nil
		}
		if err != nil {
			at := dec.InputOffset()
			if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
				at = max(at, min(syntax.Offset, int64(len(body))))
			}
			if errors.Is(err, io.ErrUnexpectedEOF) {
				return nil, errors.New("the file is truncated: save the response again")
			}
			return nil, fmt.Errorf("line %d: invalid JSON: save the repository's response unchanged", line+strings.Count(body[:at], "\n"))
		}
		if out, err = flatten(out, raw, 0); err != nil {
			return nil, err
		}
	}
}

// flatten appends the entities in a JSON value to out. It unwraps the {value, count} object in which PowerShell wraps a list.
func flatten(out []record, raw json.RawMessage, depth int) ([]record, error) {
	const tooMany = "the file holds over %d entries: is it the right one?"
	var list []json.RawMessage
	if json.Unmarshal(raw, &list) == nil {
		if depth > 2 || len(out)+len(list) > maxRecords {
			return nil, fmt.Errorf(tooMany, maxRecords)
		}
		for _, one := range list {
			var err error
			if out, err = flatten(out, one, depth+1); err != nil {
				return nil, err
			}
		}
		return out, nil
	}
	var r record
	if json.Unmarshal(raw, &r) != nil {
		return nil, errors.New("the file is not a list of repository entries: save the response to /qrs/…/full")
	}
	if r.has("value", "count") && len(r) == 2 {
		return flatten(out, r["value"], depth+1)
	}
	if len(out) >= maxRecords {
		return nil, fmt.Errorf(tooMany, maxRecords)
	}
	return append(out, r), nil
}
