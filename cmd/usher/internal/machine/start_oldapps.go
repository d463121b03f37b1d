package machine

import (
	"context"
	"fmt"
	"os"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/service"
	"github.com/ushercluster/usher/fsm"
)

// setOldAppsAside renames the folder for apps if an earlier cluster has left it. The engine serves whatever its folder holds, so this
// cluster would publish those apps without their grants.
func (s *starter) setOldAppsAside(ctx context.Context, g *command.Progress) error {
	entries, _ := os.ReadDir(s.AppsFolder) // The engine cannot read more than root can.
	runsApps := s.withApps || hasAppsEngine(s.nodeFile.new)
	if len(entries) == 0 || !runsApps || s.Facts.Windows || s.cfg.API.Socket == "" {
		return nil
	}
	wasActive := s.Manage(ctx, "is-active", appsUnit) == nil
	if s.isNew { // The engine may still run for the earlier cluster, and has no users of this one.
		if err := s.Manage(ctx, "stop", appsUnit); err != nil {
			return err
		}
	}
	isOld, err := s.hasOldApps(ctx, g)
	if err == nil && isOld {
		err = s.renameAppsFolder(ctx, g)
	}
	if err == nil && wasActive {
		err = s.Manage(ctx, "start", appsUnit)
	}
	return err
}

// hasOldApps starts the agent, and compares the folder with the cluster's library. After a restore, the folder may have the only copy of
// that library. In a cluster without the library, operators fill the folder themselves, and the first deployment checks it.
func (s *starter) hasOldApps(ctx context.Context, g *command.Progress) (bool, error) {
	if s.domain != nil {
		return true, nil
	}
	if err := s.Manage(ctx, "start", service.Name); err != nil {
		return false, err
	}
	agentOnly := starter{Host: s.Host, cfg: s.cfg, isNew: s.isNew}
	if err := agentOnly.await(ctx, g); err != nil {
		return false, err
	}
	client, err := s.connect()
	if err != nil {
		return false, err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, healthTimeout)
	defer cancel()
	var opts []api.Option
	if !agentOnly.status.Quorum {
		opts = append(opts, api.Stale())
	}
	l, err := client.Library(ctx, api.AppsLibrary, opts...)
	if command.IsCode(err, api.CodeNotFound) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	id, born, marked := folder.Owner(s.AppsFolder)
	if !marked { // A node that has run apps before may only have lost its marker, which usher library confirm repairs.
		return s.isNew || !hasAppsEngine(s.nodeFile.old), nil
	}
	return id != l.Created || !fsm.Stamp(born).Time().Equal(l.At), nil
}

func (s *starter) renameAppsFolder(ctx context.Context, g *command.Progress) error {
	if err := s.Manage(ctx, "stop", appsUnit); err != nil {
		return err
	}
	aside := s.AppsFolder + ".before-" + s.Now().UTC().Format("20060102T150405Z")
	if err := os.Rename(s.AppsFolder, aside); err != nil {
		return fmt.Errorf("%s holds apps that this cluster has not deployed; move them away, including .usher: %w", s.AppsFolder, err)
	}
	g.Done()
	fmt.Fprintf(s.Stderr, "warning: %s held apps that this cluster has not deployed. They are now in %s, and none is served until you "+
		"deploy it again\n", s.AppsFolder, aside)
	return nil
}
