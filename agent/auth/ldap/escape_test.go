package ldap

import (
	"testing"

	wire "github.com/go-ldap/ldap/v3"
)

// FuzzInsert checks that any entered name is matched literally and cannot change the surrounding filter.
func FuzzInsert(f *testing.F) {
	for _, s := range []string{"ada", "*", "a)(uid=*", `\2a`, "(", "\x00", "ä", "\xff", "{name}", "", `a\`} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, name string) {
		p, err := wire.CompileFilter(insert("(&(a=b)(uid={name}))", name))
		if err != nil {
			t.Fatalf("CompileFilter with the name %q: %v", name, err)
		}
		if len(p.Children) != 2 || p.Children[1].Tag != wire.FilterEqualityMatch || len(p.Children[1].Children) != 2 {
			t.Fatalf("inserting %q changed the filter's structure, want one equality match", name)
		}
		if got := p.Children[1].Children[1].Data.String(); got != name {
			t.Errorf("%q is compared as %q", name, got)
		}
	})
}
