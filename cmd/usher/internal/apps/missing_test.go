package apps

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
)

func TestMissingPackageOrInterpreterIsNamed(t *testing.T) {
	notFound := &exec.Error{Name: "Rscript", Err: exec.ErrNotFound}
	for _, tt := range []struct{ detail, output, want string }{
		{notFound.Error(), "", "lacks the program Rscript"},
		{`exec: "/opt/R/Rscript": stat /opt/R/Rscript: no such file or directory`, "", "lacks the program /opt/R/Rscript"},
		{"", "[1] Error in library(data.table) : there is no package called ‘data.table’", "R package data.table is"},
		{"", "[1] Error in loadNamespace(x) :\n[1]   there is no package called 'DT'\n[1] Execution halted", "R package DT is"},
		{"", "[1] Error: package ‘zoo’ required by ‘xts’ could not be found", "R package zoo is"},
		{"", "[1] ModuleNotFoundError: No module named 'sklearn'", "Python module sklearn is"},
		{"", "[1] In library(package, lib.loc = lib.loc) :\n[1]   there is no package called ‘x’\n[1] Error: no data", ""},
		{"", "[1] Error in f() : could not find function\n[1] In addition: Warning\n[1] there is no package called ‘x’", "R package x is"},
		{"", "[1] Error in library(x) : there is no package called ‘x’\n[1] Error: the database is down", ""},
		{"", "Error in loadNamespace(x) : there is no package called ‘renv’", "lacks the package renv"},
		{"", "[1] ImportError: Missing optional dependency 'openpyxl'.  Use pip or conda", "Python module openpyxl is"},
		{"", "[1] ImportError: `Import openpyxl` failed.  Use pip or conda", "Python module openpyxl is"},
		{"exit status 1", "[1] SyntaxError: invalid syntax", ""},
	} {
		got := whatIsMissing(api.Trial{Detail: tt.detail, Output: strings.Split(tt.output, "\n")})
		if !strings.Contains(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("%s%s: got %q, want %q", tt.detail, tt.output, got, tt.want)
		}
	}
}
