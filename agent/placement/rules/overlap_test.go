package rules

import "testing"

func TestOverlap(t *testing.T) {
	for _, test := range []struct {
		a, b string
		want bool
	}{
		{"", "", true},
		{"", "*", true},
		{"", "?", false},
		{"a", "a", true},
		{"a", "b", false},
		{"a", "ab", false},
		{"a?", "?b", true},
		{"a*", "*b", true},
		{"a*", "b*", false},
		{"a*c", "ab*", true},
		{"*a", "*b", false},
		{"a*b", "a", false},
		{"documents/qvd/*", "documents/*.qvd", true},
		{"documents/qvd/*", "documents/sales.qvd", false},
		{"documents/sales*", "documents/sales.qvw", true},
		{"*a*b*c*", "b?a", false},
		{"*a*b*c*", "abc", true},
		{"**", "x?", true},
	} {
		if Overlap(test.a, test.b) != test.want || Overlap(test.b, test.a) != test.want {
			t.Errorf("%q and %q: want %v", test.a, test.b, test.want)
		}
	}
}
