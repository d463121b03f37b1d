package rest

import (
	"encoding"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// The OpenAPI 3.1 document is generated from the route table and the Go types of the bodies, so it always matches the code.

func serveOpenAPI(c *Call) { c.writeJSON(http.StatusOK, "application/json", OpenAPI(c.s.routes)) }

type object = map[string]any

// OpenAPI returns the OpenAPI document for the public routes in table.
func OpenAPI(table []Route) map[string]any {
	d := &describer{schemas: object{}, params: object{}}
	paths := object{}
	for _, r := range table {
		if !r.Public() {
			continue
		}
		item, ok := paths[r.Pattern].(object)
		if !ok {
			item = object{}
			paths[r.Pattern] = item
		}
		item[strings.ToLower(r.Method)] = d.operation(r)
	}
	d.named(reflect.TypeFor[api.Problem]())
	return object{
		"openapi": "3.1.0",
		"info": object{
			"title": "usher admin API", "version": "v1",
			"description": "Reads are linearizable unless ?stale is given. Every response has its revision in X-Usher-Index. Errors " +
				"are problem documents (RFC 9457).",
		},
		"paths": paths,
		"components": object{
			"schemas":         d.schemas,
			"parameters":      d.params,
			"securitySchemes": object{"token": object{"type": "http", "scheme": "bearer"}},
		},
		"security": []object{{"token": []string{}}},
	}
}

// describer collects the schemas and parameters that operations refer to.
type describer struct{ schemas, params object }

func (d *describer) operation(r Route) object {
	op := object{
		"summary": r.Summary, "operationId": operationID(r), "parameters": d.parameters(r),
		"responses": object{strconv.Itoa(r.Status): d.success(r), "default": object{
			"description": "What is wrong, and what to do about it",
			"content":     object{api.ProblemType: object{"schema": object{"$ref": "#/components/schemas/Problem"}}},
		}},
	}
	if r.Role != "" {
		op["x-usher-role"] = string(r.Role)
	}
	if r.Scoped {
		op["x-usher-scoped"] = true // Scoped tokens may use the route.
	}
	if r.Open {
		op["security"] = []object{}
	}
	if r.In != nil {
		op["requestBody"] = object{"required": !r.optional, "content": object{"application/json": object{"schema": d.schema(r.In)}}}
		// Responses may gain fields, but requests with unknown fields are rejected.
		d.schemas[r.In.Name()].(object)["additionalProperties"] = false
	}
	return op
}

func (d *describer) success(r Route) object {
	ok := object{"description": "Done", "headers": object{
		api.HeaderIndex: object{"description": "revision that the response is based on", "schema": object{"type": "integer"}},
		api.HeaderStale: object{"description": "true if no quorum has confirmed the response", "schema": object{"type": "boolean"}},
		api.HeaderAge:   object{"description": "maximum age of a stale response in seconds", "schema": object{"type": "integer"}},
	}}
	switch {
	case r.Out != nil:
		ok["content"] = object{"application/json": object{"schema": d.schema(r.Out)}}
	case r.Streams:
		ok["content"] = object{"text/event-stream": object{"schema": d.schema(reflect.TypeFor[api.Event]())}}
	}
	return ok
}

func operationID(r Route) string {
	path := strings.NewReplacer("{", "by_", "}", "", "/", "_", "-", "_", ".", "_").Replace(strings.TrimPrefix(r.Pattern, "/v1/"))
	return strings.ToLower(r.Method) + "_" + strings.Trim(path, "_")
}

// pathParameters returns the names in braces in a route pattern.
func pathParameters(pattern string) []string {
	var out []string
	for part := range strings.SplitSeq(pattern, "/") {
		if name, ok := strings.CutPrefix(part, "{"); ok {
			out = append(out, strings.TrimSuffix(name, "}"))
		}
	}
	return out
}

func (d *describer) parameters(r Route) []object {
	out := []object{}
	text := object{"type": "string"}
	for _, name := range pathParameters(r.Pattern) {
		out = append(out, object{"name": name, "in": "path", "required": true, "schema": text})
	}
	shared := func(name, in, help string) {
		d.params[name] = object{"name": name, "in": in, "description": help, "schema": text}
		out = append(out, object{"$ref": "#/components/parameters/" + name})
	}
	for _, p := range r.parameters() {
		if slices.Contains(r.query, p) {
			out = append(out, object{"name": p.name, "in": "query", "description": p.help, "schema": text})
		} else {
			shared(p.name, "query", p.help)
		}
	}
	if r.conditional {
		shared("If-Match", "header", "apply the change only if the resource has this etag (in quotes) or, with *, only if it exists")
		shared("If-None-Match", "header", "with *, apply the change only if the resource does not exist")
	}
	if r.Kind != 0 {
		shared(api.HeaderIdempotency, "header", "a repeated request with the same key gets the result of the first")
		shared(api.HeaderAsk, "header", "refuse the change if one of its cautions is a question")
	}
	if slices.Contains(wideningKinds, r.Kind) {
		shared(api.HeaderWiden, "header",
			"allow: make a change that widens access as a side effect; never: refuse every change that widens access")
	}
	return out
}

// schema returns the JSON Schema of a type.
func (d *describer) schema(t reflect.Type) object {
	switch {
	case t.Kind() == reflect.Pointer:
		return object{"anyOf": []object{d.schema(t.Elem()), {"type": "null"}}}
	case t == reflect.TypeFor[time.Time]():
		return object{"type": "string", "format": "date-time"}
	case t == reflect.TypeFor[api.Duration]():
		return object{"type": "string", "description": "such as 1h30m"}
	case t == reflect.TypeFor[[]byte]():
		return object{"type": "string", "contentEncoding": "base64"}
	case t.Implements(reflect.TypeFor[encoding.TextMarshaler]()):
		return object{"type": "string"}
	}
	switch t.Kind() {
	case reflect.String:
		return object{"type": "string"}
	case reflect.Bool:
		return object{"type": "boolean"}
	case reflect.Int, reflect.Int64, reflect.Uint32, reflect.Uint64:
		return object{"type": "integer"}
	case reflect.Slice:
		return object{"type": "array", "items": d.schema(t.Elem())}
	case reflect.Map:
		return object{"type": "object", "additionalProperties": d.schema(t.Elem())}
	case reflect.Struct:
		return d.named(t)
	}
	panic(fmt.Sprintf("admin: no schema for %s", t)) // The route table uses an unsupported type.
}

// named registers the schema of a struct on first use and returns a reference to it.
func (d *describer) named(t reflect.Type) object {
	name := t.Name()
	if elem, ok := strings.CutPrefix(name, "List["); ok { // such as List[path/to/api.Node]
		name = strings.TrimSuffix(elem[strings.LastIndexByte(elem, '.')+1:], "]") + "List"
	}
	ref := object{"$ref": "#/components/schemas/" + name}
	if d.schemas[name] != nil {
		return ref
	}
	s := object{"type": "object"}
	d.schemas[name] = s // Register the schema before describing its fields, which may refer to the same type.
	fields, required := object{}, []string{}
	for _, f := range reflect.VisibleFields(t) {
		tag, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		if f.Anonymous || tag == "-" || tag == "" {
			continue
		}
		fields[tag] = d.schema(f.Type)
		if !strings.Contains(options, "omit") {
			required = append(required, tag)
		}
	}
	s["properties"], s["required"] = fields, required
	return ref
}
