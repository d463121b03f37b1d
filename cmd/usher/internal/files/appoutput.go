package files

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

// This file protects the output of an app's script, which is the only history if the script is incremental.

// spareOutputs keeps the upload of a directory from deleting the output of an app's script, which no directory is expected to have.
// It also keeps a downloaded copy from replacing the output of an incremental script.
func (p *uploadPlan) spareOutputs(c *command.Call) {
	p.toDelete = slices.DeleteFunc(p.toDelete, func(f api.File) bool { return p.isSpared(f.Path) })

	published := p.existing.byPath()
	p.files = slices.DeleteFunc(p.files, func(f localFile) bool {
		if !p.isOutput(f.path) || published[fsm.FoldPath(f.path)] == nil {
			return false
		}

		refresh := apps.RefreshIn(os.DirFS(filepath.Dir(f.name)))
		isHistory := refresh != nil && refresh.Incremental
		if isHistory {
			fmt.Fprintf(c.Stderr, "skipped, because the app's script continues the published one: %s\n", output.Printable(f.name))
		}
		return isHistory
	})
}

// isOutput reports whether a path in the plan's library is that of a script's output.
func (p uploadPlan) isOutput(path string) bool {
	_, name, _ := strings.Cut(path, "/")
	return p.existing.library == api.AppsLibrary && name == fsm.OutputFile
}

// isSpared reports whether a file in the plan's library stays although the directory lacks it. The API deletes the output of an app that
// loses its script.
func (p uploadPlan) isSpared(path string) bool {
	app, name, _ := strings.Cut(path, "/")
	isInApp := func(f localFile) bool { return strings.HasPrefix(f.path, app+"/") }
	keepsAppReadOnly := name == apps.ReadOnlyFile && slices.ContainsFunc(p.files, isInApp)
	return p.isOutput(path) || p.existing.library == api.AppsLibrary && (keepsAppReadOnly || app+"/" == api.KeptOutputs)
}
