//go:build !unix

package pki

import "io/fs"

// OtherOwner returns false, because files inherit their permissions here.
func OtherOwner(string) (uid int, other bool) { return 0, false }

// ChownToOwner does nothing. It is needed only on Unix, where root may leave files in another user's directory.
func ChownToOwner(string) error { return nil }

// othersHaveAccess is always false: access does not depend on mode bits here. See restrictByList.
func othersHaveAccess(fs.FileMode) bool { return false }
