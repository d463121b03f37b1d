package console

import "testing"

func TestShorten(t *testing.T) {
	for _, tt := range []struct{ name, text, want string }{
		{"console.js", "'use strict';\n// what it\n// does\nif (a) { // why\n    b();\n}\n/* more\n   words */\nc('//d');\n", "'use strict';\nif (a) { // why\nb();\n}\nc('//d');\n"},
		{"console.css", "/* what\n   it is */\n:root > a :hover, b {\n  width: calc(1rem + 2px); /* why */\n  margin: 0 auto\n}\n@media (width > 9rem) { a { top: 0 } }\n", ":root > a :hover,b{width:calc(1rem + 2px);margin:0 auto}@media (width > 9rem){a{top:0}}"},
	} {
		if got := string(minify(tt.name, []byte(tt.text))); got != tt.want {
			t.Errorf("%s comes to %q", tt.name, got)
		}
	}
}
