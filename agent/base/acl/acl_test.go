package acl

import (
	"crypto/sha1"
	"encoding/binary"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

const users, stranger = "S-1-5-32-545", "S-1-5-21-1-2-3-1001"

func TestServiceSIDIsDerivedFromItsName(t *testing.T) {
	for name, want := range map[string]string{
		"USHER": Service,
		// The SID of this service is well known, so it confirms that the test derives SIDs correctly.
		"TRUSTEDINSTALLER": "S-1-5-80-956008885-3418522649-1831038044-1853292631-2271478464",
	} {
		sum, got := sha1.Sum([]byte(strings.Join(strings.Split(name, ""), "\x00")+"\x00")), "S-1-5-80" //nolint:gosec // Windows's choice
		for word := range slices.Chunk(sum[:], 4) {
			got += fmt.Sprint("-", binary.LittleEndian.Uint32(word))
		}
		if got != want {
			t.Errorf("the SID of %s is %s, want %s", name, got, want)
		}
	}
}

func TestListReportsUntrustedAccountsAndPublicReadOrWriteAccess(t *testing.T) {
	for name, c := range map[string]struct {
		entry                 Entry
		other, public, writes bool
	}{
		"service":                      {Entry{Service, FullControl}, false, false, false},
		"creator":                      {Entry{"S-1-3-0", FullControl}, false, false, false},
		"one account":                  {Entry{stranger, FullControl}, true, false, false},
		"users read":                   {Entry{users, ReadAndExecute}, true, true, false},
		"users add, as in ProgramData": {Entry{users, 0x116}, true, true, true},
		"generic read":                 {Entry{everyone, 0x80000000}, true, true, false},
		"generic all":                  {Entry{"S-1-5-11", 0x10000000}, true, true, true},
		"domain users change the list": {Entry{"S-1-5-21-1-2-3-513", 0x40000}, true, true, true},
		"users only traverse":          {Entry{users, 0x1200a0}, false, false, false},
	} {
		l := List{Administrators, []Entry{c.entry, {System, FullControl}, c.entry}}
		if (len(l.Others()) == 1) != c.other || (len(l.Public(AnyAccess)) == 1) != c.public || (len(l.Public(AnyWrite)) == 1) != c.writes {
			t.Errorf("%s: Others = %v, Public(AnyAccess) = %v, Public(AnyWrite) = %v, want an entry in each: %t, %t, %t",
				name, l.Others(), l.Public(AnyAccess), l.Public(AnyWrite), c.other, c.public, c.writes)
		}
	}
}

func TestDescriptorGrantsSystemAndAdministratorsFullControl(t *testing.T) {
	want := "O:S-1-5-32-544D:PAI(A;OICI;0x1200a9;;;" + Service + ")(A;OICI;0x1f01ff;;;S-1-5-18)(A;OICI;0x1f01ff;;;S-1-5-32-544)"
	if got := sddl(Administrators, "OICI", []Entry{{Service, ReadAndExecute}}); got != want {
		t.Errorf("sddl = %s\nwant %s", got, want)
	}
}

func TestCheckOwnerRejectsWhatAnOrdinaryUserCreated(t *testing.T) {
	dir := t.TempDir()
	testkit.OK(t, os.WriteFile(filepath.Join(dir, "usher.yaml"), nil, 0o600))
	open := List{Administrators, []Entry{{users, Modify}}}
	for name, c := range map[string]struct {
		dir       List
		fileOwner string
		err       error
		ok        bool
	}{
		"missing":                         {err: fs.ErrNotExist, ok: true},
		"unreadable":                      {err: fs.ErrPermission},
		"no owner":                        {},
		"created by a user":               {dir: List{Owner: stranger}, fileOwner: System},
		"open":                            {dir: open, fileOwner: System, ok: true},
		"open, with a user's file":        {dir: open, fileOwner: stranger},
		"closed, with an operator's file": {dir: List{Owner: System}, fileOwner: stranger, ok: true},
	} {
		err := checkOwner(dir, func(path string) (List, error) {
			if path == dir {
				return c.dir, c.err
			}
			return List{Owner: c.fileOwner}, nil
		})
		if (err == nil) != c.ok {
			t.Errorf("%s: checkOwner = %v, want success: %t", name, err, c.ok)
		}
	}
}
