package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/hashicorp/go-memdb"

	"github.com/ushercluster/usher/fsm/peer"
)

// PutLibrary creates or updates a library.
type PutLibrary struct {
	Name   string
	Mode   string // "": ModePublish
	Copies int
	Least  int
	Quota  int64
	Nodes  []string
	Ignore []string
	If     Match
}

func (*PutLibrary) kind() Kind { return KindPutLibrary }
func (c *PutLibrary) auditSummary() (string, string) {
	return c.Name, fmt.Sprintf("copies %d, at least %d", c.Copies, c.Least)
}

func (c *PutLibrary) check() *Error {
	if err := checkName("library name", c.Name); err != nil {
		return err
	}
	switch {
	case c.Mode != "" && c.Mode != ModePublish && c.Mode != ModeFolder:
		return refuse(CodeInvalid, "a library has no mode %q: use %s or %s", clip(c.Mode, 32), ModePublish, ModeFolder)
	case c.Copies < 1 || c.Copies > MaxCopies:
		return refuse(CodeInvalid, "a publication can wait for 1 to %d copies", MaxCopies)
	case c.Least < 1 || c.Least > c.Copies:
		return refuse(CodeInvalid, "at least 1 copy is needed, and no more than the %d that a publication waits for", c.Copies)
	case c.Quota < 0:
		return refuse(CodeInvalid, "a quota cannot be negative")
	case len(c.Nodes) > maxPatterns || len(c.Ignore) > maxPatterns:
		return refuse(CodeInvalid, "a library has at most %d tags of nodes and %d patterns", maxPatterns, maxPatterns)
	}
	for _, tag := range c.Nodes {
		if !peer.ValidName(tag) {
			return refuse(CodeInvalid, "%q cannot be a tag: use a-z, 0-9, '-' and '.'", clip(tag, 64))
		}
	}
	for _, p := range c.Ignore {
		if p == "" || len(p) > 2*MaxNameBytes || !utf8.ValidString(p) || strings.ContainsFunc(p, func(r rune) bool { return r < ' ' || r == 0x7f }) {
			return refuse(CodeInvalid, "%q is no pattern of paths: use 1 to %d printable bytes with * and ?", clip(p, 64), 2*MaxNameBytes)
		}
	}
	return nil
}

func (c *PutLibrary) apply(t *tx) *Error {
	if err := c.check(); err != nil {
		return err
	}
	old := get[*Library](t.txn, tableLibraries, c.Name)
	row := Library{By: t.actor.String(), At: t.now}
	if old != nil {
		row = *old
	} else if count(t.txn, tableLibraries) >= MaxLibraries {
		return refuse(CodeLimit, "there are %d libraries, the limit", MaxLibraries)
	}
	if err := match(c.If, row.Meta, "library "+c.Name); err != nil {
		return err
	}
	row.Meta, row.Name, row.Copies, row.Least, row.Quota = t.changed(row.Meta), c.Name, c.Copies, c.Least, c.Quota
	row.Mode = cmp.Or(c.Mode, ModePublish)
	row.Nodes, row.Ignore = sortedUnique(c.Nodes), sortedUnique(c.Ignore)
	t.put(tableLibraries, &row)
	return nil
}

// RemoveLibrary deletes a library. Its folders stay on disk but are no longer managed. SweepFiles later deletes its file rows.
type RemoveLibrary struct {
	Name string
	If   Match
}

func (*RemoveLibrary) kind() Kind                       { return KindRemoveLibrary }
func (c *RemoveLibrary) auditSummary() (string, string) { return c.Name, "" }

func (c *RemoveLibrary) apply(t *tx) *Error {
	old := get[*Library](t.txn, tableLibraries, c.Name)
	if old == nil {
		return noLibrary(c.Name)
	}
	if err := match(c.If, old.Meta, "library "+c.Name); err != nil {
		return err
	}
	for _, row := range replicasOf(t.txn, old.ID()) {
		t.del(tableCarriers, row)
	}
	t.del(tableLibraries, old)
	return nil
}

func noLibrary(name string) *Error {
	return refuse(CodeNotFound, "there is no library %q", clip(name, 64))
}

// ReportCarrier records the progress of a node's replica of a library. An empty Disk means that the node no longer has one.
type ReportCarrier struct {
	Node     peer.ID
	Library  uint64
	Disk     []byte
	Folder   string
	Complete uint64
	Missing  int
	Problem  string
}

func (*ReportCarrier) kind() Kind                       { return KindReportCarrier }
func (c *ReportCarrier) auditSummary() (string, string) { return string(c.Node), c.Folder }

// Sender implements NodeCommand.
func (c *ReportCarrier) Sender() string { return string(c.Node) }

func (c *ReportCarrier) apply(t *tx) *Error {
	old := get[*Carrier](t.txn, tableCarriers, replicaKey(c.Library, c.Node))
	if len(c.Disk) == 0 {
		if old != nil {
			t.del(tableCarriers, old)
		}
		return nil
	}
	switch {
	case get[*Node](t.txn, tableNodes, string(c.Node)) == nil:
		return refuse(CodeRemoved, "node %s is no member", clip(string(c.Node), 32))
	case libraryByID(t.txn, c.Library) == nil:
		return refuse(CodeNotFound, "the library was removed")
	case len(c.Disk) != 16 || c.Folder == "" || len(c.Folder) > maxFolderBytes || !utf8.ValidString(c.Folder) || len(c.Problem) > maxProblemBytes || !utf8.ValidString(c.Problem) || c.Missing < 0:
		return refuse(CodeInvalid, "the report of a library's folder is malformed")
	}
	for other := range each[*Carrier](t.txn, tableCarriers) {
		if string(other.Disk) == string(c.Disk) && (other.Library != c.Library || other.Node != c.Node) {
			return refuse(CodeExists, "the folder %s is that of node %s already: machines cannot share one, nor have a copy of one", c.Folder, t.nodeName(other.Node))
		}
	}
	row := &Carrier{
		Meta: t.fresh(), Library: c.Library, Node: c.Node, Disk: c.Disk, Number: t.rev, Folder: c.Folder,
		Complete: c.Complete, Missing: c.Missing, Problem: c.Problem, At: t.now,
	}
	if old != nil {
		row.Meta = t.changed(old.Meta)
		if string(old.Disk) == string(c.Disk) {
			row.Number = old.Number
		}
	}
	t.put(tableCarriers, row)
	return nil
}

func (t *tx) nodeName(id peer.ID) string {
	if n := get[*Node](t.txn, tableNodes, string(id)); n != nil {
		return n.Name
	}
	return string(id)
}

// CleanFiles deletes the versions of the given paths that were superseded before a given time, and the rows of deleted files that
// have no versions left. The proposer selects the paths, so that the command does not have to scan all files.
type CleanFiles struct {
	Library string
	Paths   []string
	Before  Stamp
}

func (*CleanFiles) kind() Kind { return KindCleanFiles }
func (c *CleanFiles) auditSummary() (string, string) {
	return c.Library, fmt.Sprintf("versions of %d files from before %s", len(c.Paths), stampText(c.Before))
}

func (c *CleanFiles) apply(t *tx) *Error {
	l := get[*Library](t.txn, tableLibraries, c.Library)
	if l == nil {
		return noLibrary(c.Library)
	}
	if len(c.Paths) > MaxPublished {
		return refuse(CodeInvalid, "%d files at once: at most %d", len(c.Paths), MaxPublished)
	}
	next := *l
	t.withoutChanges(func() {
		for _, path := range c.Paths {
			old := get[*File](t.txn, tableFiles, fileKey(l.ID(), path))
			if old == nil {
				continue
			}
			all := old.Versions()
			stay := CleanVersions(all, c.Before)
			switch {
			case len(stay) == len(all):
			case len(stay) == 0:
				t.del(tableFiles, old)
				next.Rows--
				next.Cleaned = t.rev
			default:
				row := *old
				row.Packed = packVersions(stay)
				t.put(tableFiles, &row)
			}
		}
	})
	t.put(tableLibraries, &next)
	return nil
}

// CleanVersions returns a file's versions without those that were superseded before the given time. It returns nil if the file was
// deleted before that time.
func CleanVersions(all []Version, before Stamp) []Version {
	for i := 1; i < len(all); i++ {
		if all[i-1].At < before { // all[i-1] superseded all[i]
			all = all[:i]
			break
		}
	}
	if len(all) == 1 && all[0].Deleted && all[0].At < before {
		return nil
	}
	return all
}

// SweepFiles deletes staged changes that their publisher has not renewed within StagedFor, and up to sweepSize file rows of removed
// libraries.
type SweepFiles struct{}

const sweepSize = 2_000

func (*SweepFiles) kind() Kind                       { return KindSweepFiles }
func (c *SweepFiles) auditSummary() (string, string) { return "", "" }

func (c *SweepFiles) apply(t *tx) *Error {
	parts, files := expiredParts(t.txn, t.now), first(sweepSize, orphans(t.txn))
	if len(parts)+len(files) == 0 {
		return refuse(CodeState, "there is nothing that nobody needs")
	}
	for _, s := range parts {
		t.del(tableStaged, s)
	}
	for _, f := range files {
		t.del(tableFiles, f)
	}
	return nil
}

// NeedsSweep reports whether SweepFiles has something to do.
func (v View) NeedsSweep(now Stamp) bool {
	return len(expiredParts(v.txn, now)) > 0 || len(first(1, orphans(v.txn))) > 0
}

func expiredParts(txn *memdb.Txn, now Stamp) []*Staged {
	return slices.DeleteFunc(all[*Staged](txn, tableStaged), func(s *Staged) bool { return now < s.Until })
}

// orphans iterates over the files of removed libraries.
func orphans(txn *memdb.Txn) func(yield func(*File) bool) {
	return func(yield func(*File) bool) {
		known := map[uint64]bool{}
		for l := range each[*Library](txn, tableLibraries) {
			known[l.ID()] = true
		}
		for _, id := range librariesWithFiles(txn) {
			if known[id] {
				continue
			}
			for f := range scan[*File](txn, tableFiles, indexID+"_prefix", bigEndian(id)) {
				if !yield(f) {
					return
				}
			}
		}
	}
}

// librariesWithFiles returns the distinct library IDs in the files table. It reads only one row per library.
func librariesWithFiles(txn *memdb.Txn) (ids []uint64) {
	for from := uint64(0); ; {
		it, err := txn.LowerBound(tableFiles, indexID, bigEndian(from))
		if err != nil {
			panic(err)
		}
		f, ok := it.Next().(*File)
		if !ok {
			return ids
		}
		ids = append(ids, f.Library)
		from = f.Library + 1
	}
}

// dropReplicas deletes the rows of a node's library replicas.
func (t *tx) dropReplicas(node peer.ID) {
	for _, row := range all[*Carrier](t.txn, tableCarriers) {
		if row.Node == node {
			t.del(tableCarriers, row)
		}
	}
}

// noteRestore records in each library that the state was restored to revision until, so its folders may hold newer versions than
// the state does.
func (t *tx) noteRestore(until uint64) {
	for _, l := range all[*Library](t.txn, tableLibraries) {
		row := *l
		row.Restored, row.Until = t.rev, until
		t.put(tableLibraries, &row)
	}
	for _, s := range all[*Staged](t.txn, tableStaged) {
		t.del(tableStaged, s)
	}
}

func (l *Library) auditFields() []auditField {
	return []auditField{
		{"mode", l.Mode}, {"copies", fmt.Sprint(l.Copies)}, {"least", fmt.Sprint(l.Least)}, {"quota", fmt.Sprint(l.Quota)},
		{"nodes", strings.Join(l.Nodes, ",")}, {"ignore", strings.Join(l.Ignore, ",")},
	}
}

// auditFields uses the path as the field name, because one command changes many files.
func (f *File) auditFields() []auditField {
	v, ok := f.Present()
	if !ok {
		return []auditField{{f.Path, ""}}
	}
	return []auditField{{f.Path, fmt.Sprintf("%d bytes, %x", v.Size, v.Content[:8])}}
}

var (
	_ auditedRow = (*Library)(nil)
	_ auditedRow = (*File)(nil)
)
