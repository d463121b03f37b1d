//go:build !unix

package pki

import "io/fs"

// ChownToOwner does nothing: it is for systems where root may write in another user's directory.
func ChownToOwner(string) error { return nil }

// othersHaveAccess is always false: access does not depend on mode bits here, and the
// directory inherits its access list.
func othersHaveAccess(fs.FileMode) bool { return false }
