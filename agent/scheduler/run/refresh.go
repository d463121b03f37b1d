package run

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/fsm"
)

// RefreshOf validates the schedule in an app's usher-app.yaml, and fills in its defaults. r is nil if the app has no script.
func RefreshOf(app string, r *apps.Refresh) (fsm.Refresh, error) {
	if r == nil {
		return fsm.Refresh{App: app}, nil
	}

	task, err := taskspec.Row(fsm.RefreshPrefix+app, api.TaskSpec{
		Document: app, Cron: r.Cron, Every: api.Duration(r.Every), Zone: r.Zone, Attempts: r.Attempts, Timeout: api.Duration(r.Timeout),
	})
	if err == nil {
		err = cmp.Or(scheduler.Validate(task), fsm.CheckTask(&task))
	}
	if err != nil { // The messages name the key after the task, which the author has not written.
		return fsm.Refresh{}, errors.New("usher-app.yaml: refresh: " + taskspec.Reason(fsm.RefreshPrefix+app, err))
	}
	return fsm.Refresh{App: app, Cron: task.Cron, Every: task.Every, Zone: task.Zone, Attempts: task.Attempts, Timeout: task.Timeout}, nil
}

// refresh makes a local engine run an app's script, and stores its output.
func (r *Runner) refresh(ctx context.Context, j scheduler.Job, out io.Writer) scheduler.Outcome {
	engines, _ := r.current()
	i := slices.IndexFunc(engines, func(e *engine.Engine) bool { return e.Name() == j.Engine })
	if i < 0 {
		return scheduler.Outcome{Err: fmt.Errorf("this node has no engine %q", j.Engine)}
	}

	// An engine of 0.8.0 or earlier would give an author's variables to processes that are not isolated yet.
	if report := engines[i].Status().Report; report != nil && report.Apps != nil && !report.Apps.ConfinesSecrets {
		return scheduler.Outcome{Err: errors.New("this node's engine for apps is too old to run scripts; restart it with usher node restart")}
	}

	overdue := fmt.Errorf("it took longer than %s; raise refresh.timeout in usher-app.yaml", api.Duration(j.Timeout))
	ctx, cancel := context.WithTimeoutCause(ctx, j.Timeout, overdue)
	defer cancel()

	if scheduler.LacksZoneFile(j.Zone) {
		_, _ = fmt.Fprintf(out, "usher: this machine lacks the time zone %s, so the script may run in UTC\n", j.Zone) // Tail.Close reports errors.
	}

	var summary string
	request := engine.RefreshRequest{
		Document: j.App, Zone: cmp.Or(j.Zone, "UTC"), SecretsTag: engine.SecretsTag(r.View()),
		TimeoutSeconds: int((j.Timeout + time.Minute).Seconds()), // It only matters if this agent hangs.
		LastOutput:     cmp.Or(j.Output.Last(), engine.NoOutput),
	}
	err := engines[i].Refresh(ctx, request, out, func(o engine.RefreshOutput, archive io.Reader) error {
		summary = describeOutput(o)
		_, _ = fmt.Fprintln(out, "usher: "+summary)
		if err := j.Output.Store(archive, o.Bytes, o.Began, o.Incremental); err != nil {
			return fmt.Errorf("store the output: %w", err)
		}
		return nil
	})
	if err != nil {
		reported, ok := errors.AsType[*engine.RefreshError](err)
		return scheduler.Outcome{Err: err, Permanent: ok && reported.Permanent}
	}
	return scheduler.Outcome{Output: summary}
}

func describeOutput(o engine.RefreshOutput) string {
	files := fmt.Sprintf("%d files", o.Files)
	if o.Files == 1 {
		files = "1 file"
	}

	size := fmt.Sprintf("%d KiB", (o.Bytes+1023)>>10)
	if o.Bytes >= 10<<20 {
		size = fmt.Sprintf("%d MiB", o.Bytes>>20)
	}
	return fmt.Sprintf("%s wrote %s, %s", engine.SingleLine(o.Script), files, size)
}
