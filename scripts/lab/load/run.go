//go:build unix

package load

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/scripts/lab/history"
)

// writer is the task whose runs write files of the library.
const writer = "lab-writes"

// written returns the paths that the writer task writes.
func written() []string { return []string{"run/1", "run/2"} }

// makeWriter creates the writer task. The folder watchers skip its files, because a run writes them in place.
func (l *Load) makeWriter(ctx context.Context) error {
	if l.cfg.Program == "" {
		return nil
	}
	return l.anywhere(ctx, "make task "+writer, func(ctx context.Context, c *api.Client) error {
		_, err := c.PutTask(ctx, writer, api.TaskSpec{
			Program: l.cfg.Program, Writes: []string{Library + "/run/*"}, Every: api.Duration(l.pace.Every),
			Attempts: 3, Timeout: api.Duration(time.Minute),
		})
		return err
	})
}

// runValue returns the value that the run with this fencing token writes.
func runValue(fence string) string { return "run-" + fence }

// writePause gives faults a chance to strike while a file is half written.
const writePause = 50 * time.Millisecond

// WriteRun is the writer task's program. It writes the files in place under libraries, the directory of a node's libraries.
func WriteRun(libraries string) error {
	value := runValue(os.Getenv("USHER_FENCE"))
	for _, path := range written() {
		name := filepath.Join(libraries, Library, path)
		if err := os.MkdirAll(filepath.Dir(name), 0o777); err != nil {
			return err
		}
		f, err := os.Create(name)
		if err != nil {
			return err
		}
		is := text(path, value)
		for _, half := range []string{is[:len(is)/2], is[len(is)/2:]} {
			_, e := f.WriteString(half)
			err = errors.Join(err, e)
			time.Sleep(writePause)
		}
		if err := errors.Join(err, f.Close()); err != nil {
			return err
		}
	}
	return nil
}

// recordRuns adds the writer task's publications to the history. A successful run's files take effect when it ends, and no other
// run's files may ever appear.
func (l *Load) recordRuns(ctx context.Context) error {
	if l.cfg.Program == "" {
		return nil
	}
	var ops []history.Op
	put := func(fence, revision uint64, how history.Outcome, detail string) {
		if fence != 0 { // without a fence the run was never claimed, so it wrote no files
			ops = append(ops, history.Op{
				Kind: history.Put, Key: strings.Join(written(), " "), Value: runValue(strconv.FormatUint(fence, 10)), Revision: revision,
				End: l.cfg.Rec.Now(), Outcome: how, Detail: detail,
			})
		}
	}
	add := func(o *api.Occurrence) {
		for _, a := range o.History {
			if a.Fence != o.Fence {
				put(a.Fence, 0, history.Refused, a.State)
			}
		}
		if o.State == "succeeded" {
			put(o.Fence, o.Modified, history.OK, "")
		} else {
			put(o.Fence, 0, history.Refused, o.State+": "+o.Error)
		}
	}
	err := l.anywhere(ctx, "list the runs of task "+writer, func(ctx context.Context, c *api.Client) error {
		ops = nil
		for cursor := ""; ; {
			page, err := c.Occurrences(ctx, api.OccurrenceFilter{Task: writer}, api.Page(1000, cursor))
			if err != nil {
				return err
			}
			for i := range page.Items {
				add(&page.Items[i])
			}
			if cursor = page.Next; cursor == "" {
				return nil
			}
		}
	})
	for _, o := range ops {
		l.cfg.Rec.Add(o)
	}
	return err
}
