package library

import (
	"path"
	"slices"
	"strings"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// Find returns the published version of a file in a folder, which is empty or ends in a slash. name is as its writer has chosen it. The
// escaped form under which the library may store it finds nothing, because grants and hiding apply to the chosen name.
func (*Libraries) Find(v fsm.View, library uint64, dir, name string) (fsm.Version, bool) {
	original := folder.Original(dir) + name

	// Nearly all names are stored as they are.
	version, isPresent := v.File(library, original).Present()
	if isPresent && folder.Original(original) == original {
		return version, true
	}
	return findBelow(v, library, "", original)
}

// findBelow is Find for the rest of a path. dir is a path of the library, and is empty or ends in a slash.
func findBelow(v fsm.View, library uint64, dir, rest string) (fsm.Version, bool) {
	name, rest, isFolder := strings.Cut(rest, "/")
	for _, stored := range storedForms(dir, name) {
		version, isPresent := v.File(library, stored).Present()
		if isFolder {
			isPresent = false
			for range v.FilesBelow(library, stored+"/", "") { // Only a folder that exists is searched, which limits the work.
				version, isPresent = findBelow(v, library, stored+"/", rest)
				break
			}
		}

		if isPresent {
			return version, true
		}
	}
	return fsm.Version{}, false
}

// storedForms returns the paths under which a library may have a name in a directory, the exact ones first. An upload composes accents,
// whereas a writable folder escapes a name with decomposed ones. Grants treat both as the same name.
func storedForms(dir, name string) (out []string) {
	for _, spelling := range slices.Compact([]string{name, norm.NFC.String(name)}) {
		for _, stored := range []string{dir + spelling, folder.EscapeIn(path.Clean(dir), spelling)} {
			if folder.Original(stored) == folder.Original(dir)+spelling {
				out = append(out, stored)
			}
		}
	}
	return out
}
