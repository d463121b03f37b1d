package apps

import (
	"io"
	"io/fs"
	"math"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	appengine "github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/fsm"
)

// replacementCautions returns the cautions about replacing an app with the files in want.
func (h *Service) replacementCautions(c *rest.Call, f appFolder, want []fsm.FileChange) []api.Caution {
	earlier := deploymentsOf(f.view, f.name, math.MaxInt)
	if len(earlier) == 0 {
		return nil
	}

	old := h.identityOf(c, f.name, f.view.FilesAt(f.library, f.name, f.view.Revision()))
	return safeguard.ReplacedApp(c.Locale(), f.name, earlier, c.Caller.Actor(c.Self()).String(), old, h.identityOf(c, f.name, want))
}

// identityOf is appengine.IdentityOf for an app with the given files.
func (h *Service) identityOf(c *rest.Call, app string, code []fsm.FileChange) appengine.Identity {
	var names []string
	for _, file := range code {
		names = append(names, strings.TrimPrefix(file.Path, app+"/"))
	}
	return appengine.IdentityOf(names, func(name string) ([]byte, error) { return h.readAppFile(c, app+"/"+name, code) })
}

// readAppFile returns the beginning of the file at path, or fs.ErrNotExist if code lacks it.
func (h *Service) readAppFile(c *rest.Call, path string, code []fsm.FileChange) ([]byte, error) {
	i := slices.IndexFunc(code, func(f fsm.FileChange) bool { return f.Path == path })
	if i < 0 {
		return nil, fs.ErrNotExist
	}

	file, err := h.Files.Open(c.Ctx, c.Backend().View().Library(api.AppsLibrary).ID(), code[i].Content, code[i].Size)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return io.ReadAll(io.LimitReader(file, 4<<20))
}

// checkSavedFiles refuses or cautions against a deployment of want over an app that has saved files beside its code, unless want declares
// them disposable.
func (h *Service) checkSavedFiles(c *rest.Call, f appFolder, want []fsm.FileChange) error {
	keeps, says := h.declaredData(c, f.name, want)
	if says && !keeps || !slices.ContainsFunc(f.rows, isPresent) {
		return nil
	}

	defer c.RestartTimeout() // Nodes that do not respond must not use up the time for the change.
	folders, needsData := h.savedFolders(c, f.name, f.newest)
	if r := safeguard.LostAbilityToSave(c.Locale(), f.name, says, needsData); r != nil {
		return rest.NewProblem(http.StatusConflict, api.CodeDetachesData, r.Text, r.Next)
	}

	c.Caution(safeguard.SavedFiles(c.Locale(), f.name, keeps, folders)...)
	return nil
}
