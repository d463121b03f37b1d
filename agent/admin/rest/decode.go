package rest

import (
	"bytes"
	"cmp"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"mime"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/charset"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/cluster/rpc"
)

// decode reads the request's body into a pointer. Only other agents may send fields that this
// version does not know.
func (c *Call) decode(into any) error {
	limit := cmp.Or(c.Route.maxBody, MaxBody)
	b, err := c.body(limit)
	var tooLarge *http.MaxBytesError
	switch {
	case errors.As(err, &tooLarge):
		return NewProblem(http.StatusRequestEntityTooLarge, api.CodeTooLarge,
			fmt.Sprintf("the request body is larger than %d bytes", limit), "")
	case err != nil:
		return Malformed("the body is incomplete", "")
	}
	if w, ok := into.(rpc.Body); ok {
		if c.Request.Header.Get("Content-Type") != rpc.WireType {
			return NewProblem(http.StatusUnsupportedMediaType, api.CodeMediaType, "the body must be "+rpc.WireType, "")
		}
		if err := w.ReadWire(b); err != nil {
			return Malformed(err.Error(), "")
		}
		return nil
	}
	if len(bytes.TrimSpace(b)) == 0 {
		if c.Route.In == nil || c.Route.optional {
			return nil
		}
		return Malformed("the request body must be a JSON object", "see /v1/openapi.json for its fields")
	}
	if c.Route.In == nil {
		return Malformed("this request takes no body", "leave it out")
	}
	if mt, _, err := mime.ParseMediaType(c.Request.Header.Get("Content-Type")); err != nil || mt != "application/json" {
		return NewProblem(http.StatusUnsupportedMediaType, api.CodeMediaType, "the body must be JSON",
			"send Content-Type: application/json")
	}
	return DecodeJSON(b, into, c.Origin != OriginPeer)
}

// DecodeLarge is like decode, but for a JSON object with its own size limit.
func (c *Call) DecodeLarge(into any, limit int64) error {
	b, err := c.body(limit)
	var tooLarge *http.MaxBytesError
	switch {
	case errors.As(err, &tooLarge):
		return NewProblem(http.StatusRequestEntityTooLarge, api.CodeTooLarge,
			fmt.Sprintf("the request body is larger than %d bytes", limit), "send fewer changes at once")
	case err != nil:
		return Malformed("the body is incomplete", "")
	}
	return DecodeJSON(b, into, true)
}

// body reads the whole request body. It fails if the body is larger than the given number of bytes.
func (c *Call) body(limit int64) ([]byte, error) {
	var b bytes.Buffer
	if n := c.Request.ContentLength; n > 0 && n <= limit {
		b.Grow(int(n) + bytes.MinRead) // ReadFrom needs spare capacity to detect the end.
	}
	_, err := b.ReadFrom(http.MaxBytesReader(c.Writer, c.Request.Body, limit))
	if err == nil {
		c.ClearReadDeadline()
	}
	return b.Bytes(), err
}

// ClearReadDeadline removes the deadline for reading the request. Otherwise net/http would close the connection at that deadline,
// even if the response is still in progress.
func (c *Call) ClearReadDeadline() {
	_ = http.NewResponseController(c.Writer).SetReadDeadline(time.Time{}) // An error means that the connection is closed anyway.
}

// DecodeJSON decodes a JSON object more strictly than encoding/json does. It rejects data after the object, duplicate fields, and
// field names in the wrong case. If strict is set, it also rejects unknown fields.
func DecodeJSON(b []byte, into any, strict bool) error {
	b, err := utf8Body(b)
	if err != nil {
		return err
	}
	dec := json.NewDecoder(bytes.NewReader(b))
	ck := jsonChecker{dec: dec, strict: strict}
	if err := ck.value(reflect.TypeOf(into).Elem(), ""); err != nil {
		return err
	}
	if _, err := dec.Token(); !errors.Is(err, io.EOF) {
		return Malformed("there is more data after the JSON value", "send one object")
	}
	if t := bytes.TrimSpace(b); t[0] != '{' {
		return Malformed("the body must be a JSON object", "")
	}
	return decodeProblem(json.Unmarshal(b, into))
}

func decodeProblem(err error) error {
	var te *json.UnmarshalTypeError
	var pe *time.ParseError
	switch {
	case err == nil:
		return nil
	case errors.As(err, &pe):
		return Malformed(excerpt.Of(strings.Trim(pe.Value, `"`), 64)+" is not a time", "write it like 2030-01-31T06:00:00Z")
	case errors.As(err, &te):
		return Malformed(fmt.Sprintf("the field %s is a %s and must be %s", te.Field, te.Value, typeText(te.Type)), "")
	}
	return Malformed(excerpt.Of(err.Error(), 256), "")
}

func typeText(t reflect.Type) string {
	if t == reflect.TypeFor[api.Duration]() {
		return `a string such as "1h30m"`
	}
	switch t.Kind() {
	case reflect.Int, reflect.Int64, reflect.Uint64:
		return "a whole number within range"
	case reflect.String:
		return "a string"
	case reflect.Bool:
		return "true or false"
	case reflect.Slice:
		return "an array"
	case reflect.Struct, reflect.Map:
		return "an object"
	}
	return "a number"
}

// maxDepth bounds the nesting of bodies; ours are shallow.
const maxDepth = 16

// jsonChecker walks JSON along the type that it will be decoded into.
type jsonChecker struct {
	dec    *json.Decoder
	strict bool
	depth  int
}

// value checks the next JSON value against the type t. If t is nil, any field names are accepted.
func (k *jsonChecker) value(t reflect.Type, path string) error {
	tok, err := k.dec.Token()
	if err != nil {
		return Malformed("the body is not JSON: "+excerpt.Of(err.Error(), 128), "")
	}
	d, ok := tok.(json.Delim)
	if !ok {
		return nil
	}
	if k.depth++; k.depth > maxDepth {
		return Malformed("the body is nested too deeply", "")
	}
	defer func() { k.depth-- }()
	t = structOf(t)
	if d == '[' {
		var elem reflect.Type
		if t != nil && t.Kind() == reflect.Slice {
			elem = t.Elem()
		}
		for k.dec.More() {
			if err := k.value(elem, path); err != nil {
				return err
			}
		}
	} else if err := k.object(t, path); err != nil {
		return err
	}
	if _, err := k.dec.Token(); err != nil { // the closing bracket or brace
		return Malformed("the body is not JSON: "+excerpt.Of(err.Error(), 128), "")
	}
	return nil
}

func (k *jsonChecker) object(t reflect.Type, path string) error {
	fields := jsonFields(t)
	seen := map[string]bool{}
	for k.dec.More() {
		tok, err := k.dec.Token()
		name, ok := tok.(string)
		if err != nil || !ok {
			return Malformed("the body is not JSON", "")
		}
		if seen[name] {
			return Malformed("the field "+excerpt.Of(path+name, 64)+" is given twice", "")
		}
		seen[name] = true
		var ft reflect.Type
		switch {
		case fields != nil:
			known := false
			if ft, known = fields[name]; !known && (k.strict || differsOnlyInCase(name, fields)) {
				return Malformed("there is no field "+excerpt.Of(path+name, 64)+" here", suggest(name, slices.Sorted(maps.Keys(fields))))
			}
		case t != nil && t.Kind() == reflect.Map:
			ft = t.Elem()
		}
		if err := k.value(ft, path+name+"."); err != nil {
			return err
		}
	}
	return nil
}

// differsOnlyInCase reports whether name matches a known field when case is ignored. encoding/json would accept such a name.
func differsOnlyInCase(name string, fields map[string]reflect.Type) bool {
	for f := range fields {
		if strings.EqualFold(f, name) {
			return true
		}
	}
	return false
}

// structOf returns the type that t points to, or t itself if it is not a pointer. It returns nil for types that unmarshal from text.
func structOf(t reflect.Type) reflect.Type {
	for t != nil && t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if t == nil || reflect.PointerTo(t).Implements(reflect.TypeFor[encoding.TextUnmarshaler]()) {
		return nil
	}
	return t
}

// jsonFields returns a struct's JSON fields, including those of embedded structs; nil for other
// types.
func jsonFields(t reflect.Type) map[string]reflect.Type {
	if t == nil || t.Kind() != reflect.Struct {
		return nil
	}
	out := map[string]reflect.Type{}
	for _, f := range reflect.VisibleFields(t) {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		if f.Anonymous || !f.IsExported() || name == "-" || name == "" {
			continue
		}
		out[name] = f.Type
	}
	return out
}

// utf8Body converts a JSON body to UTF-8 and rejects invalid text, which encoding/json would silently replace with U+FFFD. The body
// may have a byte order mark or be UTF-16, like many files from Windows.
func utf8Body(b []byte) ([]byte, error) {
	if len(b) == 0 {
		return nil, Malformed("the request body must be a JSON object", "see /v1/openapi.json for its fields")
	}
	// UTF-16 without a byte order mark can be valid UTF-8, but a JSON text then has a zero in its first two bytes.
	if !utf8.Valid(b) || b[0] == 0 || bytes.HasPrefix(b, []byte("\uFEFF")) || len(b) > 1 && b[1] == 0 {
		text, err := charset.Decode(b)
		if err != nil {
			return nil, Malformed(err.Error(), "")
		}
		if line := charset.FaultyLine(text); line > 0 {
			return nil, Malformed(fmt.Sprintf("line %d of the body is not UTF-8", line),
				"send it as UTF-8; in Windows PowerShell: -Body ([Text.Encoding]::UTF8.GetBytes($json))")
		}
		b = []byte(text)
	}
	if half := loneSurrogate(b); half != "" {
		return nil, Malformed("the body has "+half+", which is half of a surrogate pair", "send both halves, or the character itself")
	}
	return b, nil
}

// loneSurrogate returns the first \uXXXX escape in b that is an unpaired surrogate, or "" if there is none.
func loneSurrogate(b []byte) string {
	for {
		i := bytes.IndexByte(b, '\\')
		if i < 0 || i+1 >= len(b) {
			return ""
		}
		b = b[i:]
		first, ok := escaped(b)
		switch {
		case !ok:
			b = b[2:]
		case !utf16.IsSurrogate(first):
			b = b[6:]
		default:
			second, _ := escaped(b[6:])
			if utf16.DecodeRune(first, second) == utf8.RuneError {
				return string(b[:6])
			}
			b = b[12:]
		}
	}
}

// escaped decodes the \uXXXX escape at the start of b, if there is one.
func escaped(b []byte) (rune, bool) {
	if len(b) < 6 || b[0] != '\\' || b[1] != 'u' {
		return 0, false
	}
	n, err := strconv.ParseUint(string(b[2:6]), 16, 16)
	return rune(n), err == nil //nolint:gosec // 16 bits
}
