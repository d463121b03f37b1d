// Package acl keeps usher's files private on Windows, where access control lists take the place of file modes.
//
// Accounts are identified by their security identifiers (SIDs), because Windows translates their names. On other systems, the
// functions that touch files return errors.ErrUnsupported.
package acl

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// The accounts that may access usher's files.
const (
	System         = "S-1-5-18"
	Administrators = "S-1-5-32-544"
	// Service is NT SERVICE\usher. Windows derives it from the service's name, and adds it to the service's token whichever account
	// the service runs as. It can be used before the service exists.
	Service = "S-1-5-80-1076948066-651381602-199024767-1507392783-3463410948"
)

// Sets of rights to grant, as Explorer names them.
const (
	FullControl    = 0x1f01ff
	Modify         = 0x1301bf
	ReadAndExecute = 0x1200a9
)

// Sets of rights to look for. Both include generic rights, and the rights to change the list or the owner.
const (
	AnyWrite  = 0x500d0046
	AnyAccess = AnyWrite | 0x80000001
)

const everyone = "S-1-1-0"

// Entry allows an account some rights.
type Entry struct {
	SID  string
	Mask uint32
}

// List describes who may access a file. It omits entries that deny access, so it may overstate access but never understates it.
type List struct {
	Owner   string
	Entries []Entry
}

// Public returns the groups of ordinary users, such as Users and Everyone, that have one of the rights in mask.
func (l List) Public(mask uint32) []string {
	const network, interactive, anonymous, authenticated, users, guests = "S-1-5-2", "S-1-5-4", "S-1-5-7", "S-1-5-11", "S-1-5-32-545",
		"S-1-5-32-546"
	return l.holders(mask, func(sid string) bool {
		domainUsers := strings.HasPrefix(sid, "S-1-5-21-") && strings.HasSuffix(sid, "-513")
		return domainUsers || slices.Contains([]string{everyone, network, interactive, anonymous, authenticated, users, guests}, sid)
	})
}

// Others returns the accounts with access that are neither trusted nor the owner.
func (l List) Others() []string {
	const creatorOwner, ownerRights = "S-1-3-0", "S-1-3-4"
	return l.holders(AnyAccess, func(sid string) bool {
		return !Trusted(sid) && !slices.Contains([]string{l.Owner, creatorOwner, ownerRights}, sid)
	})
}

func (l List) holders(mask uint32, match func(sid string) bool) (sids []string) {
	for _, e := range l.Entries {
		if e.Mask&mask != 0 && match(e.SID) && !slices.Contains(sids, e.SID) {
			sids = append(sids, e.SID)
		}
	}
	return sids
}

// Trusted reports whether sid is SYSTEM, Administrators, the service or this process's user.
func Trusted(sid string) bool {
	return sid != "" && slices.Contains([]string{System, Administrators, Service, user()}, sid)
}

// Privileged reports whether this process is the service, or runs as an elevated administrator.
func Privileged() bool { return slices.Contains([]string{Administrators, Service}, actingAs()) }

// sddl returns a security descriptor that inherits nothing. It gives full control to SYSTEM, Administrators, the service and the
// owner, unless more has an entry for them. flags is "OICI" if files and subdirectories should inherit the entries.
func sddl(owner, flags string, more []Entry) string {
	entries := slices.Clone(more)
	for _, sid := range []string{System, Administrators, Service, owner} {
		if !slices.ContainsFunc(entries, func(e Entry) bool { return e.SID == sid }) {
			entries = append(entries, Entry{sid, FullControl})
		}
	}
	text := []byte("O:" + owner + "D:PAI")
	for _, e := range entries {
		text = fmt.Appendf(text, "(A;%s;%#x;;;%s)", flags, e.Mask, e.SID)
	}
	return string(text)
}

// CheckOwner returns an error if an untrusted account may have prepared dir, as any user can under ProgramData. A missing
// directory passes.
func CheckOwner(dir string) error { return checkOwner(dir, Read) }

func checkOwner(dir string, read func(string) (List, error)) error {
	l, err := ownedList(dir, read)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil || len(l.Public(AnyWrite)) == 0 {
		return err
	}
	entries, err := os.ReadDir(dir) // The directory's owner is trusted, but anyone may add entries to it, so check their owners too.
	for _, e := range entries {
		if _, err := ownedList(filepath.Join(dir, e.Name()), read); err != nil {
			return err
		}
	}
	return err
}

func ownedList(path string, read func(string) (List, error)) (List, error) {
	if target, err := os.Readlink(path); err == nil {
		return List{}, fmt.Errorf("%s is a link to %s, which any user could have created", path, target)
	}
	l, err := read(path)
	if err == nil && !Trusted(l.Owner) {
		err = fmt.Errorf("%s belongs to %s instead of Administrators", path, Name(l.Owner))
	}
	return l, err
}
