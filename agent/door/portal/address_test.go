package portal

import (
	"net/url"
	"strings"
	"testing"
)

// FuzzAddress checks that no pattern and no document's name make a link that leads to another host.
func FuzzAddress(f *testing.F) {
	for _, pattern := range []string{"/doc/{document}", "/{document}...", "/x.htm?document={document}&y=1", "/{document}/start"} {
		f.Add(pattern, "a/b ä&c")
		f.Add(pattern, "//other.example/x")
	}
	f.Fuzz(func(t *testing.T, pattern, name string) {
		a, err := ParseAddress(pattern)
		if err != nil || name == "" { // documents have names
			return
		}
		address, _ := a.Of(name)
		if !strings.HasPrefix(address, "/") || strings.HasPrefix(address, "//") || strings.Contains(address, `\`) {
			t.Fatalf("%q with %q is %q, which browsers do not read as a path", pattern, name, address)
		}
		if u, err := url.Parse(address); err == nil && u.Host != "" {
			t.Fatalf("%q with %q leads to %s", pattern, name, u.Host)
		}
	})
}
