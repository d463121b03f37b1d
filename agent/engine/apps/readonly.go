package apps

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

// A process's copy of the app is deleted when it stops. Unless the app has the key data, the copy is therefore read-only, so that a
// save fails instead of being lost. See ADR 0139.

// ReadOnlyFile is the file that the API adds to the folder of a deployed or new app. Versions without it may rely on writing to their copy.
const ReadOnlyFile = ".app-read-only"

// ReadOnlyContent is the content of ReadOnlyFile. Versions with another one are from 0.11.0, and may rely on R ignoring a refused write.
const ReadOnlyContent = "strict\n"

const (
	addData      = "add data: true to " + settingsFile
	dataAdvice   = addData + " to keep its files, or data: false if they are disposable"
	readOnlyText = "the app's folder is read-only; if the app writes there, " + dataAdvice
)

// folderMode returns what becomes of the files that a version writes beside its code on this node, or "" if it runs no program.
func (s *Server) folderMode(v *version) string {
	canRefuse := s.isolated() || s.o.system.userID() > 0 // Root ignores modes, and Windows has none.
	rendersThere := v.Kind == "rmarkdown"

	switch {
	case v.static:
		return ""
	case v.keepsData():
		return api.FolderData
	case v.Data != nil:
		return api.FolderScratch
	case v.hasReadOnlyFile && canRefuse && !rendersThere:
		return api.FolderReadOnly
	}
	return api.FolderSetAside
}

// needsData reports whether a version can save files beside its code, but could not if it were deployed again without the key data.
func (s *Server) needsData(v *version) bool {
	redeployed := &version{settings: v.settings}
	redeployed.Data, redeployed.hasReadOnlyFile = nil, true
	return !s.isReadOnly(v) && s.isReadOnly(redeployed)
}

func (s *Server) isReadOnly(v *version) bool { return s.folderMode(v) == api.FolderReadOnly }

// needsModes reports whether the modes of a version's copy must keep it from writing. Landlock is preferred, because R's file.copy and
// Python's shutil.copy pass a file's mode on to the copy.
func (s *Server) needsModes(v *version) bool { return s.isReadOnly(v) && !s.isolated() }

// makeReadOnly is the last step before a process starts. It does nothing if the process may write to its copy.
func (s *Server) makeReadOnly(p *process, cmd *exec.Cmd, out *output) error {
	if !s.isReadOnly(p.version) {
		return nil
	}

	out.note(readOnlyText)
	out.watch = s.watchRefusals(p, out)
	cmd.Env = append(cmd.Env, "USHER_APP_READ_ONLY=1")
	if p.version.strictWrites {
		cmd.Env = append(cmd.Env, "USHER_APP_STRICT_WRITES=1")
	}

	// R opens this file for any plot without a device. The launchers prevent that, but not in child processes.
	isR := strings.EqualFold(filepath.Ext(p.version.File), ".r")
	if isR {
		plots := filepath.Join(cmd.Dir, plotsFile)
		_ = os.Remove(plots) // Authors often deploy one by accident.
		if err := os.Symlink(os.DevNull, plots); err != nil {
			return err
		}
	}

	if isR && isShiny(p.version.Kind) {
		if err := linkCache(p, cmd.Dir); err != nil {
			return err
		}
	}

	if s.needsModes(p.version) {
		return denyWrites(cmd.Dir)
	}
	return nil
}

// linkCache gives Shiny for R a writable app_cache beside its main file in dir. Without one, it compiles the app's theme for each page.
func linkCache(p *process, dir string) error {
	link, target := filepath.Join(dir, filepath.Dir(p.version.File), shinyCacheDir), filepath.Join(p.dir, "tmp", shinyCacheDir)

	err := os.Rename(link, target) // A deployed cache may have fonts that the node cannot download.
	if errors.Is(err, fs.ErrNotExist) {
		err = os.Mkdir(target, 0o700)
	}
	return cmp.Or(err, os.Symlink(target, link))
}

// denyWrites takes the permission to write from all files and directories in a tree. It follows no link.
func denyWrites(dir string) error {
	return filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err != nil || info.Mode().Type() == fs.ModeSymlink {
			return err
		}
		return os.Chmod(path, info.Mode()&^0o222)
	})
}
