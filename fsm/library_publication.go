package fsm

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm/peer"
)

// StageFiles stores one part of a publication. Staged changes are visible only to the library's replicas. Sending a part again
// extends the life of the whole publication by StagedFor.
type StageFiles struct {
	Node        peer.ID // the publisher, which must have a replica
	Publication PublicationID
	Library     uint64
	Part        int // the number of this part within the publication, starting at 0
	Changes     []FileChange
}

func (*StageFiles) kind() Kind { return KindStageFiles }
func (c *StageFiles) auditSummary() (string, string) {
	return string(c.Node), fmt.Sprintf("%d files", len(c.Changes))
}

// Sender implements NodeCommand.
func (c *StageFiles) Sender() string { return string(c.Node) }

func (c *StageFiles) apply(t *tx) *Error {
	if get[*Carrier](t.txn, tableCarriers, replicaKey(c.Library, c.Node)) == nil {
		return refuse(CodeState, "the node has no replica of the library")
	}
	if c.Publication == (PublicationID{}) || len(c.Changes) == 0 {
		return refuse(CodeInvalid, "each part of a publication needs an ID and at least one change")
	}
	for i := range c.Changes {
		if err := c.Changes[i].check(); err != nil {
			return err
		}
	}
	parts, files := stagedOf(t.txn, c.Publication), t.countStaged(c.Changes)
	for _, p := range parts {
		if p.Library != c.Library || p.Node != c.Node {
			return refuse(CodeExists, "the publication belongs to another node or library")
		}
		if p.Part != c.Part {
			files += t.countStaged(p.Changes)
		}
	}
	if c.Part < 0 || c.Part > len(parts) {
		return refuse(CodeInvalid, "part %d of a publication comes after %d", c.Part, len(parts))
	}
	if err := checkCount(files); err != nil {
		return err
	}
	if c.Part == len(parts) && count(t.txn, tableStaged) >= maxStagedParts {
		return refuse(CodeLimit, "too many publications are in progress: try again later")
	}
	t.put(tableStaged, &Staged{
		Meta: t.fresh(), Publication: c.Publication, Part: c.Part, Library: c.Library,
		Node: c.Node, Until: t.now.Add(StagedFor), Changes: c.Changes,
	})
	for _, p := range parts {
		if p.Part != c.Part {
			row := *p
			row.Until = t.now.Add(StagedFor)
			t.put(tableStaged, &row)
		}
	}
	return nil
}

func (c *FileChange) check() *Error {
	if err := checkPath(c.Path); err != nil {
		return err
	}
	switch {
	case c.Deleted && (c.Content != Content{} || c.Size != 0 || c.Executable):
		return refuse(CodeInvalid, "%s: a deletion has no content", clip(c.Path, 128))
	case !c.Deleted && c.Content == Content{}:
		return refuse(CodeInvalid, "%s: the content is missing", clip(c.Path, 128))
	case c.Size < 0:
		return refuse(CodeInvalid, "%s: its size is negative", clip(c.Path, 128))
	}
	return nil
}

// UnstageFiles abandons a staged publication.
type UnstageFiles struct {
	Node        peer.ID
	Publication PublicationID
}

func (*UnstageFiles) kind() Kind                       { return KindUnstageFiles }
func (c *UnstageFiles) auditSummary() (string, string) { return string(c.Node), "" }

// Sender implements NodeCommand.
func (c *UnstageFiles) Sender() string { return string(c.Node) }

func (c *UnstageFiles) apply(t *tx) *Error {
	parts := stagedOf(t.txn, c.Publication)
	if len(parts) == 0 {
		return refuse(CodeExpired, "the publication was already completed or abandoned")
	}
	for _, p := range parts {
		if p.Node != c.Node {
			return refuse(CodeInvalid, "the publication belongs to another node or library")
		}
	}
	for _, p := range parts {
		t.del(tableStaged, p)
	}
	return nil
}

// Publication identifies a set of staged changes that take effect together.
type Publication struct {
	ID    PublicationID
	Files int      // how many changes were staged
	Disks []uint64 // Carrier.Number of each disk that has the content, the publisher's first
}

// PublishFiles commits a publication requested by a person or a program.
type PublishFiles struct {
	Library string
	Publication
}

func (*PublishFiles) kind() Kind { return KindPublishFiles }
func (c *PublishFiles) auditSummary() (string, string) {
	return c.Library, fmt.Sprintf("%d files on %d disks", c.Files, len(c.Disks))
}

func (c *PublishFiles) apply(t *tx) *Error {
	l := get[*Library](t.txn, tableLibraries, c.Library)
	if l == nil {
		return noLibrary(c.Library)
	}
	if err := t.checkWriters(l.ID(), c.ID, false); err != nil {
		return err
	}
	return t.publish(l, c.Publication, nil, false)
}

// PublishFound commits changes that a node found in its folder. These are versions missing from a restored state or, in ModeFolder,
// files that users wrote there. In ModeLogs, they are archived logs.
type PublishFound struct {
	Node    peer.ID
	Library uint64
	Publication
}

func (*PublishFound) kind() Kind { return KindPublishFound }
func (c *PublishFound) auditSummary() (string, string) {
	return string(c.Node), fmt.Sprintf("%d files on %d disks", c.Files, len(c.Disks))
}

// Sender implements NodeCommand.
func (c *PublishFound) Sender() string { return string(c.Node) }

func (c *PublishFound) apply(t *tx) *Error { return c.publish(t, nil) }

func (c *PublishFound) publish(t *tx, open []string) *Error {
	l := libraryByID(t.txn, c.Library)
	if l == nil {
		return refuse(CodeNotFound, "the library was removed")
	}
	// A node that was only cut off may have begun this publication before the order.
	if viewOf(t.txn).IsReleased(c.Node, c.Library) {
		return refuse(CodeState, "the node's work was abandoned, so it must first set its changes aside")
	}
	for _, p := range stagedOf(t.txn, c.ID) {
		for i := range p.Changes {
			// A new file is valid only in a mode in which nodes publish what they find. Any other change must be a version that
			// a restore has lost; see Library.Restored.
			if was := p.Changes[i].Was; was == 0 && (l.Mode == ModeFolder || l.Mode == ModeLogs) {
				continue
			} else if was <= l.Until || was >= l.Restored {
				return refuse(CodeInvalid, "%s: the cluster never had that version", clip(p.Changes[i].Path, 128))
			}
		}
	}
	if err := t.checkWriters(l.ID(), c.ID, true); err != nil {
		return err
	}
	return t.publish(l, c.Publication, open, t.isProvisional(l, c.Node))
}

// publish checks all changes of a publication, and then writes them.
func (t *tx) publish(l *Library, p Publication, open []string, provisional bool) *Error {
	checked, err := t.checkPublication(l, p)
	if err != nil {
		return err
	}
	checked.open, checked.provisional = open, provisional
	t.putPublication(checked, t.actor.String(), 0)
	return nil
}

// checkedPublication is a publication that has passed validation.
type checkedPublication struct {
	library     *Library // the row as it will be after the publication
	parts       []*Staged
	changes     []FileChange
	disks       []uint64
	open        []string // see PublishOpen
	provisional bool     // see Version
}

func (t *tx) checkPublication(l *Library, p Publication) (checkedPublication, *Error) {
	var none checkedPublication
	parts := stagedOf(t.txn, p.ID)
	var changes []FileChange
	for _, part := range parts {
		if part.Library != l.ID() {
			return none, refuse(CodeInvalid, "the publication is for another library")
		}
		changes = append(changes, part.Changes...)
	}
	if len(changes) == 0 || len(changes) != p.Files {
		return none, refuse(CodeExpired, "of %d changes %d are still staged: the publication was already completed or abandoned", p.Files, len(changes))
	}
	if err := t.checkDisks(l, p.Disks); err != nil {
		return none, err
	}
	sortChanges(changes)
	next := *l
	next.Latest = t.rev
	if err := t.checkChanges(&next, changes); err != nil {
		return none, err
	}
	return checkedPublication{library: &next, parts: parts, changes: changes, disks: p.Disks}, nil
}

// putPublication writes a validated publication. fence is the fencing token of the run that produced it, or 0.
func (t *tx) putPublication(p checkedPublication, by string, fence uint64) {
	var edits []FileChange
	for i := range p.changes {
		if touch := t.putVersion(&p, &p.changes[i], by, fence); !touch && !t.isOutput(p.library, p.changes[i]) {
			edits = append(edits, p.changes[i])
		}
	}
	for _, part := range p.parts {
		t.del(tableStaged, part)
	}
	t.withoutChanges(func() { t.put(tableLibraries, p.library) })
	p.changes = edits // Neither a touch nor a script's output may displace a deployment.
	t.recordDeployments(p, by)
	t.restartRefreshes(p)
}

func (t *tx) checkDisks(l *Library, disks []uint64) *Error {
	replicas, good := replicasOf(t.txn, l.ID()), 0
	for i, d := range disks {
		if slices.Contains(disks[:i], d) {
			return refuse(CodeInvalid, "disk %d is listed twice", d)
		}
		if slices.ContainsFunc(replicas, func(c *Carrier) bool { return c.Number == d }) {
			good++
		}
	}
	if good < l.Least || good < len(disks) || good > MaxCopies {
		return refuse(CodeState, "%d disks of the library have the content, out of %d that reported it; the minimum is %d", good, len(disks), l.Least)
	}
	return nil
}

// checkChanges returns an error for the first invalid change. It also updates the totals in l.
func (t *tx) checkChanges(l *Library, changes []FileChange) *Error {
	after := map[string]*FileChange{} // by folded path
	edits := 0
	for i := range changes {
		c := &changes[i]
		key := FoldPath(c.Path)
		old := get[*File](t.txn, tableFiles, fileKey(l.ID(), c.Path))
		was, exists := old.Present()
		before := after[key]
		if before != nil && (!before.Deleted || c.Deleted) {
			return refuse(CodeInvalid, "%s is changed twice", c.Path)
		}
		after[key] = c
		if !t.isTouch(c, old) {
			edits++
		}
		if before == nil {
			if err := checkReplaced(c, old); err != nil {
				return err
			}
			if exists {
				l.Files--
				l.Bytes -= was.Size
			}
			if old == nil {
				l.Rows++
			}
		}
		if !c.Deleted {
			l.Files++
			l.Bytes += c.Size
		}
	}
	if err := checkCount(edits); err != nil {
		return err
	}
	folders := folderCheck{t: t, l: l, after: after, spelled: map[string]string{}, below: map[string]*File{}}
	for i := range changes {
		if !changes[i].Deleted {
			if err := folders.check(changes[i].Path); err != nil {
				return err
			}
		}
	}
	return t.checkLibraryLimits(l)
}

// checkReplaced checks that the existing file is the one that the publisher expects to replace.
func checkReplaced(c *FileChange, old *File) *Error {
	is, exists := old.Present()
	switch {
	case exists && old.Path != c.Path:
		return refuse(CodeExists, "%s already exists as %s: Windows treats both as the same file", c.Path, old.Path)
	case c.Deleted && !exists:
		return refuse(CodeNotFound, "there is no file %s", c.Path)
	case c.If == 0, is.Since != 0 && is.Continues(uint64(c.If)):
		return nil
	}
	var m Meta
	if exists {
		m = old.Meta
	}
	return match(c.If, m, c.Path)
}

// checkLibraryLimits enforces the file limit and the quota. A change that reduces usage is always accepted.
func (t *tx) checkLibraryLimits(l *Library) *Error {
	old, rows := get[*Library](t.txn, tableLibraries, l.Name), l.Rows
	for other := range each[*Library](t.txn, tableLibraries) {
		if other.ID() != l.ID() {
			rows += other.Rows
		}
	}
	if rows > MaxFiles && l.Rows > old.Rows {
		return refuse(CodeLimit,
			"libraries have at most %d files in total, including deleted files with past versions; run usher library clean", MaxFiles)
	}
	if l.Quota > 0 && l.Bytes > l.Quota && l.Bytes > old.Bytes {
		return refuse(CodeLimit, "library %s would have %d bytes, and its quota is %d", l.Name, l.Bytes, l.Quota)
	}
	return nil
}

// folderCheck rejects a file path if one of its parents is a file, if the path is an existing folder, or if a parent folder exists
// with different capitalization.
type folderCheck struct {
	t       *tx
	l       *Library
	after   map[string]*FileChange // the publication's changes, by case-folded path
	spelled map[string]string      // folders of the new files, by case-folded path
	below   map[string]*File       // cached results of firstBelow
}

func (f *folderCheck) check(path string) *Error {
	for i := strings.LastIndexByte(path, '/'); i > 0; i = strings.LastIndexByte(path[:i], '/') {
		folder := path[:i]
		key := FoldPath(folder)
		if as, ok := f.spelled[key]; ok {
			if as == folder {
				break // This folder and its parents have already been checked for another file.
			}
			return otherSpelling(path, as)
		}
		f.spelled[key] = folder
		if c := f.after[key]; c != nil && !c.Deleted {
			return belowFile(path, c.Path)
		} else if is := get[*File](f.t.txn, tableFiles, fileKey(f.l.ID(), folder)); is != nil && f.stays(is) {
			return belowFile(path, is.Path)
		}
		if in := f.firstBelow(key); in != nil && !sameFolders(in.Path, path, strings.Count(folder, "/")+1) {
			return otherSpelling(path, in.Path)
		}
	}
	if in := f.firstBelow(FoldPath(path)); in != nil {
		return refuse(CodeExists, "%s is a folder: %s is in it", path, in.Path)
	}
	return nil
}

func belowFile(path, file string) *Error {
	return refuse(CodeExists, "%s cannot be below %s, which is a file", path, file)
}

func otherSpelling(path, as string) *Error {
	return refuse(CodeExists, "a folder of %s already exists with different capitalization, as in %s: "+
		"Windows treats both as the same folder", path, as)
}

// stays reports whether the file exists and the publication does not change it. Changed files are checked separately.
func (f *folderCheck) stays(row *File) bool {
	_, exists := row.Present()
	return exists && f.after[FoldPath(row.Path)] == nil
}

// firstBelow returns a file in the folder that the publication does not change, or nil.
func (f *folderCheck) firstBelow(folder string) *File {
	if in, ok := f.below[folder]; ok {
		return in
	}
	var found *File
	for row := range scan[*File](f.t.txn, tableFiles, indexID+"_prefix", append(bigEndian(f.l.ID()), folder+"/"...)) {
		if f.stays(row) {
			found = row
			break
		}
	}
	f.below[folder] = found
	return found
}

// sameFolders reports whether the first n segments of two paths are identical, including case.
func sameFolders(a, b string, n int) bool {
	for range n {
		x, restA, _ := strings.Cut(a, "/")
		y, restB, _ := strings.Cut(b, "/")
		if x != y {
			return false
		}
		a, b = restA, restB
	}
	return true
}

// putVersion writes a validated change, and reports whether it is a touch.
func (t *tx) putVersion(p *checkedPublication, c *FileChange, by string, fence uint64) (touch bool) {
	l := p.library
	v := Version{
		Revision: t.rev, Deleted: c.Deleted, Executable: c.Executable, Content: c.Content, Size: c.Size, Changed: c.Changed,
		At: t.now, By: by, Fence: fence, Disks: p.disks, Was: c.Was, Open: slices.Contains(p.open, c.Path), Provisional: p.provisional,
	}
	row := &File{Meta: t.fresh(), Library: l.ID(), Path: c.Path}
	all := []Version{v}
	if old := get[*File](t.txn, tableFiles, fileKey(l.ID(), c.Path)); old != nil {
		past := old.Versions()
		if touch = t.isTouch(c, old); touch { // What is known about the content still applies.
			all[0].Since = past[0].Origin()
			all[0].Provisional = past[0].Provisional
			all[0].Was = cmp.Or(c.Was, past[0].Was)
		}
		// The same publication has deleted the file to change its capitalization. That deletion is not kept as a version.
		if past[0].Revision == t.rev {
			past = past[1:]
		}
		all = append(all, past...)
		row.Meta = t.changed(old.Meta)
		// Replicas that missed the deletion will find no row with the old capitalization, so Cleaned makes them compare all files.
		if old.Path != c.Path {
			if l.Cleaned != t.rev { // Nothing is purged, which only a row of Retention can show.
				t.withoutChanges(func() { t.changeRetention(l, func(*Retention) {}) })
			}
			l.Cleaned = t.rev
		}
	}
	if l.Mode == ModeLogs {
		t.putOnlyVersion(l, row, v)
		return false
	}
	if levelIn(t.txn) >= levelHistory {
		recordSuccession(all, row.Created)
	}
	retain := retainedVersions
	if levelIn(t.txn) >= LevelTrees {
		retain = retainedContents
	}
	retained := withLastConfirmed(withLastClosed(retain(all), all), all)
	for _, i := range viewOf(t.txn).checkpointed(l, c.Path, all) {
		retained = withVersion(retained, all, i)
	}
	row.Packed = packVersions(retained)
	t.put(tableFiles, row)
	return touch
}

// Libraries have many files with several versions each, so a file's versions are packed into one byte slice. Each is:
//
//	flags(1) revision(uvarint) [content(32) size(uvarint) changed(varint)] at(varint) by(bytes)
//	[fence(uvarint)] [was(uvarint)] [until(varint)] [born(varint)] [sinceMark since(uvarint)] disks(count, uvarints)
const (
	versionDeleted = 1 << iota
	versionExecutable
	versionFenced
	versionAgain
	versionOpen
	versionProvisional
	versionUntil
	versionBorn
)

// sinceMark announces Version.Since, for which no flag is left. It cannot be a count of disks, which is at most MaxCopies.
const sinceMark = 0x7f

func packVersions(all []Version) []byte {
	var b []byte
	for i := range all {
		b = all[i].append(b)
	}
	return b
}

func (v *Version) append(b []byte) []byte {
	flags := byte(0)
	note := func(flag byte, set bool) {
		if set {
			flags |= flag
		}
	}
	note(versionDeleted, v.Deleted)
	note(versionExecutable, v.Executable)
	note(versionFenced, v.Fence != 0)
	note(versionAgain, v.Was != 0)
	note(versionOpen, v.Open)
	note(versionProvisional, v.Provisional)
	note(versionUntil, v.Until != 0)
	note(versionBorn, v.Born != 0)
	b = binary.AppendUvarint(append(b, flags), v.Revision)
	if !v.Deleted {
		b = append(b, v.Content[:]...)
		b = binary.AppendUvarint(b, uint64(v.Size))
		b = binary.AppendVarint(b, int64(v.Changed))
	}
	b = binary.AppendVarint(b, int64(v.At))
	b = appendBytes(b, []byte(v.By))
	if v.Fence != 0 {
		b = binary.AppendUvarint(b, v.Fence)
	}
	if v.Was != 0 {
		b = binary.AppendUvarint(b, v.Was)
	}
	for _, at := range []Stamp{v.Until, v.Born} {
		if at != 0 {
			b = binary.AppendVarint(b, int64(at))
		}
	}
	if v.Since != 0 {
		b = binary.AppendUvarint(append(b, sinceMark), v.Since)
	}
	b = binary.AppendUvarint(b, uint64(len(v.Disks)))
	for _, d := range v.Disks {
		b = binary.AppendUvarint(b, d)
	}
	return b
}

func (r *reader) varint() int64 {
	v, n := binary.Varint(r.b)
	if n <= 0 {
		r.b, r.bad = nil, true
		return 0
	}
	r.b = r.b[n:]
	return v
}

func (r *reader) version() (v Version) {
	flags := r.take(1)
	if len(flags) == 0 {
		return Version{}
	}
	v.Revision, v.Open, v.Provisional = r.uvarint(), flags[0]&versionOpen != 0, flags[0]&versionProvisional != 0
	v.Deleted, v.Executable = flags[0]&versionDeleted != 0, flags[0]&versionExecutable != 0
	if !v.Deleted {
		copy(v.Content[:], r.take(len(v.Content)))
		v.Size, v.Changed = int64(r.uvarint()), Stamp(r.varint())
	}
	v.At, v.By = Stamp(r.varint()), string(r.bytes())
	if flags[0]&versionFenced != 0 {
		v.Fence = r.uvarint()
	}
	if flags[0]&versionAgain != 0 {
		v.Was = r.uvarint()
	}
	if flags[0]&versionUntil != 0 {
		v.Until = Stamp(r.varint())
	}
	if flags[0]&versionBorn != 0 {
		v.Born = Stamp(r.varint())
	}
	n := r.uvarint()
	if n == sinceMark {
		v.Since = r.uvarint()
		n = r.uvarint()
	}
	for ; n > 0 && !r.bad; n-- {
		v.Disks = append(v.Disks, r.uvarint())
	}
	return v
}

func unpackVersions(b []byte) []Version {
	r := reader{b: b}
	var out []Version
	for len(r.b) > 0 {
		out = append(out, r.version())
	}
	if r.bad {
		// cannot happen: this package packed them, and snapshots have a checksum
		panic(fmt.Sprintf("versions of a file are malformed: %x", b))
	}
	return out
}

// unpackFirst decodes only the first version.
func unpackFirst(b []byte) Version {
	r := reader{b: b}
	v := r.version()
	if r.bad || len(b) == 0 {
		panic(fmt.Sprintf("a version of a file is malformed: %x", b))
	}
	return v
}
