//go:build !linux

package apps

// shareWithGroup does nothing, because only on Linux do the apps have a user of their own.
func shareWithGroup(_, _ string) {}

// takeOwnership does nothing, for the same reason.
func takeOwnership(string, int, int64) (left int, _ error) { return 0, nil }
