package acl

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"unsafe"

	"golang.org/x/sys/windows"
)

const ownerAndList = windows.OWNER_SECURITY_INFORMATION | windows.DACL_SECURITY_INFORMATION

// Home returns %ProgramData%\usher, which holds the service's configuration, data, logs and libraries.
func Home() string {
	dir, err := windows.KnownFolderPath(windows.FOLDERID_ProgramData, 0)
	if err != nil {
		dir = `C:\ProgramData`
	}
	return filepath.Join(dir, "usher")
}

// Read returns the owner and the access control list of a file or directory.
func Read(path string) (List, error) {
	sd, err := windows.GetNamedSecurityInfo(path, windows.SE_FILE_OBJECT, ownerAndList)
	if err != nil {
		return List{}, pathError("read the permissions of", path, err)
	}
	return listOf(sd)
}

func listOf(sd *windows.SECURITY_DESCRIPTOR) (l List, err error) {
	if owner, _, _ := sd.Owner(); owner != nil {
		l.Owner = owner.String()
	}
	dacl, _, _ := sd.DACL()
	if dacl == nil { // Unlike an empty list, a missing one allows everything.
		l.Entries = []Entry{{everyone, FullControl}}
		return l, nil
	}
	const allowedWithCondition = 9 // ACCESS_ALLOWED_CALLBACK_ACE_TYPE, which begins with the same fields
	for i := range uint32(dacl.AceCount) {
		var ace *windows.ACCESS_ALLOWED_ACE
		if err := windows.GetAce(dacl, i, &ace); err != nil {
			return l, err
		}
		if t := ace.Header.AceType; t == windows.ACCESS_ALLOWED_ACE_TYPE || t == allowedWithCondition {
			l.Entries = append(l.Entries, Entry{(*windows.SID)(unsafe.Pointer(&ace.SidStart)).String(), uint32(ace.Mask)})
		}
	}
	return l, nil
}

// Private returns the attributes for a new object, such as a pipe, that only trusted accounts may open.
func Private() (*windows.SecurityAttributes, error) { return attributes("", nil) }

func attributes(flags string, more []Entry) (*windows.SecurityAttributes, error) {
	sd, err := windows.SecurityDescriptorFromString(sddl(actingAs(), flags, more))
	return &windows.SecurityAttributes{Length: uint32(unsafe.Sizeof(windows.SecurityAttributes{})), SecurityDescriptor: sd}, err
}

// MkdirAll creates dir and its missing parents with the list that Protect sets, so that they are never accessible to others. It
// does not change existing directories.
func MkdirAll(dir string, more ...Entry) error {
	dir = filepath.Clean(dir)
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) || filepath.Dir(dir) == dir {
		return err
	}
	if err := MkdirAll(filepath.Dir(dir)); err != nil {
		return err
	}
	sa, err := attributes("OICI", more)
	if err != nil {
		return err
	}
	name, err := windows.UTF16PtrFromString(dir)
	if err == nil {
		err = windows.CreateDirectory(name, sa)
	}
	return pathError("mkdir", dir, err)
}

// Protect restricts dir to trusted accounts and those in more. Windows passes the change on to the files that inherit from dir.
func Protect(dir string, more ...Entry) error {
	sa, err := attributes("OICI", more)
	if err != nil {
		return err
	}
	owner, _, _ := sa.SecurityDescriptor.Owner() // These calls cannot fail, because sddl writes both the owner and the list.
	dacl, _, _ := sa.SecurityDescriptor.DACL()
	// Set the list before the owner. The current owner may always change the list, but changing the owner needs the full control
	// that the new list grants.
	err = windows.SetNamedSecurityInfo(dir, windows.SE_FILE_OBJECT,
		windows.DACL_SECURITY_INFORMATION|windows.PROTECTED_DACL_SECURITY_INFORMATION, nil, nil, dacl, nil)
	if err == nil {
		err = windows.SetNamedSecurityInfo(dir, windows.SE_FILE_OBJECT, windows.OWNER_SECURITY_INFORMATION, owner, nil, nil, nil)
	}
	return pathError("set the permissions of", dir, err)
}

// Grant adds an entry to the list of dir and of the files that inherit from it.
func Grant(dir string, e Entry) error {
	sid, err := windows.StringToSid(e.SID)
	if err != nil {
		return err
	}
	sd, err := windows.GetNamedSecurityInfo(dir, windows.SE_FILE_OBJECT, windows.DACL_SECURITY_INFORMATION)
	if err != nil {
		return pathError("read the permissions of", dir, err)
	}
	old, _, _ := sd.DACL()
	if old == nil {
		return nil // everything is allowed already
	}
	var pin runtime.Pinner // The trustee stores the SID's address as an integer, so the SID must be pinned.
	pin.Pin(sid)
	defer pin.Unpin()
	dacl, err := windows.ACLFromEntries([]windows.EXPLICIT_ACCESS{{
		AccessPermissions: windows.ACCESS_MASK(e.Mask), AccessMode: windows.GRANT_ACCESS,
		Inheritance: windows.SUB_CONTAINERS_AND_OBJECTS_INHERIT,
		Trustee:     windows.TRUSTEE{TrusteeForm: windows.TRUSTEE_IS_SID, TrusteeValue: windows.TrusteeValueFromSID(sid)},
	}}, old)
	what := windows.SECURITY_INFORMATION(windows.DACL_SECURITY_INFORMATION)
	if control, _, _ := sd.Control(); control&windows.SE_DACL_PROTECTED != 0 {
		what |= windows.PROTECTED_DACL_SECURITY_INFORMATION
	}
	if err == nil {
		err = windows.SetNamedSecurityInfo(dir, windows.SE_FILE_OBJECT, what, nil, nil, dacl, nil)
	}
	return pathError("set the permissions of", dir, err)
}

// Lookup returns the SID of a user or group. A name that begins with .\ is local to this machine.
func Lookup(name string) (string, error) {
	if local, ok := strings.CutPrefix(name, `.\`); ok {
		machine, _ := windows.ComputerName() // If this fails, the lookup below fails too.
		name = machine + `\` + local
	}
	sid, _, _, err := windows.LookupSID("", name)
	if err != nil {
		return "", err
	}
	return sid.String(), nil
}

// Name returns DOMAIN\name for a SID, or the SID if the account is unknown.
func Name(sid string) string {
	if s, err := windows.StringToSid(sid); err == nil {
		if name, domain, _, err := s.LookupAccount(""); err == nil {
			return strings.TrimPrefix(domain+`\`+name, `\`)
		}
	}
	return sid
}

func user() string {
	u, err := windows.GetCurrentProcessToken().GetTokenUser()
	if err != nil {
		return ""
	}
	return u.User.Sid.String()
}

// actingAs returns the owner for what this process creates. An administrator's own account is avoided, because it would give
// access to that user's programs that are not elevated.
func actingAs() string {
	for _, group := range []string{Administrators, Service} {
		if sid, err := windows.StringToSid(group); err == nil {
			if member, _ := windows.Token(0).IsMember(sid); member {
				return group
			}
		}
	}
	return user()
}

func pathError(op, path string, err error) error {
	if err == nil {
		return nil
	}
	return &fs.PathError{Op: op, Path: path, Err: err}
}
