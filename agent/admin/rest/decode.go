package rest

import (
	"bytes"
	"cmp"
	"encoding"
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"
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

// DecodeJSON decodes a JSON object, or returns a problem that says what to correct. It rejects data after the object, duplicate fields,
// field names in the wrong case, and unknown fields. If strict is not set and the first such name is unknown in any case, the sender is
// taken to be a newer release, and all such names are ignored.
func DecodeJSON(b []byte, into any, strict bool) error {
	b, err := utf8Body(b)
	if err != nil {
		return err
	}
	if err := checkSyntax(b); err != nil {
		return err
	}

	// Values are read by the rules of version 1, which wrote them. For example, it writes a time.Duration as a number.
	rules := json.JoinOptions(jsonv1.DefaultOptionsV1(), json.MatchCaseInsensitiveNames(false), jsonv1.ReportErrorsWithLegacySemantics(false))
	err = json.Unmarshal(b, into, rules, json.RejectUnknownMembers(true))
	if !strict && isNewerField(err) {
		err = json.Unmarshal(b, into, rules)
	}
	if err != nil {
		return valueProblem(err)
	}
	return nil
}

// maxDepth bounds the nesting of bodies; ours are shallow.
const maxDepth = 16

// checkSyntax returns a problem unless b is exactly one JSON object, without duplicate names or deep nesting.
func checkSyntax(b []byte) error {
	dec := jsontext.NewDecoder(bytes.NewBuffer(b))
	isObject := dec.PeekKind() == jsontext.KindBeginObject
	for isOpen := true; isOpen; isOpen = dec.StackDepth() > 0 {
		if _, err := dec.ReadToken(); err != nil {
			return syntaxProblem(b, err)
		}
		if dec.StackDepth() > maxDepth {
			return Malformed("the body is nested too deeply", "")
		}
	}

	if _, err := dec.ReadToken(); !errors.Is(err, io.EOF) {
		return Malformed("there is more data after the JSON value", "send one object")
	}
	if !isObject {
		return Malformed("the body must be a JSON object", "")
	}
	return nil
}

var leadingSurrogate = regexp.MustCompile(`^\\u[dD][89a-fA-F][0-9a-fA-F]{2}`)

// syntaxProblem explains an error that the decoder has found in b.
func syntaxProblem(b []byte, err error) error {
	if e, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		if errors.Is(e, jsontext.ErrDuplicateName) {
			return Malformed("the field "+fieldPath(e.JSONPointer)+" is given twice", "")
		}
		if half := leadingSurrogate.Find(b[min(int(e.ByteOffset), len(b)):]); half != nil {
			return Malformed("the body has "+string(half)+", which is half of a surrogate pair", "send both halves, or the character itself")
		}
		err = fmt.Errorf("near byte %d: %w", e.ByteOffset, e.Err)
	}
	return Malformed("the body is not JSON: "+excerpt.Of(err.Error(), 128), "")
}

// isNewerField reports whether err is about an unknown field, other than a known one in the wrong case.
func isNewerField(err error) bool {
	e, ok := errors.AsType[*json.SemanticError](err)
	if !ok || !errors.Is(e, json.ErrUnknownName) {
		return false
	}
	return !slices.ContainsFunc(fieldNames(e.GoType), func(name string) bool { return strings.EqualFold(name, e.JSONPointer.LastToken()) })
}

// valueProblem explains why valid JSON does not match its Go type.
func valueProblem(err error) error {
	if e, ok := errors.AsType[*time.ParseError](err); ok {
		return Malformed(excerpt.Of(strings.Trim(e.Value, `"`), 64)+" is not a time", "write it like 2030-01-31T06:00:00Z")
	}

	e, ok := errors.AsType[*json.SemanticError](err)
	switch {
	case !ok:
		return Malformed(excerpt.Of(err.Error(), 256), "")
	case errors.Is(e, json.ErrUnknownName):
		return Malformed("there is no field "+fieldPath(e.JSONPointer)+" here", suggest(e.JSONPointer.LastToken(), fieldNames(e.GoType)))
	case e.JSONKind != jsontext.KindString || e.Err == nil:
		return Malformed(fmt.Sprintf("the field %s is %s and must be %s", fieldPath(e.JSONPointer), valueText(e), typeText(e.GoType)), "")
	case reflect.PointerTo(e.GoType).Implements(reflect.TypeFor[encoding.TextUnmarshaler]()): // Our types explain their own errors.
		return Malformed(excerpt.Of(e.Err.Error(), 256), "")
	}
	return Malformed("the field "+fieldPath(e.JSONPointer)+" is invalid: "+excerpt.Of(e.Err.Error(), 128), "")
}

// fieldPath returns a pointer such as /call/url as call.url, shortened for a message.
func fieldPath(p jsontext.Pointer) string {
	return excerpt.Of(strings.Join(slices.Collect(p.Tokens()), "."), 64)
}

// fieldNames returns the sorted JSON names of a struct's fields, including those of embedded structs.
func fieldNames(t reflect.Type) (names []string) {
	for _, f := range reflect.VisibleFields(t) {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		if !f.Anonymous && f.IsExported() && name != "-" && name != "" {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func valueText(e *json.SemanticError) string {
	switch e.JSONKind {
	case jsontext.KindBeginObject:
		return "an object"
	case jsontext.KindBeginArray:
		return "an array"
	case jsontext.KindTrue, jsontext.KindFalse:
		return "a bool"
	}
	return strings.TrimSpace(fmt.Sprintf("a %s %.64s", e.JSONKind, []byte(e.JSONValue)))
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

// utf8Body converts a JSON body to UTF-8, or says which line is invalid. The body may have a byte order mark or be UTF-16, like many
// files from Windows.
func utf8Body(b []byte) ([]byte, error) {
	if len(b) == 0 {
		return nil, Malformed("the request body must be a JSON object", "see /v1/openapi.json for its fields")
	}
	// UTF-16 without a byte order mark can be valid UTF-8, but a JSON text then has a zero in its first two bytes.
	isUTF16 := bytes.IndexByte(b[:min(len(b), 2)], 0) >= 0
	if isUTF16 || !utf8.Valid(b) || bytes.HasPrefix(b, []byte("\uFEFF")) {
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
	return b, nil
}
