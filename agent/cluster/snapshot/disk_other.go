//go:build !unix

package snapshot

import "io/fs"

// device returns nil for every file, so an unmounted disk is not detected here. Writing to a missing drive fails anyway.
func device(fs.FileInfo) any { return nil }
