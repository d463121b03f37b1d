package qlikview

import (
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestSharesInFindsUNCPaths(t *testing.T) {
	for line, want := range map[string][]string{
		`LOAD * FROM [\\nas\qlik\QVD\Sales 2030.qvd] (qvd);`:   {`\\nas\qlik\QVD\Sales 2030.qvd`},
		`LOAD * FROM \\nas\qlik\QVD\*.qvd (qvd);`:              {`\\nas\qlik\QVD`},
		`SET vPath = '\\nas\qlik\';`:                           {`\\nas\qlik`},
		`$(Include=\\nas.corp.example\qlik\inc\calendar.qvs);`: {`\\nas.corp.example\qlik\inc\calendar.qvs`},
		`Data Source=\\nas\db\shop.mdb;Password=canary`:        {`\\nas\db\shop.mdb`},
		`DocumentDirectory=\\nas\qlik docs`:                    {`\\nas\qlik docs`},
		`copy \\nas\a\x.csv \\nas2\b\`:                         {`\\nas\a\x.csv`, `\\nas2\b`},
		`\\nas\qlik`:                                           {`\\nas\qlik`},
		`\\nas`:                                                nil,
		`\\`:                                                   nil,
		`// http://example.com/a`:                              nil,
		`REPLACE(x, '\\', '\')`:                                nil,
		`C:\ProgramData\QlikTech`:                              nil,
		"":                                                     nil,
	} {
		if diff := cmp.Diff(want, SharesIn(line)); diff != "" {
			t.Errorf("SharesIn(%s) (-want +got):\n%s", line, diff)
		}
	}
}

func TestSharePathsMapToLibraryFolders(t *testing.T) {
	all := []Library{
		{Name: "documents", Folder: "/srv/usher/documents", Same: true}, {Name: "qvd", Folder: `D:\usher\qvd`, Same: true},
		{Name: "apps", Folder: "/srv/usher/apps"}, {Name: "new", Same: true},
	}
	for path, want := range map[string]string{
		`\\nas\Documents\Sales.qvw`:    "/srv/usher/documents/Sales.qvw",
		`\\nas\qlik\QVD\eu\sales.qvd`:  `D:\usher\qvd\eu\sales.qvd`,
		`\\nas\qlik\QVD`:               `D:\usher\qvd`,
		`\\nas\QlikShare\Apps`:         "its path in library apps, once the library has the same folder on all nodes: usher library status apps",
		`\\nas\new`:                    "its path in library new, which has no folder yet: usher library status new",
		`\\documents\other\budget.csv`: "its path in the library that now holds these files: usher library status NAME",
	} {
		if got := InsteadOf(path, all); got != want {
			t.Errorf("InsteadOf(%s):\ngot  %s\nwant %s", path, got, want)
		}
	}
}

func TestParseFindsSharesButSkipsSecretElements(t *testing.T) {
	c, err := Parse([]byte("<Config>\n<Mounts><Folder>canary \\\\nas\\docs;canary</Folder></Mounts>\n<AddCluster>\n<AddQvs><Password>\\\\canary\\x</Password><Username>\\\\canary\\x</Username>\n<Log>\n \\\\nas\\logs</Log></AddQvs></AddCluster></Config>"))
	if diff := cmp.Diff([]Value{{`\\nas\docs`, 2}, {`\\nas\logs`, 6}}, c.Shares); diff != "" || err != nil {
		t.Errorf("Parse: %v, shares (-want +got):\n%s", err, diff)
	}
}
