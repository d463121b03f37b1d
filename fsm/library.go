package fsm

import (
	"cmp"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-memdb"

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
	MaxPublished    = 10_000  // changes per publication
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
	Executable bool
	Content    Content
	Size       int64
	Changed    Stamp    // the file's modification time
	At         Stamp    // time of publication
	By         string   // the actor that wrote the row
	Fence      uint64   // fencing token of the run that wrote the version, or 0
	Disks      []uint64 // Carrier.Number of each disk that had the content at publication, the publisher's first
	Was        uint64   // the original revision, if republished after a restore; see Library.Restored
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
	Problem  string // read it with Stopped and Warnings
	At       Stamp
}

// CarrierWarning is a problem that needs attention but does not stop a replica from being updated.
type CarrierWarning struct{ Code, Text string }

// warningsHeader begins a Carrier.Problem that holds warnings, one "CODE TEXT" on each line.
const warningsHeader = "warnings:\n"

// PackWarnings encodes warnings for Carrier.Problem, truncating their texts to fit. Agents below feature level 10 would misread the
// result as the reason why the replica has stopped.
func PackWarnings(all []CarrierWarning) string {
	if len(all) == 0 {
		return ""
	}
	out, room := warningsHeader, (maxProblemBytes-len(warningsHeader))/len(all)-1
	for _, w := range all {
		line := printable(w.Code + " " + w.Text)
		out += strings.ToValidUTF8(line[:min(len(line), room)], "") + "\n"
	}
	return out
}

// Stopped returns why the replica is not being updated, or "" if it is.
func (c *Carrier) Stopped() string {
	if strings.HasPrefix(c.Problem, warningsHeader) {
		return ""
	}
	return c.Problem
}

// Warnings returns the warnings that the replica has reported with PackWarnings.
func (c *Carrier) Warnings() (out []CarrierWarning) {
	if lines, ok := strings.CutPrefix(c.Problem, warningsHeader); ok {
		for line := range strings.Lines(lines) {
			code, text, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
			out = append(out, CarrierWarning{code, text})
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

func (v View) filesFrom(index string, from []byte) iter.Seq[*File] {
	return func(yield func(*File) bool) {
		it, err := v.txn.LowerBound(tableFiles, index, from)
		if err != nil {
			panic(err)
		}
		for raw := it.Next(); raw != nil; raw = it.Next() {
			if !yield(raw.(*File)) {
				return
			}
		}
	}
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

// Retention of past versions; see the function below.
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
