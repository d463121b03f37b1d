package machine

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
)

// moveLibraries moves the replicas that an agent has kept in its data directory to where the service looks for them.
func (s *starter) moveLibraries(ctx context.Context, g *command.Progress) error {
	names := s.strandedLibraries()
	if len(names) == 0 {
		return nil
	}

	// A running agent still uses the folders.
	if slices.ContainsFunc(s.Node.Collisions(ctx, s.cfg), IsLocked) {
		return nil
	}

	for _, name := range names {
		from, to := filepath.Join(s.cfg.DataDir, datadir.Libraries, name), filepath.Join(s.LibraryDir, name)
		g.Show("moving library %s", name)
		if err := moveFolder(ctx, from, to); err != nil {
			return fmt.Errorf("move %s to %s: %w", from, to, err)
		}
		g.Done()
		fmt.Fprintf(s.Stderr, "moved library %s to %s\n", name, to)
	}
	return nil
}

// strandedLibraries returns the libraries whose replica is in the data directory, although the agent will look in LibraryDir.
func (s *starter) strandedLibraries() (names []string) {
	info, err := os.Stat(s.LibraryDir)
	exists := err == nil && info.IsDir()
	staysPut := s.cfg.Library.Dir != "" || s.Facts.Windows // On Windows, the agent keeps using its data directory.
	if !exists || staysPut {
		return nil
	}

	own, memory := filepath.Join(s.cfg.DataDir, datadir.Libraries), filepath.Join(s.cfg.DataDir, datadir.LibraryDisks)
	entries, _ := os.ReadDir(own) // Most nodes have no such directory.
	for _, e := range entries {
		_, hasOwnFolder := s.cfg.LibraryFolders()[e.Name()]
		// The node may have fetched another replica since, or the library may be gone.
		isCurrent := library.IsRemembered(memory, filepath.Join(own, e.Name()))
		isMoved := library.IsRemembered(memory, filepath.Join(s.LibraryDir, e.Name()))
		if isCurrent && !isMoved && !hasOwnFolder {
			names = append(names, e.Name())
		}
	}
	return names
}

// moveFolder moves a library's folder, and shares it like its new parent. The folder appears whole, so a failed move can be repeated.
func moveFolder(ctx context.Context, from, to string) error {
	// A start without the replica has left an empty directory. One with files is not ours to replace.
	if err := os.Remove(to); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("move what is there out of the way: %w", err)
	}

	parent := filepath.Dir(to)
	if err := folder.ShareLike(from, parent); err != nil {
		return err
	}
	if err := durable.Rename(from, to); !errors.Is(err, syscall.EXDEV) {
		return err
	}

	// The target is on another file system. cp keeps owners, times, ACLs and hard links.
	temp := filepath.Join(parent, ".usher-moving")
	if err := os.RemoveAll(temp); err != nil {
		return err
	}
	for _, words := range [][]string{{"cp", "-a", from, temp}, {"sync", "-f", temp}} {
		out, err := exec.CommandContext(ctx, words[0], words[1:]...).CombinedOutput() //nolint:gosec // No shell reads the paths.
		if err != nil {
			reason, _, _ := bytes.Cut(out, []byte("\n"))
			return errors.Join(fmt.Errorf("%s: %w: %s", words[0], err, reason), os.RemoveAll(temp))
		}
	}
	if err := durable.Rename(temp, to); err != nil {
		return err
	}
	return os.RemoveAll(from)
}
