package files

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/yamlfile"
	"github.com/ushercluster/usher/agent/library/archive"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

// contains reports whether a path is the file at p, or is in that folder.
func (p location) contains(path string) bool {
	return p.path == "" || strings.HasPrefix(fsm.FoldPath(path)+"/", fsm.FoldPath(p.path)+"/")
}

// parseAt parses the value of --at. It also accepts a time as the commands print it, and one in the local zone.
func parseAt(text string, now time.Time) (time.Time, error) {
	var next string
	at, err := api.ParseSince(text, now)
	if err != nil {
		at, next, err = yamlfile.ParseTime(text, now.Location())
	}

	switch {
	// A clock change has skipped or repeated this local time.
	case err != nil && !at.IsZero():
		return at, command.Usage(next, "--at: %s", err)
	case at.IsZero():
		return at, command.Usage("write it like 2030-01-31T06:00:00Z, '2030-01-31 06:00' for a local time, or 24h", "--at: invalid time %q", text)
	case at.After(now):
		return at, command.Usage("specify an earlier time", "--at: %s is in the future", output.Time(at))
	}
	return at, nil
}

// restoreAt makes a folder what it was at an earlier time.
func restoreAt(c *command.Call) error {
	c.Ctx = api.Restoring(c.Ctx)
	p, err := parseLocation(c.Arg(0))
	if err != nil {
		return err
	}
	at, err := parseAt(c.CLI.String("at"), c.Now())
	if err != nil {
		return err
	}
	then, err := c.ListAll(func(ctx context.Context, opts ...api.Option) (api.List[api.File], error) {
		return c.API.Files(ctx, p.library, append(opts, api.Below(p.path), api.AsOf(at))...)
	})
	if err != nil {
		return err
	}
	var gone, inexact []string
	var wanted []wantedFile
	for _, f := range then.Items {
		switch {
		case !p.contains(f.Path):
		case f.TimeGone && !isDirectory(f):
			wanted = append(wanted, withTime(f, at))
			inexact = append(inexact, f.Path)
		case !f.Gone:
			wanted = append(wanted, wantedFile{f, api.FileChange{Path: f.Path, From: f.Path + "@" + strconv.FormatUint(f.Revision, 10)}})
		case len(gone) >= MaxListed: // Each history costs a request.
			gone = append(gone, f.Path)
		default:
			history, err := c.Request(func(ctx context.Context) (api.FileVersions, error) {
				return c.API.FileVersions(ctx, p.library, f.Path)
			})
			if err != nil {
				return err
			}
			if stamp, ok := stampAt(history.Items, at); ok {
				wanted, inexact = append(wanted, stamp), append(inexact, f.Path)
			} else {
				gone = append(gone, f.Path)
			}
		}
	}
	if err := offerTheRest(c, gone, len(wanted), at); err != nil {
		return err
	}
	if len(inexact) > 0 {
		fmt.Fprintf(c.Stderr, "warning: the history no longer has the modification time of %s%s from then; it is restored as "+
			"modified at %s, so correct that time if a task compares it with other files\n",
			output.Printable(inexact[0]), andMore(len(inexact)-1), output.Time(at))
	}
	out, err := planRollback(c, p, wanted, gone, "at "+output.Time(at))
	if err != nil {
		return err
	}
	return publish(c, out)
}

// offerTheRest lists the files whose version from a time is gone, and asks whether to restore the others. A script gets no mix of states.
func offerTheRest(c *command.Call, gone []string, others int, at time.Time) error {
	if len(gone) == 0 {
		return nil
	}

	if others == 0 || c.CLI.Bool("yes") || !c.Terminal.In {
		next := "choose a time that usher file history lists, or restore a backup with usher library restore --replace"
		if others > 0 {
			next = "to restore the rest, run this in a terminal without --yes; or " + next
		}
		return command.Failed(next, "the history no longer has the version from %s of %s%s; nothing was changed",
			output.Time(at), gone[0], andMore(len(gone)-1))
	}

	fmt.Fprintf(c.Stderr, "the history no longer has the version from %s of these files:\n", output.Time(at))
	for _, path := range gone[:min(len(gone), MaxListed)] {
		fmt.Fprintln(c.Stderr, " ", output.Printable(path))
	}
	if more := len(gone) - MaxListed; more > 0 {
		fmt.Fprintf(c.Stderr, "  and %d more\n", more)
	}
	return c.Confirm("leave them as they are, and restore the rest")
}

// stampAt returns an empty file with the modification time at, if a file's history has only changes of that time. Below feature level 13,
// each touch of a marker such as _SUCCESS displaced a version, which must not make the rest of its folder unrestorable.
func stampAt(history []api.File, at time.Time) (_ wantedFile, ok bool) {
	if len(history) > 0 && history[0].Deleted {
		history = history[1:]
	}
	if len(history) < 2 || slices.ContainsFunc(history, func(f api.File) bool { return f.Deleted || f.Size > 0 }) {
		return wantedFile{}, false
	}
	return withTime(history[0], at), true
}

// withTime returns a version's content with another modification time.
func withTime(f api.File, at time.Time) wantedFile {
	f.Changed = at
	return wantedFile{f, api.FileChange{Path: f.Path, Content: f.Content, Size: f.Size, Executable: f.Executable, Changed: &at}}
}

// restoreBackup makes a library or one of its folders what it is in a backup.
func restoreBackup(c *command.Call, from *archive.Archive) error {
	p, err := parseLocation(c.Arg(0))
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(from.Missing, p.contains); i >= 0 {
		return command.Failed("use another backup", "the backup is incomplete, because it lacks %s; nothing was changed", from.Missing[i])
	}
	var wanted []wantedFile
	for _, f := range from.Files {
		if id := f.Content.String(); !f.Past && p.contains(f.Path) {
			wanted = append(wanted, wantedFile{
				api.File{Path: f.Path, Content: id, Size: f.Size, Executable: f.Executable, Changed: f.Changed},
				api.FileChange{Path: f.Path, Content: id, Size: f.Size, Executable: f.Executable, Changed: &f.Changed},
			})
		}
	}
	out, err := planRollback(c, p, wanted, nil, "in the backup of "+from.Library+" from "+output.Time(from.Saved))
	if err != nil {
		return err
	}
	var send []restoredFile
	for _, ch := range out.Changes {
		if f, ok := from.Current(ch.Path); ok && ch.Does != changeDelete {
			send = append(send, restoredFile{Path: f.Path, Size: f.Size, from: f})
		}
	}
	r := restore{Call: c, from: from, out: restoreResult{Library: p.library, DryRun: c.CLI.Bool("dry-run")}}
	if _, err := r.uploadFiles(send); err != nil {
		return err
	}
	if damaged := r.out.Damaged; len(damaged) > 0 {
		return command.Failed("use another backup", "%s is damaged%s; nothing was changed", damaged[0], andMore(len(damaged)-1))
	}
	return publish(c, out)
}

// wantedFile is an earlier version, with the change that makes it the current one.
type wantedFile struct {
	api.File
	change api.FileChange
}

// planRollback returns the changes that make the files at p the wanted ones, after it has shown them and asked. when says where these come
// from, and the files in kept stay as they are. Each change requires that its file is still as it was listed.
func planRollback(c *command.Call, p location, wanted []wantedFile, kept []string, when string) (changeResult, error) {
	out := changeResult{Library: p.library}
	if len(wanted) == 0 {
		return out, command.Failed("check the name and the time; usher file remove deletes files", "%s had no files %s", p, when)
	}
	l, all, err := consistentListing(c, p.library, api.Below(p.path))
	if err != nil {
		return out, err
	}
	now := map[string]api.File{}
	for _, f := range all {
		now[f.Path] = f
	}
	for _, path := range kept {
		delete(now, path)
	}
	touches := 0
	for _, f := range wanted {
		is, there := now[f.Path]
		delete(now, f.Path)
		ch := fileChange{Does: changeAdd, Path: f.Path, Size: f.Size, From: f.change.From}
		same := there && is.Content == f.Content && is.Executable == f.Executable
		otherTime := !isDirectory(is) && !f.Changed.IsZero() && !is.Changed.Equal(f.Changed)
		ch.touch = same && otherTime
		switch f.change.Etag = "*"; {
		case ignores(l, f.Path):
			continue
		case same && !ch.touch:
			out.Unchanged++
			continue
		case there:
			ch.Does, f.change.Etag = changeReplace, is.Etag
		}
		if ch.touch {
			touches++
		}
		ch.changes = []api.FileChange{f.change}
		out.Changes = append(out.Changes, ch)
	}
	for _, f := range all {
		if _, added := now[f.Path]; added && p.contains(f.Path) && !ignores(l, f.Path) {
			out.Changes = append(out.Changes, deletion(f))
		}
	}
	asks := len(out.Changes) > 0 && !c.CLI.Bool("dry-run") && !c.CLI.Bool("yes")
	if err := checkCount(c, len(out.Changes)-touches); err != nil || !asks {
		return out, err
	}
	for _, ch := range out.Changes[:min(len(out.Changes), MaxListed)] {
		fmt.Fprintf(c.Stderr, "%-8s %s\n", ch.Does, output.Printable(ch.Path))
	}
	if more := len(out.Changes) - MaxListed; more > 0 {
		fmt.Fprintf(c.Stderr, "and %d more; --dry-run lists them all\n", more)
	}
	return out, c.Confirm("restore %s as it was %s (%s)", p, when, out.counts("to add", "to replace", "to move", "to delete"))
}
