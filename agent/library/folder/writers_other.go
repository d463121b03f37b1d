//go:build !linux && !windows

package folder

import "os"

func writersOf(*os.File) Writers { return UnknownWriters }
