package machine

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/service"
	"github.com/ushercluster/usher/fsm"
)

// setOldAppsAside renames the apps and data that an earlier cluster has left. The engine serves whatever its folder holds, or its stored
// copies while there is no folder, so this cluster would publish those apps without their grants.
func (s *starter) setOldAppsAside(ctx context.Context, g *command.Progress) error {
	found := slices.DeleteFunc(append([]string{s.AppsFolder}, apps.StoredFolders(s.AppsState)...), isEmpty)
	runsApps := s.withApps || hasAppsEngine(s.nodeFile.new)
	canCheck := !s.Facts.Windows && s.cfg.API.Socket != ""
	if len(found) == 0 || !runsApps || !canCheck {
		return nil
	}
	wasActive := s.Manage(ctx, "is-active", appsUnit) == nil
	if s.isNew { // The engine may still run for the earlier cluster, and has no users of this one.
		if err := s.Manage(ctx, "stop", appsUnit); err != nil {
			return err
		}
	}
	libraries, err := s.clusterLibraries(ctx, g)
	if err != nil && s.isNew {
		return s.disableApps(ctx, err)
	}
	if err == nil && s.hasOldApps(libraries) {
		data := filepath.Join(filepath.Dir(s.AppsFolder), api.AppDataLibrary)
		if own, marked := isReplica(data, libraries); marked && !own {
			found = append(found, data)
		}
		err = s.renameFolders(ctx, g, found)
	}
	if err == nil && wasActive {
		err = s.Manage(ctx, "start", appsUnit)
	}
	return err
}

// isEmpty also counts a missing folder, and a new disk, as empty.
func isEmpty(dir string) bool {
	entries, _ := os.ReadDir(dir) // The engine cannot read more than root can.
	return !slices.ContainsFunc(entries, func(e os.DirEntry) bool { return e.Name() != "lost+found" })
}

// clusterLibraries starts the agent, and asks it for the libraries.
func (s *starter) clusterLibraries(ctx context.Context, g *command.Progress) ([]api.Library, error) {
	if s.domain != nil { // The cluster is new.
		return nil, nil
	}
	if err := s.Manage(ctx, "start", service.Name); err != nil {
		return nil, err
	}
	agentOnly := starter{Host: s.Host, cfg: s.cfg, isNew: s.isNew}
	if err := agentOnly.await(ctx, g); err != nil {
		return nil, err
	}
	client, err := s.connect()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, healthTimeout)
	defer cancel()
	list := client.Libraries
	if !agentOnly.status.Quorum {
		list = command.AllowStale(list)
	}
	l, err := api.All(ctx, list)
	return l.Items, err
}

// hasOldApps reports whether this machine's apps are not the cluster's. After a restore, a new node may have their only replica.
func (s *starter) hasOldApps(libraries []api.Library) bool {
	// Without the library, operators fill the folder themselves, and the first deployment checks it.
	if !slices.ContainsFunc(libraries, func(l api.Library) bool { return l.Name == api.AppsLibrary }) {
		return s.domain != nil
	}
	own, marked := isReplica(s.AppsFolder, libraries)
	if !marked { // A node that has run apps before may only have lost its marker, which usher library confirm repairs.
		return s.isNew || !hasAppsEngine(s.nodeFile.old)
	}
	return !own
}

// isReplica reports whether a folder belongs to one of the libraries, and whether it belongs to any library at all.
func isReplica(dir string, libraries []api.Library) (own, marked bool) {
	id, born, marked := folder.Owner(dir)
	isOwner := func(l api.Library) bool { return l.Created == id && l.At.Equal(fsm.Stamp(born).Time()) }
	return marked && slices.ContainsFunc(libraries, isOwner), marked
}

func (s *starter) renameFolders(ctx context.Context, g *command.Progress, dirs []string) error {
	if err := s.Manage(ctx, "stop", appsUnit); err != nil {
		return err
	}
	suffix := ".before-" + s.Now().UTC().Format("20060102T150405Z")
	for _, dir := range slices.Backward(dirs) { // The folder for apps comes last, because another attempt would need its marker.
		if err := os.Rename(dir, dir+suffix); err != nil {
			return s.disableApps(ctx, fmt.Errorf("%s is from an earlier cluster; move all its files away, also the hidden ones: %w", dir, err))
		}
	}
	g.Done()
	fmt.Fprintf(s.Stderr, "warning: this machine had apps that the cluster has not deployed, and none is served until you deploy it again. "+
		"These folders now end in %s: %s\n", suffix, strings.Join(dirs, ", "))
	return nil
}

// disableApps keeps the next reboot from serving apps that may be an earlier cluster's. It returns cause, with the outcome added.
func (s *starter) disableApps(ctx context.Context, cause error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute) // The cause may be an interrupt.
	defer cancel()
	if err := s.Manage(ctx, "disable", appsUnit); err != nil {
		return fmt.Errorf("%w; disable %s, or a reboot serves the old apps: %w", cause, appsUnit, err)
	}
	return fmt.Errorf("%w; %s stays disabled until you run usher service start --apps", cause, appsUnit)
}
