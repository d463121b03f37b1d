package config

import (
	"path/filepath"
	"testing"
)

func TestProgramsNeedAbsolutePathsAndClosedQuotes(t *testing.T) {
	root := filepath.VolumeName(t.TempDir()) + "/"
	for entry, want := range map[string]bool{
		`qv="` + root + `Program Files/Qv.exe" /r "a b"`: true,
		`qv=` + root + `qv /r`:                           true,
		`qv="` + root + `Program Files/Qv.exe /r`:        false,
		`qv="Program Files/Qv.exe"`:                      false,
	} {
		var v validator
		if v.programs([]string{entry}); (len(v.problems) == 0) != want {
			t.Errorf("programs(%s) found the problems %+v, want valid: %t", entry, v.problems, want)
		}
	}
}
