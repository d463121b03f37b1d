package console

import (
	"encoding/json"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"
)

// operation is the OpenAPI description of one method and path.
type operation struct {
	Parameters []struct {
		Name string
		Ref  string `json:"$ref"` // set instead of Name for a shared parameter
	}
}

func (o *operation) takes(name string) bool {
	for _, p := range o.Parameters {
		if p.Name == name || p.Ref == "#/components/parameters/"+name {
			return true
		}
	}
	return false
}

// operations returns a function that finds a request's operation in the real API's description, or nil if there is none.
var operations = sync.OnceValues(func() (func(*http.Request) *operation, error) {
	text, err := os.ReadFile("../testdata/openapi.json")
	if err != nil {
		return nil, err
	}
	var described struct {
		Paths map[string]map[string]*operation
	}
	if err := json.Unmarshal(text, &described); err != nil {
		return nil, err
	}
	mux, byPattern := http.NewServeMux(), map[string]*operation{}
	for path, methods := range described.Paths {
		for method, o := range methods {
			pattern := strings.ToUpper(method) + " " + strings.ReplaceAll(path, "{path}", "{path...}")
			byPattern[pattern] = o
			mux.Handle(pattern, http.NotFoundHandler())
		}
	}
	return func(r *http.Request) *operation {
		_, pattern := mux.Handler(r)
		return byPattern[pattern]
	}, nil
})

// asDescribed wraps a fake API and fails the test for any request that the real API does not support.
func asDescribed(t testing.TB, fake http.Handler) http.Handler {
	t.Helper()
	find, err := operations()
	if err != nil {
		t.Fatal(err)
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		o := find(r)
		if o == nil {
			t.Errorf("the API has no %s %s", r.Method, r.URL.Path)
		}
		for name := range r.URL.Query() {
			if o != nil && !o.takes(name) {
				t.Errorf("%s %s has no parameter %s", r.Method, r.URL.Path, name)
			}
		}
		fake.ServeHTTP(w, r)
	})
}
