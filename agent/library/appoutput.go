package library

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/fsm"
)

// codeWait is how long a run waits for the app's code to reach this node, before a retry may find a node that has it.
const codeWait = 2 * time.Minute

// AppOutput publishes the output of an app's script. Unlike a Run, it is given that output, so it holds nothing back in the folder, and has
// nothing to undo. See ADR 0122.
type AppOutput struct {
	libs    *Libraries
	library uint64
	last    *fsm.File // the row of the output when the run began; it may be nil
	change  fsm.FileChange
}

// BeginAppOutput waits until this node's folder has an app's newest code and output.
func (l *Libraries) BeginAppOutput(ctx context.Context, app string) (*AppOutput, error) {
	v := l.cfg.Node.View()
	row := v.Library(api.AppsLibrary)
	if row == nil {
		return nil, errors.New("the library was removed")
	}

	for began := time.Now(); !l.Installed(row.ID(), row.Latest, app+"/"); {
		if time.Since(began) >= codeWait {
			return nil, errors.New("the app's files have not arrived on this node; see usher library status " + row.Name)
		}
		if err := cadence.Sleep(ctx, 100*time.Millisecond); err != nil {
			return nil, err
		}
	}
	return &AppOutput{libs: l, library: row.ID(), last: v.AppOutput(app), change: fsm.FileChange{Path: app + "/" + fsm.OutputFile}}, nil
}

// Last returns the content ID of the output that was published when the run began, or "" if there was none.
func (o *AppOutput) Last() string {
	if last, there := o.last.Present(); there {
		return content.ID(last.Content).String()
	}
	return ""
}

// Store reads the archive, which has about the given size. The time of the data becomes the file's modification time.
func (o *AppOutput) Store(archive io.Reader, size int64, data time.Time, incremental bool) (err error) {
	// The run must not undo it if the author has meanwhile removed the output to start over, or restored an earlier one.
	if incremental {
		o.change.If = fsm.Absent
		if o.Last() != "" {
			o.change.If = fsm.Match(o.last.Modified)
		}
	}

	o.change.Changed = fsm.StampOf(data)
	o.change.Content, o.change.Size, err = o.libs.Upload(o.library, archive, size)
	return err
}

// Publish copies what Store has read to other nodes, and calls commit to make it take effect.
func (o *AppOutput) Publish(ctx context.Context, commit func(context.Context, []fsm.RunFiles) (fsm.Result, error)) error {
	_, err := o.libs.Publish(ctx, o.library, []fsm.FileChange{o.change}, func(ctx context.Context, p fsm.Publication) (fsm.Result, error) {
		return commit(ctx, []fsm.RunFiles{{Library: o.library, Publication: p}})
	}, nil)
	return err
}

// Flush does nothing, because a script cannot write in a library.
func (*AppOutput) Flush(context.Context, bool, bool) (string, error) { return "", nil }

// Close does nothing. The sweep deletes content that was not published.
func (*AppOutput) Close(bool) string { return "" }

// NeedsComplete returns false, because the engine checks for files that are left open.
func (*AppOutput) NeedsComplete(string) bool { return false }
