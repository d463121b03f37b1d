package user

import (
	"testing"
	"time"
)

// TestOneSpelling checks that a user is the same one however a proxy, a token or an operator writes the name.
func TestOneSpelling(t *testing.T) {
	for _, tt := range []struct {
		in         string
		ignoreCase bool
		want       string
	}{
		{"ada", false, "ada"}, {" Ada \t", false, "Ada"}, {"ada\u00a0", false, "ada"}, {`CORP\Ada `, true, `corp\ada`},
		{"Ju\u0308rgen", false, "J\u00fcrgen"}, {"JU\u0308RGEN", true, "j\u00fcrgen"}, {"ada lovelace", false, "ada lovelace"}, {" ", false, ""},
	} {
		if got := Canonical(tt.in, tt.ignoreCase); got != tt.want {
			t.Errorf("%q is %q, want %q", tt.in, got, tt.want)
		}
		i := New(Config{IgnoreCase: tt.ignoreCase}, nil, time.Now)
		if got, _, err := i.Name(tt.in); got != tt.want || err != nil {
			t.Errorf("a door takes %q for %q, %v", tt.in, got, err)
		}
	}
}
