package apps

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/admin/files"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	appengine "github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/agent/library/home"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// This file gives an app that declares data its folder, and stops an app while a person changes its data. See ADR 0096 and 0097.

const (
	appSettings = "usher-app.yaml"

	pausePath   = "/v1/internal/pause"
	appDataPath = "/v1/internal/app-data"

	replicaWithin = 20 * time.Second
	pollEvery     = 250 * time.Millisecond
	reportEvery   = 5 * time.Second
)

// Pauses stops the apps whose home is this node. See home.Homes.
type Pauses interface {
	Pause(library uint64, app string) (done bool, _ error)
	Resume(library uint64, app string)
}

type pauseRequest struct {
	Library uint64 `json:"library"`
	App     string `json:"app"`
	Resume  bool   `json:"resume,omitempty"`
}

type pauseState struct {
	api.Meta
	Done     bool   `json:"done,omitempty"`   // there is nothing to wait for
	Paused   bool   `json:"paused,omitempty"` // false if the document is no app
	Obstacle string `json:"obstacle,omitempty"`
}

type appDataRequest struct {
	Name string `json:"name"`
}

func (h *Service) dataRoutes() []rest.Route {
	return []rest.Route{
		rest.InternalRoute(http.MethodPost, pausePath, "Stop an app on its home while its data is changed",
			func(_ *rest.Call, in pauseRequest) (pauseState, error) { return h.pauseHere(in), nil }),
		rest.InternalRoute(http.MethodPost, appDataPath, "Create the library for the data of apps; for the leader", createAppData),
	}
}

// Publish applies file changes on behalf of the caller. It prepares the data folders that they need, and stops the apps whose data they
// change.
func (h *Service) Publish(
	c *rest.Call, row *fsm.Library, changes []fsm.FileChange, report files.ProgressFunc,
) (out api.Published, _ error) {
	before, isData := c.Backend().View(), sync.OnceValue(func() bool { return row.Name == h.dataLibrary(c) })
	if err := files.CheckTwins(before, row, changes); err != nil {
		return out, err
	}
	var names []string
	for _, change := range changes {
		app, file, _ := strings.Cut(change.Path, "/")
		if row.Name == api.AppsLibrary && file == appSettings && !change.Deleted {
			if err := h.prepareData(c, app, []fsm.FileChange{change}); err != nil {
				return out, err
			}
		} else if library.HasOneWriter(before, row.ID(), app) && isData() {
			names = append(names, cmp.Or(before.DocumentOf(row.ID(), change.Path), app))
		}
	}
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	err := h.whileStopped(c, row, names, report, func() (err error) {
		if len(names) > 0 {
			changes = rebase(changes, before, c.Backend().View(), row.ID())
		}
		if out, err = h.publishNow(c, row, changes, report); err != nil {
			return err
		}
		for _, app := range names { // The changes may have removed the folder of an app that still needs one.
			v := c.Backend().View()
			err = errors.Join(err, h.prepareData(c, app, v.FilesAt(v.Library(api.AppsLibrary), app, v.Revision())))
		}
		if err != nil {
			c.Log().Warn().Err(err).Msg("cannot create the data folder of an app again")
		}
		return nil
	})
	return out, err
}

// publishNow is Publish without the care for the data of apps.
func (h *Service) publishNow(c *rest.Call, row *fsm.Library, changes []fsm.FileChange, report files.ProgressFunc) (api.Published, error) {
	for i := range changes {
		if err := files.CheckNotIgnored(row, changes[i].Path); err != nil {
			return api.Published{}, err
		}
	}
	refreshes, changes, err := h.planRefreshes(c, row, changes)
	if err != nil {
		return api.Published{}, err
	}
	return files.Commit(c, h.Files, row, changes, refreshes, report)
}

// conditionOf returns the condition that a file is as it is in v.
func conditionOf(v fsm.View, library uint64, path string) fsm.Match {
	if row := v.File(library, path); isPresent(row) {
		return fsm.Match(row.Modified)
	}
	return fsm.Absent
}

// rebase adapts changes that were meant for the state before an app was stopped to what the app has saved at its exit. The caller could
// not have known those versions, and they stay in the files' histories.
func rebase(changes []fsm.FileChange, before, after fsm.View, id uint64) (out []fsm.FileChange) {
	for _, change := range changes {
		was, is := conditionOf(before, id, change.Path), conditionOf(after, id, change.Path)
		if change.If == was {
			change.If = is
		}
		if !change.Deleted || is != fsm.Absent || was == is {
			out = append(out, change)
		}
	}
	return out
}

// stoppedApp is the key of a context's value. It marks an app that an outer call of whileStopped has stopped.
type stoppedApp string

// whileStopped stops those of some apps that have a home, waits until their data is published, and calls change. The apps' requests wait
// until it returns. Calls can be nested.
func (h *Service) whileStopped(c *rest.Call, row *fsm.Library, names []string, report files.ProgressFunc, change func() error) error {
	if len(names) == 0 {
		return change()
	}
	outer := c.Ctx
	names = slices.DeleteFunc(slices.Clone(names), func(app string) bool { return outer.Value(stoppedApp(app)) != nil })
	for _, app := range names {
		c.Ctx = context.WithValue(c.Ctx, stoppedApp(app), true)
	}
	ctx, cancel := context.WithCancel(outer)
	var renewal sync.WaitGroup
	defer func() {
		c.Ctx = outer
		cancel()
		renewal.Wait()
		_, _ = h.pauseAll(context.WithoutCancel(ctx), c, row.ID(), names, true) // A pause also ends by itself.
	}()
	for began, reported := time.Now(), time.Now(); ; {
		if report != nil && time.Since(reported) >= reportEvery { // A response that stays silent for minutes would be cut.
			report(library.Progress{})
			reported = time.Now()
		}
		waiting, err := h.pauseAll(ctx, c, row.ID(), names, false)
		if err != nil {
			return err
		} else if waiting == "" {
			break
		}
		if cadence.Sleep(ctx, pollEvery) != nil || time.Since(began) > home.StopWithin {
			return rest.NewProblem(http.StatusConflict, api.CodeConflict, "nothing was changed, because app "+waiting+" has not stopped",
				"see usher app log "+waiting+", and try again")
		}
	}
	renewal.Go(func() {
		for cadence.Sleep(ctx, 3*time.Second) == nil {
			_, _ = h.pauseAll(ctx, c, row.ID(), names, false) // If a pause ends, the state refuses the change.
		}
	})
	c.RestartTimeout()
	return change()
}

// pauseAll begins, renews or ends the pauses of apps, and returns one that has not stopped yet.
func (h *Service) pauseAll(ctx context.Context, c *rest.Call, id uint64, names []string, resume bool) (waiting string, _ error) {
	ctx, cancel := context.WithTimeout(ctx, rest.PeerTimeout)
	defer cancel()
	for _, app := range names {
		row, in := c.Backend().View().Home(id, app), pauseRequest{id, app, resume}
		var is pauseState
		switch {
		case row == nil || row.Lost:
			continue
		case row.Node == c.Self():
			is = h.pauseHere(in)
		default:
			_ = c.Peers().Call(ctx, row.Node, http.MethodPost, pausePath, in, &is) // A home that stays down is soon declared lost.
		}
		switch {
		case is.Obstacle != "":
			return app, rest.NewProblem(http.StatusConflict, api.CodeConflict,
				fmt.Sprintf("nothing was changed, and app %s keeps serving, because %s", app, is.Obstacle),
				"correct that on "+rest.RefOf(c.Backend().View(), row.Node).Name+", and try again")
		// This node's state must have the pause, and with it all that the app has published.
		case !is.Done || is.Paused && !row.IsPaused():
			waiting = app
		}
	}
	return waiting, nil
}

func (h *Service) pauseHere(in pauseRequest) (out pauseState) {
	if in.Resume {
		h.Pauses.Resume(in.Library, in.App)
	} else if done, err := h.Pauses.Pause(in.Library, in.App); err == nil || errors.Is(err, home.ErrNoApp) {
		out = pauseState{Done: done || err != nil, Paused: done}
	} else {
		out.Obstacle = err.Error()
	}
	return out
}

// declaredData is appengine.DeclaredData for an app with the given files.
func (h *Service) declaredData(c *rest.Call, app string, code []fsm.FileChange) (keeps, says bool) {
	isSettings := func(f fsm.FileChange) bool { return f.Path == app+"/"+appSettings }
	if !slices.ContainsFunc(code, isSettings) || appengine.CheckName(app) != nil {
		return false, false
	}
	text, err := h.readAppFile(c, app+"/"+appSettings, code)
	if err != nil {
		return false, true // The publication reports missing content, and the engine a missing folder.
	}
	return appengine.DeclaredData(text)
}

// prepareData creates an app's data folder, and the library for it, if the app's files declare data.
func (h *Service) prepareData(c *rest.Call, app string, code []fsm.FileChange) (err error) {
	if keeps, _ := h.declaredData(c, app, code); !keeps {
		return nil
	}
	ctx, cancel := context.WithTimeout(c.Ctx, replicaWithin)
	defer cancel()
	for name := h.dataLibrary(c); ; {
		v := c.Backend().View()
		switch l := v.Library(name); {
		case l == nil && c.Backend().Raft().Leader == c.Self():
			_, err = createAppData(c, appDataRequest{name})
		case l == nil:
			err = c.Peers().Call(ctx, c.Backend().Raft().Leader, http.MethodPost, appDataPath, appDataRequest{name}, new(api.Nothing))
		case !library.HasOneWriter(v, l.ID(), app):
			return rest.Invalid(fmt.Sprintf("app %s has data: true, but its files in library %s would not have one writer", app, name),
				"an administrator runs usher library set "+name+" --mode folder --one-writer '*'").
				With(api.Action{Command: "library set", Name: name})
		case isPresent(v.File(l.ID(), folder.DirEntryOf(app))):
			return nil
		default:
			err = h.makeFolder(ctx, c, l.ID(), app)
		}
		if cadence.Sleep(ctx, pollEvery) != nil {
			return rest.NewProblem(http.StatusServiceUnavailable, api.CodeConflict,
				fmt.Sprintf("cannot create the data folder of app %s: %v", app, cmp.Or(err, ctx.Err())), "see usher library status "+name)
		}
	}
}

// makeFolder publishes a directory in the node's name, because the caller's token may be limited to the app's code.
func (h *Service) makeFolder(ctx context.Context, c *rest.Call, id uint64, name string) error {
	entry := fsm.FileChange{Path: folder.DirEntryOf(name), Content: fsm.Content(content.New().ID()), Changed: fsm.StampOf(c.Now())}
	_, err := h.Files.Publish(ctx, id, []fsm.FileChange{entry}, func(ctx context.Context, p fsm.Publication) (fsm.Result, error) {
		return c.Backend().Apply(ctx, asNode(c.Self(), &fsm.PublishFound{Node: c.Self(), Library: id, Publication: p}))
	}, nil)
	return err
}

// createAppData creates the library for data on the same nodes as that of the apps. Only the leader can do that in its own name.
func createAppData(c *rest.Call, in appDataRequest) (api.Nothing, error) {
	code, err := files.FindLibrary(c.Backend().View(), api.AppsLibrary)
	if err == nil {
		spec := api.LibrarySpec{Mode: fsm.ModeFolder, OneWriter: []string{"*"}, Ignore: []string{appengine.TemporaryFiles}, Tags: code.Nodes}
		_, err = c.Backend().Apply(c.Ctx, asNode(c.Self(), files.LibraryCommand(in.Name, spec, fsm.Absent)))
	}
	return api.Nothing{}, err
}

func asNode(self peer.ID, cmd fsm.Command) fsm.Proposal {
	return fsm.Proposal{Actor: fsm.Actor{Kind: fsm.ActorNode, ID: string(self), Via: self}, Command: cmd}
}
