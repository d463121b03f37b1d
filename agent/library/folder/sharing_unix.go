//go:build unix

package folder

import "os"

// On Unix, an open file never keeps another program from using it, and permissions come from the library's directory.

func (*Folder) lockProbe() func(string) bool { return nil }

func isSharingViolation(error) bool { return false }

// Yield does nothing on this system.
func Yield(*os.File) (stop func()) { return func() {} }

func (*Folder) replaceLinked(_, _ string) (bool, error) { return false, nil }

func (*Folder) restrictOwn() error { return nil }

func (*Folder) mayChangeAccess(string) error { return nil }

func (*Folder) copyAccess(_, _ string) error { return nil }

// HasOwnAccess is always false on this system.
func HasOwnAccess(string) bool { return false }
