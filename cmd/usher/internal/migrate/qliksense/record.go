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

// MaxSize is how large a file may be, in bytes.
const MaxSize = 64 << 20

// maxRecords bounds what one file may hold.
const maxRecords = 100_000

// record is one entity of the repository, by the names of its fields in lower case.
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

// text is a string, or another plain value as it is written; "" for null and for what is no plain value.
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

// choice is the number of a value that may also be written by its name, in the order of names; -1 for another one. Nothing is 0.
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

// texts are the plain values of a list; PowerShell writes a list of one as the one.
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

// errCutOff is about what PowerShell's ConvertTo-Json leaves of a value that is too deep.
var errCutOff = errors.New("it was cut off when it was saved: write ConvertTo-Json -Depth 10, or save the answer itself with -OutFile")

// records are the entities in a field. One that PowerShell has written as text, @{id=…; name=…}, is read as well.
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
			out = append(out, shown(strings.TrimSuffix(text, "}")))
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

// shown reads name=value; name=value.
func shown(text string) record {
	out := record{}
	for field := range strings.SplitSeq(text, "; ") {
		name, value, _ := strings.Cut(field, "=")
		if quoted, err := json.Marshal(value); err == nil {
			out[strings.ToLower(strings.TrimSpace(name))] = quoted
		}
	}
	return out
}

// decode is the text of a file, in whatever Windows has saved it.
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
		return "", fmt.Errorf("line %d: this is no UTF-8: save the file as UTF-8 or as UTF-16 with a byte order mark", line)
	}
	return text, nil
}

// recordsOf reads a file: a list, or entities one after the other, also behind the head that curl -i prints.
func recordsOf(file []byte) ([]record, error) {
	if len(file) > MaxSize {
		return nil, fmt.Errorf("the file has over %d MiB: is it the right one?", MaxSize>>20)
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
		return nil, errors.New("the file is empty: the repository has answered nothing, or was not asked")
	case body[0] == '<':
		return nil, errors.New("this is a page, not JSON: the repository let nobody in; ask it with a certificate, as the manual shows")
	case body[0] != '[' && body[0] != '{':
		return nil, errors.New("this is no JSON: save the repository's answer as it is")
	}
	line := 1 + strings.Count(strings.TrimSpace(text), "\n") - strings.Count(body, "\n") + strings.Count(text[:strings.Index(text, strings.TrimSpace(text))], "\n")
	var out []record
	for dec := json.NewDecoder(strings.NewReader(body)); ; {
		var raw json.RawMessage
		err := dec.Decode(&raw)
		if errors.Is(err, io.EOF) {
			return out, nil
		}
		if err != nil {
			at := dec.InputOffset()
			var syntax *json.SyntaxError
			if errors.As(err, &syntax) {
				at = max(at, min(syntax.Offset, int64(len(body))))
			}
			if errors.Is(err, io.ErrUnexpectedEOF) {
				return nil, errors.New("the file ends too early: save the answer again")
			}
			return nil, fmt.Errorf("line %d: this is no JSON: save the repository's answer as it is", line+strings.Count(body[:at], "\n"))
		}
		if out, err = flatten(out, raw, 0); err != nil {
			return nil, err
		}
	}
}

// flatten adds the entities of a value. PowerShell puts a list into an object with a count.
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
		return nil, errors.New("this is no list of the repository's entries: save the answer to /qrs/…/full")
	}
	if r.has("value", "count") && len(r) == 2 {
		return flatten(out, r["value"], depth+1)
	}
	if len(out) >= maxRecords {
		return nil, fmt.Errorf(tooMany, maxRecords)
	}
	return append(out, r), nil
}
