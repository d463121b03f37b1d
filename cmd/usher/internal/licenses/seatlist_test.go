package licenses

import (
	"fmt"
	"strings"
	"testing"
)

func TestListOfNamesIsReadAsSavedOrRefusedWithItsCause(t *testing.T) {
	for name, tt := range map[string]struct{ file, want string }{
		"plain":               {"ada\nCORP\\jörg\n", `["ada" "CORP\\jörg"]`},
		"Notepad":             {"\xef\xbb\xbfada\r\n\r\n ben \r\n   \r\ncleo", `["ada" "ben" "cleo"]`},
		"PowerShell 5":        {"\xff\xfea\x00\r\x00\n\x00\xf6\x00\r\x00\n\x00", `["a" "ö"]`},
		"an old Mac":          {"ada\rben\r", `["ada" "ben"]`},
		"quoted":              {"# sales\n\"Lovelace, Ada\"\n\"ben\"\n", `["Lovelace, Ada" "ben"]`},
		"Latin-1":             {"ada\nj\xf6rg\n", "line 2 is not text"},
		"Export-Csv":          {"#TYPE Selected.ADUser\n\"SamAccountName\"\n\"ada\"\n", `line 2, "SamAccountName", looks like a heading`},
		"joined files":        {"\xef\xbb\xbfada\n\xef\xbb\xbfben\n", `["ada" "ben"]`},
		"a comment":           {"ada # until May\nben_example.com#EXT#@example.org\n", `["ada" "ben_example.com#EXT#@example.org"]`},
		"a quoted #":          {"\"Kiosk #1\"\n\"Kiosk #2\" # hall\n", `["Kiosk #1" "Kiosk #2"]`},
		"other comments":      {"  # sales\nada\t# until May, then \"ben\n", `["ada"]`},
		"a heading":           {"Email address\nada\n", `line 1, "Email address", looks like a heading`},
		"a column's name":     {"user_id\nada\n", `line 1, "user_id", looks like a heading`},
		"spaces in a heading": {"User principal name\nada\n", "looks like a heading"},
		"another heading":     {"Anmeldename\nada\n", "looks like a heading"},
		"uid":                 {"uid\nada\n", "looks like a heading"},
		"a later surname":     {"ada\nb.surname\n", `["ada" "b.surname"]`},
		"an underline":        {"--------\nada\n", `line 1, "--------", has no letter or digit`},
		"a zero-width space":  {"ada\nb\u200ben\n", `line 2, "b\u200ben", has an invisible character`},
		"a Persian joiner":    {"a\u200cb\n", `["a\u200cb"]`},
		"a failed lookup":     {"ada\r\n#N/A\r\n", `line 2, "#N/A", is a spreadsheet's error`},
		"a long line":         {"ada\n" + strings.Repeat("a", 600), "is longer than 256 bytes"},
		"a bell":              {"ada\nben\a\n", `line 2, "ben\a", has a control character`},
		"commas":              {"ada\nben,sales\n", "line 2 has several columns"},
		"German Excel":        {"ada;Vertrieb\n", "line 1 has several columns"},
		"copied cells":        {"ada\tsales\n", "line 1 has several columns"},
		"an unended quote":    {"ada\n\"ben\ncleo\n", "line 2"},
		"empty":               {"\n\n", "no names"},
	} {
		t.Run(name, func(t *testing.T) {
			names, err := parseNames([]byte(tt.file))
			got := fmt.Sprintf("%q", names)
			if err != nil {
				got = err.Error()
			}
			if !strings.Contains(got, tt.want) {
				t.Errorf("got %s, want %s", got, tt.want)
			}
		})
	}
}
