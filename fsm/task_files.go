package fsm

import (
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/ushercluster/usher/fsm/peer"
)

// A run writes library files in the folders of its own node. They take effect on all nodes with the command that ends the run:
//
//	started --StageFiles ...--> started --PublishRun--> succeeded, with new versions of files
//	                               |
//	                               +--Finish, Lose, Cancel--> no file has changed

// TaskFiles records which files a task writes and what it last published. These fields cannot be in Task, because nodes below
// feature level 7 also store that row and their state would diverge. A task without this row writes only its document.
type TaskFiles struct {
	Meta
	Task   string
	Writes []string // LIBRARY/PATTERN, sorted, or only WritesNothing or WritesDirect; empty means the task's document

	Due       Stamp  // due time of the latest run that published files
	Revision  uint64 // revision of that publication
	Published []PublishedFiles

	// From feature level 15:
	App string // the app that owns the task; see Refresh
}

// CodecEncodeSelf implements codec.Selfer.
func (f *TaskFiles) CodecEncodeSelf(e *codec.Encoder) { packGrown(e, f, "Published") }

// CodecDecodeSelf implements codec.Selfer.
func (f *TaskFiles) CodecDecodeSelf(d *codec.Decoder) {
	type plain TaskFiles
	d.MustDecode((*plain)(f))
}

// PublishedFiles is what a run published in one library.
type PublishedFiles struct {
	Library uint64
	File    string   // path of the first file
	Files   int      // number of files
	Disks   []uint64 // Carrier.Number of each disk that had the content
}

// TaskFiles returns the files that a task writes and last published, or nil if nothing is recorded.
func (v View) TaskFiles(task string) *TaskFiles {
	return get[*TaskFiles](v.txn, tableTaskFiles, task)
}

// WritesNothing is the only pattern of a task that writes no files in libraries. It needs LevelTrees.
const WritesNothing = "none"

func writesNothing(writes []string) bool { return slices.Equal(writes, []string{WritesNothing}) }

// WritesDirect is the only pattern of a task that is one more writer in writable libraries, for which nothing is held back or taken
// back. It needs LevelDirectWrites.
const WritesDirect = "direct"

func writesDirect(writes []string) bool { return slices.Equal(writes, []string{WritesDirect}) }

// SaysDirect reports whether a task has WritesDirect.
func (v View) SaysDirect(task string) bool {
	files := v.TaskFiles(task)
	return files != nil && writesDirect(files.Writes)
}

// Writing is the way in which a task declares the files that it writes.
type Writing int

// The ways to declare files.
const (
	WritingUnstated Writing = iota
	WritingNothing          // WritesNothing
	WritingDirect           // WritesDirect
	WritingShared           // paths in writable libraries
	WritingOutput           // paths in other libraries
	WritingBoth             // paths in both kinds of library

	Writings // the number of ways
)

// WritingOf returns the way in which a task declares its files.
func (v View) WritingOf(task string) Writing {
	if !v.declares(task) {
		return WritingUnstated
	}

	writes := v.TaskFiles(task).Writes
	isWritable := func(pattern string) bool {
		name, _, _ := strings.Cut(pattern, "/")
		l := v.Library(name)
		return l != nil && l.Mode == ModeFolder
	}
	switch {
	case writesNothing(writes):
		return WritingNothing
	case writesDirect(writes):
		return WritingDirect
	case !slices.ContainsFunc(writes, isWritable):
		return WritingOutput
	case slices.ContainsFunc(writes, func(pattern string) bool { return !isWritable(pattern) }):
		return WritingBoth
	}
	return WritingShared
}

// IsDirect reports whether a task is one more writer in writable libraries. It is if it says so, or if it is a program that declares
// nothing, or only paths in writable libraries.
func (v View) IsDirect(task string) bool {
	t := get[*Task](v.txn, tableTasks, task)
	isProgram := t != nil && t.Action == ActionExec

	switch writing := v.WritingOf(task); writing {
	case WritingUnstated:
		return isProgram
	case WritingShared:
		return isProgram && v.TaskFiles(task).App == ""
	default:
		return writing == WritingDirect
	}
}

// declares reports whether a task says how it writes.
func (v View) declares(task string) bool {
	files := v.TaskFiles(task)
	return files != nil && len(files.Writes) > 0
}

// DeclaredFiles returns the files that a task declares, each as LIBRARY/PATTERN, with a further pattern for the files of each folder.
// declares is false if the task does not say what it writes.
func (v View) DeclaredFiles(task string) (patterns []string, declares bool) {
	files := v.TaskFiles(task)
	if files == nil || writesNothing(files.Writes) || writesDirect(files.Writes) {
		return nil, files != nil
	}
	for _, w := range files.Writes {
		if patterns = append(patterns, w); v.namesFolder(w) {
			patterns = append(patterns, strings.TrimSuffix(w, "/")+"/*")
		}
	}
	return patterns, len(patterns) > 0
}

// namesFolder reports whether a task's pattern may stand for a folder, as such a path does in usher file. Other patterns are not extended,
// because their tasks would then seem to write the same files as unrelated ones.
func (v View) namesFolder(pattern string) bool {
	name, folder, _ := strings.Cut(pattern, "/")
	switch l := v.Library(name); {
	case strings.HasSuffix(folder, "/"):
		return true
	case l == nil || strings.ContainsAny(folder, "*?"):
		return false
	default:
		for range v.FilesBelow(l.ID(), folder+"/", "") {
			return true
		}
		return v.File(l.ID(), folder) == nil && !strings.Contains(folder[strings.LastIndex(folder, "/")+1:], ".")
	}
}

// Limits on the files that a task writes.
const (
	maxWrites       = 32
	maxRunLibraries = 8 // libraries that one run can publish to
)

// CheckWrites validates the file patterns that a task writes. It performs only the checks that do not depend on the state.
func CheckWrites(k *Task, writes []string) error {
	if writesNothing(writes) || writesDirect(writes) {
		return nil
	}

	if err := checkWrites(k, writes); err != nil {
		return err
	}
	return nil
}

func checkWrites(k *Task, writes []string) *Error {
	if len(writes) > maxWrites {
		return refuse(CodeInvalid, "task %s: it can write at most %d patterns of files", k.Name, maxWrites)
	}
	if len(writes) > 0 && k.Spread != SpreadOne {
		return refuse(CodeInvalid, "task %s runs on all eligible nodes or engines, and cannot write files: each run would write a different version", k.Name)
	}
	libraries := map[string]bool{}
	for _, w := range writes {
		library, pattern, _ := strings.Cut(w, "/")
		if !peer.ValidName(library) || pattern == "" || pattern[0] == '/' || len(w) > MaxPathBytes ||
			!utf8.ValidString(w) || strings.ContainsFunc(w, func(r rune) bool { return r < ' ' || r == 0x7f }) {
			return refuse(CodeInvalid, "task %s: %q is not a valid file pattern; use LIBRARY/PATH, in which * and ? stand for any characters",
				k.Name, clip(w, 128))
		}
		libraries[library] = true
	}
	if len(libraries) > maxRunLibraries {
		return refuse(CodeInvalid, "task %s: it can write to at most %d libraries", k.Name, maxRunLibraries)
	}
	return nil
}

// PutWritingTask is like PutTask, for a task that writes files other than its document.
type PutWritingTask struct {
	Task   Task // as in PutTask
	If     Match
	Writes []string
}

func (*PutWritingTask) kind() Kind { return KindPutWritingTask }
func (c *PutWritingTask) auditSummary() (string, string) {
	return c.Task.Name, clip(c.Task.Work()+", "+c.Task.When()+", writes "+strings.Join(c.Writes, ", "), 256)
}

func (c *PutWritingTask) level() uint32 { return (&PutTask{Task: c.Task}).level() }

func (c *PutWritingTask) apply(t *tx) *Error {
	if err := checkTask(t.atLevel(c.Task)); err != nil {
		return err
	}

	// Below their levels, these words are rejected as patterns.
	isNothing := writesNothing(c.Writes) && levelIn(t.txn) >= LevelTrees
	isDirect := writesDirect(c.Writes) && levelIn(t.txn) >= LevelDirectWrites
	if isNothing || isDirect {
		return t.putTask(&c.Task, c.If, c.Writes)
	}

	if err := checkWrites(&c.Task, c.Writes); err != nil {
		return err
	}
	for _, w := range c.Writes {
		library, pattern, _ := strings.Cut(w, "/")
		l := get[*Library](t.txn, tableLibraries, library)
		if l == nil {
			return refuse(CodeInvalid, "task %s writes %s, and there is no library %q; create it first", c.Task.Name, clip(w, 128), library)
		}
		publishes := c.Task.Action != ActionHTTP
		if publishes && levelIn(t.txn) >= levelOneWriterTasks && viewOf(t.txn).DocumentOf(l.ID(), pattern) != "" {
			return refuse(CodeInvalid, "task %s cannot write %s, because only the home of its app or document may: use another library",
				c.Task.Name, clip(w, 128))
		}
	}
	return t.putTask(&c.Task, c.If, c.Writes)
}

// putWrites records which files a task writes. Below feature level 7 the list is always empty, so nothing is stored.
func (t *tx) putWrites(task string, writes []string) {
	row := TaskFiles{Task: task}
	if old := t.taskFiles(task); old != nil {
		row = *old
	}
	writes = sortedUnique(writes)
	if slices.Equal(row.Writes, writes) {
		return
	}
	row.Meta, row.Writes = t.changed(row.Meta), writes
	t.put(tableTaskFiles, &row)
}

func (t *tx) taskFiles(task string) *TaskFiles { return get[*TaskFiles](t.txn, tableTaskFiles, task) }

// RunFiles is a run's publication to one library.
type RunFiles struct {
	Library uint64
	Publication
}

// PublishRun atomically marks a started attempt as succeeded and publishes the files that it wrote.
type PublishRun struct {
	OccurrenceID
	Fence  uint64
	Node   peer.ID
	Rows   int64
	Took   time.Duration
	Output string
	Files  []RunFiles // one for each library
}

func (*PublishRun) kind() Kind { return KindPublishRun }
func (c *PublishRun) auditSummary() (string, string) {
	files := 0
	for _, f := range c.Files {
		files += f.Files
	}
	return c.Task, fmt.Sprintf("%d files", files)
}

// Sender implements NodeCommand.
func (c *PublishRun) Sender() string { return string(c.Node) }

func (c *PublishRun) apply(t *tx) *Error {
	row, err := t.checkFence(c.OccurrenceID, c.Fence, c.Node, OccurrenceStarted)
	if err != nil {
		return err
	}
	task := get[*Task](t.txn, tableTasks, c.Task) // nil if the task was removed during the run
	if task != nil && task.Spread != SpreadOne {
		return refuse(CodeState, "task %s runs on all eligible nodes or engines, and cannot write files", c.Task)
	}
	if len(c.Files) == 0 || len(c.Files) > maxRunLibraries {
		return refuse(CodeInvalid, "task %s: a run publishes in 1 to %d libraries", c.Task, maxRunLibraries)
	}
	var all []checkedPublication
	for i, f := range c.Files {
		l := libraryByID(t.txn, f.Library)
		if l == nil {
			return refuse(CodeNotFound, "the library was removed")
		}
		if slices.ContainsFunc(c.Files[:i], func(o RunFiles) bool { return o.Library == f.Library }) {
			return refuse(CodeInvalid, "task %s publishes twice in library %s", c.Task, l.Name)
		}
		if err := t.checkWriters(l.ID(), f.ID, false); err != nil {
			return err
		}
		p, err := t.checkPublication(l, f.Publication)
		if err != nil {
			return err
		}
		if row.Cancel != "" && t.isOutput(l, p.changes[0]) { // The app may have other code now, or be gone.
			return refuse(CodeState, "task %s: the run was canceled, so its output is discarded", c.Task)
		}
		all = append(all, p)
	}
	t.reopenDeployment(viewOf(t.txn).RefreshedApp(c.Task))
	published := make([]PublishedFiles, len(all))
	for i, p := range all {
		published[i] = PublishedFiles{Library: p.library.ID(), File: p.changes[0].Path, Files: len(p.changes), Disks: p.disks}
		t.putPublication(p, "task:"+c.Task, c.Fence)
	}
	if task != nil {
		wrote := TaskFiles{Task: c.Task}
		if old := t.taskFiles(c.Task); old != nil {
			wrote = *old
		}
		wrote.Meta, wrote.Due, wrote.Revision, wrote.Published = t.changed(wrote.Meta), c.Due, t.rev, published
		t.put(tableTaskFiles, &wrote)
	}
	row.Rows, row.Took, row.Output = c.Rows, c.Took, clip(c.Output, MaxOutputBytes)
	t.end(row, OccurrenceSucceeded, "")
	return nil
}

func (f *TaskFiles) auditFields() []auditField {
	return []auditField{{"writes", strings.Join(f.Writes, ",")}}
}

var _ auditedRow = (*TaskFiles)(nil)
