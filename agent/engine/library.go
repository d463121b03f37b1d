package engine

import (
	"fmt"
	"io/fs"
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine/static"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// NamesLibrary reports whether an engine's URL stands for the files of a library, which the agent serves itself.
func NamesLibrary(text string) bool { return strings.HasPrefix(text, fsm.LibraryScheme+":") }

// parseLibraryURL validates library:NAME or library:NAME/FOLDER. The folder is taken literally, without escapes.
func parseLibraryURL(text string) (*url.URL, error) {
	place := strings.TrimSuffix(strings.TrimPrefix(text, fsm.LibraryScheme+":"), "/")
	name, _, _ := strings.Cut(place, "/")

	switch {
	case !peer.ValidName(name) || !fs.ValidPath(place):
		return nil, fmt.Errorf("%.80q: write library:NAME or library:NAME/FOLDER", text)
	case static.IsHidden(place):
		return nil, fmt.Errorf("%.80q: a folder whose name begins with a dot is hidden, and is never served", text)
	case slices.Contains([]string{api.AppsLibrary, api.AppDataLibrary, fsm.LogLibrary}, name):
		return nil, fmt.Errorf("usher manages library %s, whose files are not meant for users: copy them to another library", name)
	}
	return &url.URL{Scheme: fsm.LibraryScheme, Opaque: place}, nil
}
