package config

import "testing"

func TestSetKeyKeepsOtherKeysAndComments(t *testing.T) {
	for _, tt := range []struct {
		file, key string
		value     any
		want      string
	}{
		{"", "build", true, "build: true\n"},
		{"# only\r\n", "door.listen", ":81", "# only\ndoor:\n  listen: :81\n"},
		{"\xff\xfea\x00:\x00 \x001\x00", "b", "2", "a: 1\nb: \"2\"\n"},
		{"# top\ndata_dir: 'D:\\x' # here\ndoor:\n", "door.listen", ":81", "# top\ndata_dir: 'D:\\x' # here\ndoor:\n  listen: :81\n"},
		{"door: {listen: ':1', tls: x}", "door.listen", "a:81", "door: {listen: 'a:81', tls: x}\n"},
		{"door.listen: :1", "door.listen", ":81", "door.listen: :81\n"},
		{"engines: builtin", "engines", []string{"builtin", "b"}, "engines:\n  - builtin\n  - b\n"},
		{"engines:\n- a # wiki\n", "engines", []string{"a", "b"}, "engines:\n  - a # wiki\n  - b\n"},
	} {
		if got, err := SetKey([]byte(tt.file), tt.key, tt.value); err != nil || string(got) != tt.want {
			t.Errorf("SetKey(%q, %s, %v) = %q, %v; want %q", tt.file, tt.key, tt.value, got, err, tt.want)
		}
	}
}
