package fsm

import (
	"cmp"
	"path"
	"slices"
	"strings"
)

// OneWriter lists the files of a library that only their document's home may change; see Home. A library without such files has no
// row. The fields cannot be in Library, because nodes below feature level 10 also store that row.
type OneWriter struct {
	Meta
	Library   uint64
	Patterns  []string
	Takeovers []Takeover // the latest ones, oldest first
}

// OneWriter returns a library's row, or nil.
func (v View) OneWriter(library uint64) *OneWriter {
	return get[*OneWriter](v.txn, tableOneWriter, bigEndian(library))
}

// OneWriters returns all rows, that of the oldest library first.
func (v View) OneWriters() []*OneWriter { return all[*OneWriter](v.txn, tableOneWriter) }

// OneWriterPatterns returns the patterns of a library's files with one writer.
func (v View) OneWriterPatterns(library uint64) []string {
	if row := v.OneWriter(library); row != nil {
		return row.Patterns
	}
	return nil
}

// DocumentOf returns the document that a file with one writer belongs to, or "" for any other file. The document is the file's path
// without its extension, so sales.qvw.Shared belongs to sales.qvw. A file in a folder belongs to its top-level folder instead, unless the
// library has another file or a home at the shortened path. If that file has one writer too, both belong to the same document.
func (v View) DocumentOf(library uint64, file string) string {
	if !matchesAny(v.OneWriterPatterns(library), file) || matchesAny(v.LibraryByID(library).Ignore, file) ||
		strings.HasPrefix(path.Base(file), OwnFolder) { // the placeholder of a directory
		return ""
	}
	stem := strings.TrimSuffix(file, path.Ext(file))
	top, _, nested := strings.Cut(file, "/")
	// A document that has a home keeps its files, even if the library has no file with its name.
	if stem == "" || nested && v.FileInAnyCase(library, stem) == nil && v.Home(library, stem) == nil {
		return top
	}
	if !nested || levelIn(v.txn) < levelWholeFolders {
		return stem
	}
	if stem == file { // The file has no extension, so it has found itself.
		return top
	}
	return cmp.Or(v.DocumentOf(library, stem), stem)
}

// matchesAny ignores case. Only * and ? are special, and they also match a slash.
func matchesAny(patterns []string, file string) bool {
	plain := func(s string) string { return strings.ReplaceAll(FoldPath(s), "/", "\x00") }
	return slices.ContainsFunc(patterns, func(p string) bool {
		ok, err := path.Match(strings.ReplaceAll(strings.ReplaceAll(plain(p), `\`, `\\`), "[", `\[`), plain(file))
		return ok && err == nil
	})
}

// PutOneWriterLibrary is like PutLibrary, for a library that has files with one writer.
type PutOneWriterLibrary struct {
	Library  PutLibrary
	Patterns []string
}

func (*PutOneWriterLibrary) kind() Kind                       { return KindPutOneWriterLibrary }
func (c *PutOneWriterLibrary) auditSummary() (string, string) { return c.Library.auditSummary() }

func (c *PutOneWriterLibrary) apply(t *tx) *Error {
	if c.Library.Mode != ModeFolder || len(c.Patterns) > maxPatterns {
		return refuse(CodeInvalid, "files with one writer need a library in mode folder, and at most %d patterns", maxPatterns)
	}
	for _, p := range c.Patterns {
		if len(p) > 2*MaxNameBytes || checkPath(strings.NewReplacer("*", "x", "?", "x").Replace(p)) != nil {
			return refuse(CodeInvalid, "the pattern \"%s\" can match no file: use a path within the library, such as *.sqlite or shop/*.db",
				printable(clip(p, 64)))
		}
		if matchesAny(c.Library.Ignore, p) {
			return refuse(CodeInvalid, "the library ignores %s, so these files cannot have a writer: remove that ignore pattern", p)
		}
	}
	return c.Library.put(t, c.Patterns)
}

// putOneWriter sets a library's patterns. Below feature level 10 there are none, so nothing is stored.
func (t *tx) putOneWriter(library uint64, patterns []string) {
	old, row := viewOf(t.txn).OneWriter(library), OneWriter{Library: library}
	if old != nil {
		row = *old
	}
	if len(patterns) > 0 {
		row.Meta, row.Patterns = t.changed(row.Meta), sortedUnique(patterns)
		t.put(tableOneWriter, &row)
	} else if old != nil {
		t.del(tableOneWriter, old)
		for _, h := range viewOf(t.txn).HomesIn(library) {
			t.del(tableHomes, h)
		}
	}
}

func (w *OneWriter) auditFields() []auditField {
	return []auditField{{"one_writer", strings.Join(w.Patterns, ",")}}
}

// checkWriters checks who may change files with one writer. Changes that a node found in its folder must have been staged while that node
// was the document's home. People and tasks can change such files only while the files are not in use, or their home is paused.
func (t *tx) checkWriters(library uint64, id PublicationID, found bool) *Error {
	v := viewOf(t.txn)
	if v.OneWriter(library) == nil {
		return nil
	}
	for _, part := range stagedOf(t.txn, id) {
		for i := range part.Changes {
			c := &part.Changes[i]
			document := v.DocumentOf(library, c.Path)
			switch h := v.Home(library, document); {
			case document == "", found && c.Was != 0:
			case found && (!h.IsAt(part.Node) || part.Created < h.Fence):
				return refuse(CodeState, "only the current home of %s can publish %s", document, c.Path)
			case !found && h.IsPaused() && levelIn(t.txn) >= LevelPauses:
			case !found && h != nil && !h.Lost:
				return refuse(CodeState, "%s is in use on node %s: end the sessions of %s, and try again in a minute",
					c.Path, t.nodeName(h.Node), document)
			}
		}
	}
	return nil
}

// PublishOpen is like PublishFound, but also lists the files that programs had open for writing.
type PublishOpen struct {
	Found PublishFound
	Open  []string // paths of the files that were copied while a program had them open for writing
}

func (*PublishOpen) kind() Kind                       { return KindPublishOpen }
func (c *PublishOpen) auditSummary() (string, string) { return c.Found.auditSummary() }
func (c *PublishOpen) apply(t *tx) *Error             { return c.Found.publish(t, c.Open) }

// Sender implements NodeCommand.
func (c *PublishOpen) Sender() string { return c.Found.Sender() }

// withLastClosed adds to retained the newest version that was copied while no program had the file open for writing. Later versions may
// be incomplete, because a pause in writes does not prove that the program had finished.
func withLastClosed(retained, all []Version) []Version {
	return withVersion(retained, all, slices.IndexFunc(all, func(v Version) bool { return !v.Open }))
}

// withVersion adds all[i] to retained, unless i is negative or retained has it.
func withVersion(retained, all []Version, i int) []Version {
	if i <= newestPast {
		return retained
	}
	at := slices.IndexFunc(retained, func(v Version) bool { return v.Revision <= all[i].Revision })
	if at < 0 {
		return append(retained, all[i])
	}
	if retained[at].Revision != all[i].Revision {
		return slices.Insert(retained, at, all[i])
	}
	return retained
}
