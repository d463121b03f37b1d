package acl

import (
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/windows"
)

func TestWindowsParsesDescriptors(t *testing.T) {
	for text, want := range map[string][]Entry{
		sddl(System, "OICI", nil):        {{System, FullControl}, {Administrators, FullControl}, {Service, FullControl}},
		"O:SYD:(D;;FA;;;WD)(A;;FA;;;BU)": {{users, FullControl}},
		"O:SY":                           {{everyone, FullControl}},
	} {
		sd, err := windows.SecurityDescriptorFromString(text)
		must(t, err)
		if l, err := listOf(sd); err != nil || l.Owner != System || !slices.Equal(l.Entries, want) {
			t.Errorf("%s: %v, %v", text, l, err)
		}
	}
}

// Wine remembers only whether Everyone has access, so this uses that group.
func TestGrantAndProtect(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "a b", "ä")
	check := func(step string, err error, public int) {
		t.Helper()
		must(t, err)
		if l, err := Read(dir); err != nil || len(l.Public(AnyAccess)) != public {
			t.Errorf("after %s: %v, %v", step, l, err)
		}
	}
	check("MkdirAll", MkdirAll(dir), 0)
	check("Grant", Grant(dir, Entry{everyone, Modify}), 1)
	check("a second MkdirAll", MkdirAll(dir), 1)
	check("Protect", Protect(dir), 0)
	must(t, CheckOwner(dir))
	must(t, CheckOwner(filepath.Join(dir, "missing")))
	if sid, err := Lookup(Name(Administrators)); sid != Administrators {
		t.Errorf("Lookup: %s, %v", sid, err)
	}
}
