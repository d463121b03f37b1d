package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/yamlfile"
	"github.com/ushercluster/usher/agent/scheduler/run"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
)

func (c *call) taskExport() error {
	l, err := listAll(c, c.api.Tasks)
	if err != nil {
		return err
	}
	file := taskspec.File{Tasks: map[string]api.TaskSpec{}}
	for _, t := range l.Items {
		file.Tasks[t.Name] = t.TaskSpec
	}
	text, err := file.YAML()
	if err != nil {
		return fmt.Errorf("print tasks: %w", err)
	}
	return c.printResult(file, func(o *printer) { o.Write(text) })
}

func (c *call) taskImport() error {
	text, err := c.readImport(c.arg(0), maxTaskFile)
	if err != nil {
		return err
	}
	f, err := taskspec.ParseFile(text)
	if err != nil {
		return importError(c.arg(0), "use the format of usher task export", err)
	}
	now, err := listAll(c, c.api.Tasks)
	if err != nil {
		return err
	}
	changes := f.Changes(now.Items, c.cli.Bool("remove"))
	faults := f.Refuse(changes, now.Items, run.Validate)
	show := func(o *printer) {
		var rows [][]string
		for _, ch := range changes {
			about := ch.Fields
			for i, at := range ch.Next {
				about += []string{"due ", ", "}[min(i, 1)] + inZone(dueTime{ch.Task, at, cmp.Or(f.Tasks[ch.Task].Zone, "UTC")})
			}
			rows = append(rows, []string{ch.Task, ch.Does, about})
		}
		o.table([]string{"TASK", "DO", "FIELDS"}, rows)
	}
	if c.cli.Bool("dry-run") || faults > 0 {
		err := c.printResult(changes, show)
		if faults > 0 && err == nil {
			err = failed("correct the problems listed above, then try again", "%s: %s cannot be imported, and nothing was changed", c.arg(0), plural(faults, "task"))
		}
		return err
	}
	if slices.ContainsFunc(changes, func(ch taskspec.Change) bool { return ch.Does == "change" || ch.Does == "remove" }) {
		o := &printer{}
		show(o)
		fmt.Fprint(c.stderr, o.String())
		if err := c.confirm("make these changes"); err != nil {
			return err
		}
	}
	for i := range changes {
		if err := c.importTask(&changes[i], f.Tasks[changes[i].Task]); err != nil {
			return err // the error already names the task
		}
	}
	return c.printResult(changes, show)
}

// importTask applies one change. It fails if someone else has changed the task in the meantime.
func (c *call) importTask(ch *taskspec.Change, spec api.TaskSpec) error {
	based := api.IfAbsent()
	if ch.Etag != "" {
		based = api.IfMatch(ch.Etag)
	}
	_, err := callAPI(c, func(ctx context.Context) (struct{}, error) {
		switch ch.Does {
		case "make", "change":
			t, err := c.api.PutTask(ctx, ch.Task, spec, based)
			if ch.Does == "make" {
				ch.Next = t.Next[:min(len(t.Next), previewedDueTimes)]
			}
			return struct{}{}, err
		case "remove":
			return struct{}{}, c.api.RemoveTask(ctx, ch.Task, based)
		}
		return struct{}{}, nil
	})
	return err
}

// importError returns the error for a file that cannot be parsed. If err has its own next step, that replaces next.
func importError(path, next string, err error) error {
	var fault *yamlfile.Error
	if errors.As(err, &fault) {
		next = fault.Next
	}
	return failed(next, "%s: %w", path, err)
}

// maxTaskFile is the size limit for a task file in bytes. It is enough for the maximum number of tasks, even with large HTTP
// requests.
const maxTaskFile = 64 << 20

// readImport reads an exported file of at most limit bytes; - is standard input.
func (c *call) readImport(path string, limit int64) ([]byte, error) {
	in := c.stdinReader(c.ctx)
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return nil, failed("specify a file written by the export command", "read an export: %w", err)
		}
		defer f.Close()
		in = f
	}
	text, err := io.ReadAll(io.LimitReader(in, limit+1))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	if int64(len(text)) > limit {
		return nil, failed("is it the right file?", "%s is larger than %d bytes", path, limit)
	}
	return text, nil
}
