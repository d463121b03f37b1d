package fsm

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/hashicorp/go-memdb"
	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/ushercluster/usher/fsm/peer"
)

// A library is a folder that is replicated across nodes. The state has one row per path. Agents exchange file contents directly,
// addressed by hash, and store them on disk before a version is committed:
//
//	StageFiles ... -> replicas fetch the content -> PublishFiles, which lists the disks that have it
//
// Users never see staged changes, and a publication is atomic.

// Limits on libraries.
const (
	MaxLibraries    = 64
	MaxFiles        = 100_000 // across all libraries, including deleted files that still have past versions
	MaxPublished    = 10_000  // changes per publication, not counting touches
	MaxCopies       = 16      // copies that a publication can wait for
	MaxPathBytes    = 1_024
	maxPathDepth    = 64
	maxStagedParts  = 1_000 // across all publications
	maxFolderBytes  = 4 << 10
	maxProblemBytes = 512
	maxPatterns     = 32

	// StagedFor is how long staged changes are kept unless their publisher renews them.
	StagedFor = time.Hour
)

// Content is the hash that identifies a file's bytes; see package content. The zero value means no content.
type Content [32]byte

// The modes of a library, which determine how its files can change.
const (
	ModePublish = "publish" // only through usher and through task runs
	ModeFolder  = "folder"  // also by writing directly to a replica's folder
)

// Library is a named, replicated folder. Its ID is Created, so a later library with the same name is distinct.
type Library struct {
	Meta
	Name   string
	Mode   string
	Copies int      // number of copies that a publication waits for
	Least  int      // minimum number of copies for a publication to succeed
	Quota  int64    // maximum total bytes of the current versions; 0 for no limit
	Nodes  []string // tags of the nodes that have replicas; empty means all nodes with an engine
	Ignore []string // patterns of paths to exclude
	By     string   // the actor that wrote the row
	At     Stamp

	// The fields below change with the library's files, without updating Modified.
	Rows    int    // paths, deleted ones included
	Files   int    // existing files
	Bytes   int64  // total size of the current versions
	Latest  uint64 // revision of the latest publication
	Cleaned uint64 // latest revision that removed rows of deleted files

	// After a restore from a backup, or after usher recover, folders may hold versions that the state lacks. Their revisions are
	// greater than Until and less than Restored. The replicas publish them again.
	Restored uint64
	Until    uint64
}

// ID returns a number that distinguishes the library from earlier and later ones with the same name.
func (l *Library) ID() uint64 { return l.Created }

// File is a path in a library, with its versions. Modified is the revision of the current version.
type File struct {
	Meta
	Library uint64
	Path    string
	Packed  []byte // encoded versions, newest first; see Versions
}

// Version is one version of a file.
type Version struct {
	Revision   uint64
	Deleted    bool // this version records a deletion
	Open       bool // a file with one writer was copied while a program had it open for writing
	Executable bool
	Content    Content
	Size       int64
	Changed    Stamp    // the file's modification time
	At         Stamp    // time of publication
	By         string   // the actor that wrote the row
	Fence      uint64   // fencing token of the run that wrote the version, or 0
	Disks      []uint64 // Carrier.Number of each disk that had the content at publication, the publisher's first
	Was        uint64   // the original revision, if republished after a restore; see Library.Restored

	// From feature level 12:
	Provisional bool  // a run that has not succeeded may have written it
	Until       Stamp // when the next version was published; zero if that is not recorded
	Born        Stamp // in the current version, when the file's first one was published; zero if that is not recorded

	// From feature level 13:
	Since uint64 // for a touch, the revision that brought its content; otherwise zero
}

// Carrier is the status of one node's replica of a library, as reported by that node.
type Carrier struct {
	Meta
	Library  uint64
	Node     peer.ID
	Disk     []byte // random ID generated when the folder was created
	Number   uint64 // the disk's short ID in Version.Disks: the revision of its first report
	Folder   string // path on the node
	Complete uint64 // the replica has all versions up to this revision
	Missing  int    // number of files that the replica still lacks
	Problem  string // read it with Stopped, because below feature level 17 it may hold warnings instead
	At       Stamp

	// From feature level 17:
	WarningList []CarrierWarning // read it with Warnings
}

// CodecEncodeSelf implements codec.Selfer.
func (c *Carrier) CodecEncodeSelf(e *codec.Encoder) { packGrown(e, c, "At") }

// CodecDecodeSelf implements codec.Selfer.
func (c *Carrier) CodecDecodeSelf(d *codec.Decoder) {
	type plain Carrier
	d.MustDecode((*plain)(c))
}

// CarrierWarning is a problem that needs attention but does not stop a replica from being updated.
type CarrierWarning struct{ Code, Text string }

// warningsHeader begins a Carrier.Problem that holds warnings, one "CODE TEXT" on each line. Only reports from below
// feature level 17 have that form.
const warningsHeader = "warnings:\n"

// Stopped returns why the replica is not being updated, or "" if it is.
func (c *Carrier) Stopped() string {
	if strings.HasPrefix(c.Problem, warningsHeader) {
		return ""
	}
	return c.Problem
}

// Warnings returns the warnings that the replica has reported. The caller must not modify them.
func (c *Carrier) Warnings() (out []CarrierWarning) {
	lines, isPacked := strings.CutPrefix(c.Problem, warningsHeader)
	if !isPacked {
		return c.WarningList
	}

	for line := range strings.Lines(lines) {
		code, text, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		out = append(out, CarrierWarning{code, text})
	}
	return out
}

// Warns reports whether the replica has reported a warning with the given code.
func (c *Carrier) Warns(code string) bool {
	return slices.ContainsFunc(c.Warnings(), func(w CarrierWarning) bool { return w.Code == code })
}

// IsStuck reports whether the replica cannot install some changes, so that its engines may read outdated files.
func (c *Carrier) IsStuck() bool {
	const behind = "library_behind" // api.WarnLibraryBehind
	return c.Stopped() != "" || c.Missing > 0 && c.Warns(behind)
}

// StuckNodes returns the nodes that have a stuck replica of a library that engines read.
func (v View) StuckNodes() map[peer.ID]bool {
	out := map[peer.ID]bool{}
	for _, l := range v.Libraries() {
		for _, c := range v.Carriers(l.ID()) {
			if l.Mode != ModeLogs && c.IsStuck() {
				out[c.Node] = true
			}
		}
	}
	return out
}

// FileChange is one change of a publication.
type FileChange struct {
	Path       string
	Deleted    bool
	Executable bool
	Content    Content
	Size       int64
	Changed    Stamp
	If         Match  // condition on the file's existing row
	Was        uint64 // see Version
}

// PublicationID is a random ID that the publisher generates.
type PublicationID [16]byte

// Staged is a part of a publication that has not taken effect.
type Staged struct {
	Meta
	Publication PublicationID
	Part        int
	Library     uint64
	Node        peer.ID // the publisher
	Until       Stamp
	Changes     []FileChange
}

// Library returns a library by name, or nil.
func (v View) Library(name string) *Library { return get[*Library](v.txn, tableLibraries, name) }

// Libraries returns all libraries, sorted by name.
func (v View) Libraries() []*Library { return all[*Library](v.txn, tableLibraries) }

// LibraryByID returns a library, or nil when it was removed.
func (v View) LibraryByID(id uint64) *Library { return libraryByID(v.txn, id) }

func libraryByID(txn *memdb.Txn, id uint64) *Library {
	for l := range each[*Library](txn, tableLibraries) {
		if l.ID() == id {
			return l
		}
	}
	return nil
}

// File returns a path's row, or nil. A deleted file has one while it has past versions.
func (v View) File(library uint64, path string) *File {
	f := get[*File](v.txn, tableFiles, fileKey(library, path))
	// The table's key ignores case, but this lookup does not.
	if f == nil || f.Path != path {
		return nil
	}
	return f
}

// FileInAnyCase is like File but ignores case.
func (v View) FileInAnyCase(library uint64, path string) *File {
	return get[*File](v.txn, tableFiles, fileKey(library, path))
}

// FilesBelow iterates over a library's files whose paths start with prefix, ignoring case, in the order of their case-folded paths.
// If after is not empty, iteration starts after that path.
func (v View) FilesBelow(library uint64, prefix, after string) iter.Seq[*File] {
	from := fileKey(library, prefix)
	if after != "" {
		from = append(fileKey(library, after), 0) // skip the key itself
	}
	return func(yield func(*File) bool) {
		begin := fileKey(library, prefix)
		for f := range v.filesFrom(indexID, from) {
			// case folding is slow, so the exact prefix is tried first
			below := f.Library == library && strings.HasPrefix(f.Path, prefix) || hasPrefix(fileKey(f.Library, f.Path), begin)
			if !below || !yield(f) {
				return
			}
		}
	}
}

// FilesSince iterates over the files whose current version is newer than revision, oldest first.
func (v View) FilesSince(library, revision uint64) iter.Seq[*File] {
	return func(yield func(*File) bool) {
		for f := range v.filesFrom(indexChanged, append(bigEndian(library), bigEndian(revision+1)...)) {
			if f.Library != library || !yield(f) {
				return
			}
		}
	}
}

func (v View) filesFrom(index string, key []byte) iter.Seq[*File] {
	return rowsFrom[*File](v.txn, tableFiles, index, key)
}

func hasPrefix(key, begin []byte) bool {
	return len(key) >= len(begin) && string(key[:len(begin)]) == string(begin)
}

// Carriers returns the replicas of a library, sorted by node ID.
func (v View) Carriers(library uint64) []*Carrier { return replicasOf(v.txn, library) }

// Carrier returns the status of a node's replica of a library, or nil.
func (v View) Carrier(library uint64, node peer.ID) *Carrier {
	return get[*Carrier](v.txn, tableCarriers, replicaKey(library, node))
}

func replicasOf(txn *memdb.Txn, library uint64) []*Carrier {
	return collect(scan[*Carrier](txn, tableCarriers, indexID+"_prefix", bigEndian(library)))
}

// StagedChanges returns the changes of a staged publication in order, or nil if it was committed or abandoned.
func (v View) StagedChanges(id PublicationID) []FileChange {
	var out []FileChange
	for _, s := range stagedOf(v.txn, id) {
		out = append(out, s.Changes...)
	}
	return out
}

// StagedParts iterates over the parts of all staged publications.
func (v View) StagedParts() iter.Seq[*Staged] { return each[*Staged](v.txn, tableStaged) }

func stagedOf(txn *memdb.Txn, id PublicationID) []*Staged {
	return collect(scan[*Staged](txn, tableStaged, indexID+"_prefix", id[:]))
}

func fileKey(library uint64, path string) []byte {
	return append(bigEndian(library), FoldPath(path)...)
}

func replicaKey(library uint64, node peer.ID) []byte { return append(bigEndian(library), node...) }

func stagedKey(id PublicationID, part int) []byte { return append(id[:], bigEndian(uint64(part))...) }

// Present returns the current version. It returns false if f is nil or the file was deleted.
func (f *File) Present() (Version, bool) {
	if f == nil {
		return Version{}, false
	}
	v := unpackFirst(f.Packed)
	return v, !v.Deleted
}

// Versions returns the current version and the retained past versions, newest first.
func (f *File) Versions() []Version { return unpackVersions(f.Packed) }

// How many past versions of a file are kept; see retainedVersions.
const (
	newestPast = 2
	pastDays   = 3
)

// retainedVersions returns the versions to retain, newest first: the current one, the two before it, and the last version from each of up to
// three earlier days.
func retainedVersions(all []Version) []Version {
	if len(all) <= 1+newestPast {
		return all
	}
	out := slices.Clone(all[:1+newestPast])
	day := func(v *Version) int64 { return int64(v.At) / int64(24*time.Hour) }
	last := day(&out[newestPast])
	for i := 1 + newestPast; i < len(all) && len(out) < 1+newestPast+pastDays; i++ {
		if d := day(&all[i]); d != last {
			out, last = append(out, all[i]), d
		}
	}
	return out
}

// sortChanges puts deletions first, so that a file can be replaced by a folder with the same name, or by a file whose name differs
// only in case.
func sortChanges(changes []FileChange) {
	slices.SortStableFunc(changes, func(a, b FileChange) int {
		if a.Deleted != b.Deleted {
			if a.Deleted {
				return -1
			}
			return 1
		}
		return cmp.Compare(a.Path, b.Path)
	})
}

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
		return refuse(CodeInvalid, "the minimum number of copies must be between 1 and the %d that a publication waits for", c.Copies)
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
		if p == "" || len(p) > 2*MaxNameBytes || !utf8.ValidString(p) ||
			strings.ContainsFunc(p, func(r rune) bool { return r < ' ' || r == 0x7f }) {
			return refuse(CodeInvalid, "%q is not a valid pattern of paths: use 1 to %d printable bytes with * and ?", clip(p, 64), 2*MaxNameBytes)
		}
	}
	return nil
}

func (c *PutLibrary) apply(t *tx) *Error { return c.put(t, nil) }

func (c *PutLibrary) put(t *tx, oneWriter []string) *Error {
	if l := get[*Library](t.txn, tableLibraries, c.Name); l != nil && l.Mode == ModeLogs {
		return refuse(CodeInvalid, "library %s holds the archived logs: change the settings log.archive_keep and log.archive_size instead",
			c.Name)
	}
	if err := c.check(); err != nil {
		return err
	}
	old := get[*Library](t.txn, tableLibraries, c.Name)
	row := Library{By: t.actor.String(), At: t.now}
	if old != nil {
		row = *old
	} else if count(t.txn, tableLibraries) >= MaxLibraries {
		return refuse(CodeLimit, "there are %d libraries, which is the limit", MaxLibraries)
	}
	if err := match(c.If, row.Meta, "library "+c.Name); err != nil {
		return err
	}
	row.Meta, row.Name, row.Copies, row.Least, row.Quota = t.changed(row.Meta), c.Name, c.Copies, c.Least, c.Quota
	row.Mode = cmp.Or(c.Mode, ModePublish)
	row.Nodes, row.Ignore = sortedUnique(c.Nodes), sortedUnique(c.Ignore)
	t.put(tableLibraries, &row)
	t.putOneWriter(row.ID(), oneWriter)
	if old == nil {
		t.changeRetention(&row, func(r *Retention) { r.KeepDeleted = DefaultKeepDeleted })
	}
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
	t.putOneWriter(old.ID(), nil)
	t.dropDeployments(old)
	for _, i := range viewOf(t.txn).Interruptions() {
		t.endInterruptionIn(i, old.ID())
	}
	if row := get[*Retention](t.txn, tableRetention, bigEndian(old.ID())); row != nil {
		t.del(tableRetention, row)
	}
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

	// From feature level 17:
	WarningList []CarrierWarning // see SetWarnings
}

// CodecEncodeSelf implements codec.Selfer.
func (c *ReportCarrier) CodecEncodeSelf(e *codec.Encoder) { packGrown(e, c, "Problem") }

// CodecDecodeSelf implements codec.Selfer.
func (c *ReportCarrier) CodecDecodeSelf(d *codec.Decoder) {
	type plain ReportCarrier
	d.MustDecode((*plain)(c))
}

// SetWarnings adds warnings to a report that has no Problem. It puts each text on one line, and truncates them so that all fit.
func (c *ReportCarrier) SetWarnings(all []CarrierWarning) {
	c.WarningList = nil
	for _, w := range all {
		room := maxProblemBytes/len(all) - len(w.Code) - 2 // The limit counts a separator before each code and text.
		text := printable(w.Text)
		text = strings.ToValidUTF8(text[:min(len(text), max(room, 0))], "")
		c.WarningList = append(c.WarningList, CarrierWarning{w.Code, text})
	}
}

func (c *ReportCarrier) level() uint32 {
	if len(c.WarningList) > 0 {
		return levelWarningList
	}
	return 0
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

	var warnings []CarrierWarning
	if levelIn(t.txn) >= levelWarningList && len(c.WarningList) > 0 {
		warnings = c.WarningList
	}
	texts := []string{c.Problem}
	for _, w := range warnings {
		texts = append(texts, w.Code, w.Text)
	}
	text := strings.Join(texts, " ") // The problem and the warnings share one limit.

	switch {
	case get[*Node](t.txn, tableNodes, string(c.Node)) == nil:
		return refuse(CodeRemoved, "node %s is not a member of the cluster", clip(string(c.Node), 32))
	case libraryByID(t.txn, c.Library) == nil:
		return refuse(CodeNotFound, "the library was removed")
	case len(c.Disk) != 16 || c.Folder == "" || len(c.Folder) > maxFolderBytes || !utf8.ValidString(c.Folder) ||
		len(text) > maxProblemBytes || !utf8.ValidString(text) || c.Missing < 0:
		return refuse(CodeInvalid, "the report of a library's folder is malformed")
	}
	for other := range each[*Carrier](t.txn, tableCarriers) {
		if string(other.Disk) == string(c.Disk) && (other.Library != c.Library || other.Node != c.Node) {
			return refuse(CodeExists, "the folder %s belongs to node %s already: a library folder cannot be shared or cloned between machines",
				c.Folder, t.nodeName(other.Node))
		}
	}
	row := &Carrier{
		Meta: t.fresh(), Library: c.Library, Node: c.Node, Disk: c.Disk, Number: t.rev, Folder: c.Folder,
		Complete: c.Complete, Missing: c.Missing, Problem: c.Problem, At: t.now, WarningList: warnings,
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

func (t *tx) nodeName(id peer.ID) string { return nodeName(t.txn, id) }

func nodeName(txn *memdb.Txn, id peer.ID) string {
	if n := get[*Node](txn, tableNodes, string(id)); n != nil {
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
				t.changeRetention(l, func(r *Retention) { r.Purged = max(r.Purged, all[0].At) })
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
		// all[i] was superseded when all[i-1] was published. If that is too long ago, drop it and all older versions.
		if all[i-1].At < before {
			all = all[:i]
			break
		}
	}
	// Only the record of an old deletion is left, so the file needs no row.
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
		return refuse(CodeState, "there is nothing to clean up")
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

// noteRestore records in each library that the state was restored or recovered to revision until, so that replicas republish the
// newer versions in their folders. It also deletes all staged publications.
func (t *tx) noteRestore(until uint64) {
	for _, l := range all[*Library](t.txn, tableLibraries) {
		row := *l
		row.Restored, row.Until = t.rev, until
		t.put(tableLibraries, &row)
		t.withoutChanges(func() { t.changeRetention(l, func(r *Retention) { r.Paused = t.now.Add(expiryPause) }) })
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

// auditFields describes a file for the audit log by its size and hash. It uses the path as the field name, because one command changes
// many files.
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
	_ auditedRow = (*Retention)(nil)
)
