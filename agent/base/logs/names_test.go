package logs

import (
	"bytes"
	"io"
	"testing"
)

func TestNames(t *testing.T) {
	const id, other = "vqt5ukj7aaaabbbb", "nfs3afucccccdddd"
	var out bytes.Buffer
	names := new(Names)
	w := names.Writer(&out)
	tests := []struct{ line, want string }{
		{`{"node":"` + id + `","peer":"` + other + `"}`, `{"node":"n1","peer":"n2"}`},
		{"INF leader=" + id, "INF leader=n1"},
		{"Node at " + id + " [Candidate]\n", "Node at n1 [Candidate]\n"},
		{"x" + id + " " + id + "_ aaaabbbbccccdddd", "x" + id + " " + id + "_ aaaabbbbccccdddd"},
		{"", ""},
	}
	for _, known := range []bool{false, true} {
		if known {
			names.Use(func(s string) string { return map[string]string{id: "n1", other: "n2"}[s] })
		}
		for _, tt := range tests {
			out.Reset()
			want := tt.want
			if !known {
				want = tt.line
			}
			if n, err := io.WriteString(w, tt.line); err != nil || n != len(tt.line) || out.String() != want {
				t.Errorf("known %v: %q, %d, %v; want %q", known, &out, n, err, want)
			}
		}
	}
}
