package scheduler

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/agent/placement/rules"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Runs write files of libraries in the folders of their nodes, and publish them when they succeed: see package library.
// So two runs that could write one file are never claimed at a time, and a run that another one caused is claimed for a
// node that has what that one published.

// JobFiles are the files of libraries that a run may change.
type JobFiles struct {
	Writes []string // LIBRARY/PATTERN
	Reads  []string // libraries with the document: nothing else may change there
}

// FileChanges are what a job does to this node's copies of libraries.
type FileChanges interface {
	// Publish finds out what has changed since the copies were prepared, gives it to other nodes, and has commit let it take
	// effect. When nothing has changed it does not call commit. An error of a type with a method Permanent() bool says by
	// that whether another attempt can succeed.
	Publish(ctx context.Context, commit func(context.Context, []fsm.RunFiles) (fsm.Result, error)) error
	// Close puts back what has not taken effect. With later it leaves that to the node's next start.
	Close(later bool)
}

// filesOf returns which files a task's runs may change: those that somebody named, or its document if a library has it. One
// that runs on all places may change none, because each place would have its own.
func filesOf(v fsm.View, t *fsm.Task) JobFiles {
	var out JobFiles
	if files := v.TaskFiles(t.Name); files != nil {
		out.Writes = files.Writes
	}
	if t.Document == "" {
		return out
	}
	own := len(out.Writes) == 0 && t.Spread == fsm.SpreadOne
	for _, l := range v.Libraries() {
		if path := documentFile(v, l, t.Document); path != "" {
			out.Reads = append(out.Reads, l.Name)
			if own {
				out.Writes = append(out.Writes, l.Name+"/"+path)
			}
		}
	}
	return out
}

// fewCopies says which files are on fewer disks than their libraries want; "" for none.
func fewCopies(v fsm.View, files []fsm.RunFiles) string {
	var out []string
	for _, f := range files {
		if l := v.LibraryByID(f.Library); l != nil && len(f.Disks) < l.Copies {
			out = append(out, fmt.Sprintf("library %s: the new files are on %d disks yet, of %d that it wants", l.Name, len(f.Disks), l.Copies))
		}
	}
	return strings.Join(out, "\n")
}

// documentFile is the path of a document in a library, whose name it may begin with; "" if it is not there.
func documentFile(v fsm.View, l *fsm.Library, name string) string {
	names := document.NamesIn(v)
	if names.IgnoreCase {
		name = strings.ReplaceAll(name, `\`, "/")
	}
	for _, path := range []string{name, strings.TrimPrefix(name, l.Name+"/")} {
		f := v.FileInAnyCase(l.ID(), path)
		if _, there := f.Present(); there && names.Key(f.Path) == names.Key(path) {
			return f.Path
		}
	}
	return ""
}

// libraryCopies is which nodes have a library.
type libraryCopies struct {
	ID       uint64
	Name     string
	Carriers []*fsm.Carrier
}

// fileInput is what a round depends on besides, where there are libraries.
type fileInput struct {
	Libraries []libraryCopies
	Writes    func(*fsm.Task) []string         // LIBRARY/PATTERN
	Wrote     func(task string) *fsm.TaskFiles // nil: nothing
}

// fileInputOf is nil when there are no libraries.
func fileInputOf(v fsm.View) *fileInput {
	all := v.Libraries()
	if len(all) == 0 {
		return nil
	}
	in := &fileInput{Wrote: v.TaskFiles, Writes: func(t *fsm.Task) []string { return filesOf(v, t).Writes }}
	for _, l := range all {
		in.Libraries = append(in.Libraries, libraryCopies{l.ID(), l.Name, v.Carriers(l.ID())})
	}
	return in
}

// checkWrites returns why the task's files cannot be written now: a run that is under way may write one of them.
func (p *planner) checkWrites(t *fsm.Task) error {
	if p.Files == nil {
		return nil
	}
	mine := p.writesOf(t)
	if len(mine) == 0 {
		return nil
	}
	if p.writing == nil {
		p.writing = p.underWay()
	}
	for _, other := range p.writing {
		for _, theirs := range p.writesOf(other) {
			if slices.ContainsFunc(mine, func(w string) bool { return rules.Overlap(fsm.FoldPath(w), fsm.FoldPath(theirs)) }) {
				return fmt.Errorf("task %s is running, and writes %s", other.Name, theirs)
			}
		}
	}
	return nil
}

// underWay are the tasks that run, and those that may: the outcome of a command for them is not known yet. It is not nil.
func (p *planner) underWay() []*fsm.Task {
	names := slices.Collect(maps.Keys(p.Busy))
	for _, o := range p.Open {
		if o.State != fsm.OccurrencePending {
			names = append(names, o.Task)
		}
	}
	slices.Sort(names)
	out := []*fsm.Task{}
	for _, name := range slices.Compact(names) {
		if i, ok := slices.BinarySearchFunc(p.Tasks, name, func(t *fsm.Task, name string) int { return strings.Compare(t.Name, name) }); ok {
			out = append(out, p.Tasks[i])
		}
	}
	return out
}

func (p *planner) writesOf(t *fsm.Task) []string {
	all, known := p.writes[t.Name]
	if !known {
		if p.writes == nil {
			p.writes = map[string][]string{}
		}
		all = p.Files.Writes(t)
		p.writes[t.Name] = all
	}
	return all
}

// nodesWithoutFiles are those that cannot run the task, or this occurrence of it, because of files that they lack, and what
// to say when no other can.
func (p *planner) nodesWithoutFiles(t *fsm.Task, o *fsm.Occurrence) (lack []peer.ID, why string) {
	if p.Files == nil {
		return nil, ""
	}
	without := func(l libraryCopies, text string, has func(*fsm.Carrier) bool) {
		for _, n := range p.Nodes {
			if slices.Contains(lack, n.ID) {
				continue
			}
			if !slices.ContainsFunc(l.Carriers, func(c *fsm.Carrier) bool { return c.Node == n.ID && has(c) }) {
				lack, why = append(lack, n.ID), text
			}
		}
	}
	for _, l := range p.Files.Libraries {
		if slices.ContainsFunc(p.writesOf(t), func(w string) bool { return strings.HasPrefix(w, l.Name+"/") }) {
			without(l, "a copy of library "+l.Name+" that is in order", func(c *fsm.Carrier) bool { return c.Stopped() == "" })
		}
	}
	if o == nil || o.Cause != fsm.CauseAfter && o.Cause != fsm.CauseAllOf || t.Action == fsm.ActionHTTP {
		return lack, why
	}
	for _, name := range t.Upstream() {
		wrote := p.Files.Wrote(name)
		if wrote == nil {
			continue
		}
		for _, files := range wrote.Published {
			i := slices.IndexFunc(p.Files.Libraries, func(l libraryCopies) bool { return l.ID == files.Library })
			if i < 0 { // it was removed
				continue
			}
			l := p.Files.Libraries[i]
			text := l.Name + "/" + files.File
			if files.Files > 1 {
				text += fmt.Sprintf(" and %d more", files.Files-1)
			}
			without(l, text+", which task "+name+" wrote", func(c *fsm.Carrier) bool {
				return c.Stopped() == "" && (c.Complete >= wrote.Revision || slices.Contains(files.Disks, c.Number))
			})
		}
	}
	return lack, why
}
