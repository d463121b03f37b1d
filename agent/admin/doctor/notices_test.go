package doctor

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

func unattendedFacts() Facts {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	return Facts{
		Now: now, Identity: &Identity{ID: "aaaaaaaaaaaaaaaa", Ends: now.Add(time.Hour), CAEnds: now.AddDate(1, 0, 0)},
		Disk: &Disk{Free: 50 << 30, Total: 100 << 30}, Files: &Files{Limit: 4096, Open: 10},
		Memory: &Memory{Free: 200 << 20, Total: 1 << 30},
	}
}

// noticeCases returns changes to unattendedFacts with the notices that they cause. A critical one ends in "!".
func noticeCases() map[string]func(*Facts) {
	return map[string]func(*Facts){
		"":                                 func(f *Facts) { f.Libraries = []Library{{Name: "*", SharesDataDisk: true}} },
		"disk space":                       func(f *Facts) { f.Disk.Free = 9 << 30 },
		"disk space,disk space exhausted!": func(f *Facts) { f.Disk.Free = DiskFailed - 1 },
		"library * room,library * room exhausted!": func(f *Facts) {
			f.Libraries = []Library{{Name: "*", Total: 1 << 40}, {Name: "unreadable", Err: errors.New("no")}}
		},
		"library * backup":       func(f *Facts) { f.WithoutBackup = []string{"*"} },
		"file descriptors":       func(f *Facts) { f.Files.Open = 4000 },
		"memory":                 func(f *Facts) { f.Memory.Free = 1 << 20 },
		"certificate authority":  func(f *Facts) { f.Identity.CAEnds = f.Now.Add(time.Hour) },
		"certificate authority!": func(f *Facts) { f.Identity.CAEnds = f.Now },
		"engine * load": func(f *Facts) {
			f.Engines = []Engine{
				{Name: "*", Health: peer.Healthy, DriverFails: true, LoadErr: errors.New("s3cret")},
				{Name: "dead", Health: peer.Dead, DriverFails: true},
			}
		},
	}
}

func TestResourceProblemsRaiseNotices(t *testing.T) {
	for want, change := range noticeCases() {
		f := unattendedFacts()
		change(&f)
		var got []string
		for _, n := range Notices(f) {
			if got = append(got, n.About+map[bool]string{true: "!"}[n.Critical]); strings.Contains(n.Text, "s3cret") {
				t.Errorf("the notice is %q, want it without the engine's error text", n.Text)
			}
		}
		if strings.Join(got, ",") != want {
			t.Errorf("the notices are %q, want %q", got, want)
		}
	}
}

// raisedByNotices returns the About of each notice that Notices returns in noticeCases.
func raisedByNotices() (out []string) {
	for _, change := range noticeCases() {
		f := unattendedFacts()
		change(&f)
		for _, n := range Notices(f) {
			out = append(out, n.About)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(out)))
}
