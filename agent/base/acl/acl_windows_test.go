package acl

import (
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/windows"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestSecurityDescriptorYieldsItsOwnerAndTheEntriesThatAllowAccess(t *testing.T) {
	for text, want := range map[string][]Entry{
		sddl(System, "OICI", nil):        {{System, FullControl}, {Administrators, FullControl}, {Service, FullControl}},
		"O:SYD:(D;;FA;;;WD)(A;;FA;;;BU)": {{users, FullControl}},
		"O:SY":                           {{everyone, FullControl}},
	} {
		sd, err := windows.SecurityDescriptorFromString(text)
		testkit.OK(t, err)
		if l, err := listOf(sd); err != nil || l.Owner != System || !slices.Equal(l.Entries, want) {
			t.Errorf("listOf(%s) = %v, %v, want the owner System and %v", text, l, err, want)
		}
	}
}

// This test uses the group Everyone, because Wine remembers the access of no other account.
func TestGrantOpensADirectoryAndProtectClosesIt(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "a b", "ä")
	check := func(step string, err error, public int) {
		t.Helper()
		testkit.OK(t, err)
		if l, err := Read(dir); err != nil || len(l.Public(AnyAccess)) != public {
			t.Errorf("after %s: Read = %v, %v, want %d public entries", step, l, err, public)
		}
	}
	check("MkdirAll", MkdirAll(dir), 0)
	check("Grant", Grant(dir, Entry{everyone, Modify}), 1)
	check("a second MkdirAll", MkdirAll(dir), 1)
	check("Protect", Protect(dir), 0)
	testkit.OK(t, CheckOwner(dir))
	testkit.OK(t, CheckOwner(filepath.Join(dir, "missing")))
	if sid, err := Lookup(Name(Administrators)); sid != Administrators {
		t.Errorf("Lookup = %s, %v, want %s", sid, err, Administrators)
	}
}
