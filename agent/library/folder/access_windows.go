package folder

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"unsafe"

	"golang.org/x/sys/windows"

	"github.com/ushercluster/usher/agent/base/acl"
)

// A file keeps its access control list (ACL) when it is renamed, so a new version would otherwise have the ACL of .usher. Engines
// such as QlikView decide by the ACL who may see a document.

var (
	advapi          = windows.NewLazySystemDLL("advapi32.dll")
	createSecurity  = advapi.NewProc("CreatePrivateObjectSecurityEx")
	destroySecurity = advapi.NewProc("DestroyPrivateObjectSecurity")
)

// restrictOwn closes .usher, which holds versions of every file, to everyone but the agent and administrators.
func (f *Folder) restrictOwn() error {
	dir := filepath.Join(f.cfg.Dir, own)
	// Leave a correct ACL alone, because setting it again would visit every past version.
	if list, err := acl.Read(dir); err == nil && HasOwnAccess(dir) && len(list.Public(acl.AnyAccess)) == 0 {
		return nil
	}
	return acl.Protect(dir)
}

// mayChangeAccess fails with fs.ErrPermission if the agent may not change a file's ACL.
func (f *Folder) mayChangeAccess(name string) error {
	return f.withAccess(name, windows.WRITE_DAC, nil)
}

// copyAccess gives the file at name the ACL of the file at to or, if there is none, the ACL that a file created there would inherit.
func (f *Folder) copyAccess(name, to string) error {
	sd, err := f.accessFor(to)
	if err == nil {
		err = f.withAccess(name, windows.WRITE_DAC, func(h windows.Handle) error {
			// Without this request, Windows forgets that the ACL follows later changes to the folder's.
			if err := sd.SetControl(windows.SE_DACL_AUTO_INHERIT_REQ, windows.SE_DACL_AUTO_INHERIT_REQ); err != nil {
				return err
			}
			// SetSecurityInfo would replace the inherited entries with those of the file's present directory.
			return windows.SetKernelObjectSecurity(h, windows.DACL_SECURITY_INFORMATION, sd)
		})
	}
	// A file system without ACLs, such as FAT, has nothing to copy, so that is not an error.
	if err == nil || errors.Is(err, errors.ErrUnsupported) || errors.Is(err, windows.ERROR_INVALID_FUNCTION) {
		return nil
	}
	return fmt.Errorf("set its permissions: %w", err)
}

// accessFor returns the security descriptor for a file that is about to be installed at to.
func (f *Folder) accessFor(to string) (*windows.SECURITY_DESCRIPTOR, error) {
	model := to
	if info, err := f.root.Lstat(to); errors.Is(err, fs.ErrNotExist) || err == nil && !info.Mode().IsRegular() {
		model = path.Dir(to)
	}
	file, err := f.root.Open(model)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	sd, err := windows.GetSecurityInfo(windows.Handle(file.Fd()), windows.SE_FILE_OBJECT, windows.DACL_SECURITY_INFORMATION)
	if err != nil || model == to {
		return sd, err
	}
	return inheritedFrom(sd)
}

// inheritedFrom lets Windows compute the security descriptor of a new file in a directory.
func inheritedFrom(dir *windows.SECURITY_DESCRIPTOR) (*windows.SECURITY_DESCRIPTOR, error) {
	const autoInherit, fileAllAccess = 1, 0x1f01ff // SEF_DACL_AUTO_INHERIT, FILE_ALL_ACCESS
	var token windows.Token
	if err := windows.OpenProcessToken(windows.CurrentProcess(), windows.TOKEN_QUERY, &token); err != nil {
		return nil, err
	}
	defer token.Close()
	rights := [...]uint32{windows.FILE_GENERIC_READ, windows.FILE_GENERIC_WRITE, windows.FILE_GENERIC_EXECUTE, fileAllAccess}
	var sd *windows.SECURITY_DESCRIPTOR
	if ok, _, err := createSecurity.Call(uintptr(unsafe.Pointer(dir)), 0, uintptr(unsafe.Pointer(&sd)), 0, 0, autoInherit,
		uintptr(token), uintptr(unsafe.Pointer(&rights))); ok == 0 {
		return nil, err
	}
	text := sd.String()
	_, _, _ = destroySecurity.Call(uintptr(unsafe.Pointer(&sd)))
	return windows.SecurityDescriptorFromString(text)
}

// HasOwnAccess reports whether a file or directory has permissions other than those that it inherits.
func HasOwnAccess(name string) bool {
	sd, err := windows.GetNamedSecurityInfo(name, windows.SE_FILE_OBJECT, windows.DACL_SECURITY_INFORMATION)
	return err == nil && sd != nil && isOwnAccess(sd)
}

// isOwnAccess reports whether an ACL blocks inheritance or adds entries to the inherited ones. An ACL without any inherited entry does
// not count as extended, because some file systems do not record inheritance.
func isOwnAccess(sd *windows.SECURITY_DESCRIPTOR) bool {
	control, _, _ := sd.Control()
	list, _, err := sd.DACL()
	if err != nil || list == nil {
		return false
	}
	var inherited uint16
	for i := range uint32(list.AceCount) {
		var entry *windows.ACCESS_ALLOWED_ACE
		if windows.GetAce(list, i, &entry) == nil && entry.Header.AceFlags&windows.INHERITED_ACE != 0 {
			inherited++
		}
	}
	return control&windows.SE_DACL_PROTECTED != 0 || inherited > 0 && inherited < list.AceCount
}
