package library

import (
	"cmp"
	"maps"
	"path"
	"strings"
	"time"
	"unicode"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/doclock"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// This file handles the documents that an engine runs as processes, and whose files with one writer are whatever those processes save.
// See ADR 0096 and 0097.

// escapes implements folder.Config.Escapes. A name that differs from another only in case is escaped only where all files have one writer.
// Elsewhere, it is usually a rename, which must not leave the file with an escaped name.
func (r *replica) escapes(dir, name string) bool {
	v := r.libs.cfg.Node.View()
	isStored := func() bool { return spellingOf(v, r.id, folder.EscapeIn(dir, name)) != "" }

	switch {
	case dir != "." && HasOneWriter(v, r.id, topOf(dir+"/")):
		other := spellingOf(v, r.id, dir+"/"+name)
		hasOtherCase := other != "" && other != dir+"/"+name
		return !folder.IsPortable(name) || hasOtherCase || isStored()
	case folder.IsPortable(name):
		return false
	case r.name == api.AppsLibrary && !r.isWritable(): // See Escaped.
		return isStored()
	case spellingOf(v, r.id, path.Join(dir, name)) != "": // Runs of earlier releases have published decomposed accents as they were.
		return isStored()
	}

	// If escaping makes the path too long, the warning should show the name that its writer knows.
	return fsm.CheckPath(folder.EscapeIn(dir, name)) == nil
}

// PathOf returns a library's path for one that a user has typed. It escapes the names that the library cannot have, and leaves those as
// they are that are escaped already. The result may still be invalid.
func PathOf(library, typed string) string {
	names := strings.Split(norm.NFC.String(typed), "/")
	for i, name := range names {
		// A backslash or a control character is far more often a mistake in a script than a part of a name.
		isMistake := strings.ContainsFunc(name, func(r rune) bool { return r == '\\' || unicode.IsControl(r) })
		if escaped := Escaped(library, path.Join(names[:i]...), name); escaped != "" && !isMistake {
			names[i] = path.Base(escaped)
		}
	}
	return strings.Join(names, "/")
}

// Escaped returns a library's path for a name in a directory if the name must be escaped, and otherwise "". The library of the apps escapes
// none, because a deployment can tell its author to rename the file.
func Escaped(library, dir, name string) string {
	isName := name != "" && name != "." && name != ".."
	if !isName || library == api.AppsLibrary || folder.IsPortable(norm.NFC.String(name)) {
		return ""
	}

	// If escaping makes the path too long, the error should show the name that the user knows.
	escaped := folder.EscapeIn(path.Clean(dir), name)
	if fsm.CheckPath(escaped) != nil {
		return ""
	}
	return escaped
}

// HasOneWriter reports whether a library's patterns cover any file in a directory, whatever its name.
func HasOneWriter(v fsm.View, library uint64, dir string) bool {
	return v.DocumentOf(library, dir+"/any name") != ""
}

// TwinOf returns the file or directory of a library that folders have under the same name as path or one of its parents, or "".
func TwinOf(v fsm.View, library uint64, path string) string {
	parts := strings.Split(path, "/")
	for i := 1; i < len(parts) && HasOneWriter(v, library, parts[0]); i++ {
		if twin := strings.Join(parts[:i], "/") + "/" + folder.Twin(parts[i]); spellingOf(v, library, twin) == twin {
			return twin
		}
	}
	return ""
}

// spellingOf returns the file or directory of a library whose path differs from the given one at most in case, or "".
func spellingOf(v fsm.View, library uint64, path string) string {
	row := v.FileInAnyCase(library, path)
	if _, there := row.Present(); there {
		return row.Path
	}
	for row := range v.FilesBelow(library, path+"/", "") {
		if _, there := row.Present(); there {
			return strings.Join(strings.Split(row.Path, "/")[:strings.Count(path, "/")+1], "/")
		}
	}
	return ""
}

// Activity describes what is happening to a document's files on this node. Unlike a Condition, it is cheap to get.
type Activity struct {
	Locked   bool   // an engine has the document's lock, because it runs a process
	Awaited  bool   // a newer version cannot be installed until that process has exited
	Denied   bool   // the agent may not read one of the files
	Sending  bool   // a change is being published
	Obstacle string // which change cannot be published and why, or ""

	Scanned bool // the folder has been scanned, so Journal is valid
	Journal bool // a database has had changes in its journal for a while, and has not been published since
}

// documentTimes holds what package home has reported about a document.
type documentTimes struct {
	ran     time.Time // when it last had a process
	hurried time.Time // see Hurry
}

// recently is how long documentTimes apply. It allows for a scan or two.
const recently = 2 * scanMax

// Observe returns a document's Activity. The document's home must call it every few seconds, because it also notes that a process runs.
func (l *Libraries) Observe(library uint64, document string) Activity {
	r, err := l.replicaOf(library)
	if err != nil {
		return Activity{}
	}
	key := fsm.FoldPath(document)
	locked := doclock.IsShared(r.dir, key)
	r.mu.Lock()
	defer r.mu.Unlock()
	out := r.changes.documents[key]
	out.Scanned = r.changes.documents != nil
	if out.Locked = locked; locked {
		r.times[key] = documentTimes{ran: time.Now()}
		for path, p := range r.missing {
			out.Awaited = out.Awaited || p.Waits && fsm.FoldPath(r.documentOf(path)) == key
		}
	}
	return out
}

// Hurry publishes the closed files of a document without the usual delays, because its process has exited and users are waiting.
func (l *Libraries) Hurry(library uint64, document string) {
	if r, err := l.replicaOf(library); err == nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		key := fsm.FoldPath(document)
		r.times[key] = documentTimes{r.times[key].ran, time.Now()}
		r.requestScan()
	}
}

// markProcesses applies r.times to the changes, and forgets the times that no longer apply.
func (w *watcher) markProcesses(now time.Time) {
	w.r.mu.Lock()
	defer w.r.mu.Unlock()
	for _, s := range w.seen {
		times := w.r.times[s.document]
		s.byProcess, s.hurried = s.byProcess || now.Sub(times.ran) < recently, now.Sub(times.hurried) < recently
	}
	maps.DeleteFunc(w.r.times, func(_ string, t documentTimes) bool {
		return now.Sub(t.ran) >= recently && now.Sub(t.hurried) >= recently
	})
}

// noteDocuments records the Activity of the documents that have unpublished changes.
func (w *watcher) noteDocuments(skipped folder.Skipped, now time.Time) {
	all, stuck := map[string]Activity{}, map[string]tally{}
	note := func(document, path, why string, since time.Time, denied bool) {
		all[document] = Activity{Denied: all[document].Denied || denied, Sending: all[document].Sending || w.busy[path]}
		// Many refusals end by themselves, as when the engine repairs a mode.
		if t := stuck[document]; why != "" && now.Sub(since) >= overdue {
			t.add(path, why)
			stuck[document] = t
		}
	}
	for path, s := range w.seen {
		if s.document == "" {
			continue
		}
		why := s.refused
		if s.stranded {
			why = cmp.Or(why, s.withheld)
		} else if s.guarded && w.r.watchProblem() != nil {
			why = "its deletion waits for usher library confirm"
		}
		note(s.document, path, why, s.first, !s.Gone && w.f.IsDenied(path))
	}
	for path, why := range skipped {
		if document := cmp.Or(w.r.documentOf(path), w.r.documentOf(path+"/any name")); document != "" && skipped.IsDenied(path) {
			note(fsm.FoldPath(cmp.Or(topOf(path), path)), path, why, w.skipped[path], true)
		}
	}
	for document := range w.unpublishedJournals(now) {
		is := all[document]
		is.Journal = true
		all[document] = is
	}
	for document, t := range stuck {
		is := all[document]
		is.Obstacle = t.text("not published")
		all[document] = is
	}
	w.r.mu.Lock()
	defer w.r.mu.Unlock()
	w.r.changes.documents = all
}

// unpublishedJournals returns the documents for which Activity.Journal is true. A short transaction does not count, or every SQLite
// database would end the failover of its app. Once a home is marked, it stays so until its databases are published.
func (w *watcher) unpublishedJournals(now time.Time) map[string]bool {
	v, out := w.r.libs.cfg.Node.View(), map[string]bool{}
	for path, s := range w.seen {
		home := v.Home(w.r.id, s.document)
		if home == nil {
			continue
		}

		isWithheld := s.withheld != "" && s.journal != (folder.Stat{})
		isStillPending := home.Unpublished && (isWithheld || !folder.IsLog(path) && w.f.IsUsableWhileOpen(path))
		if isStillPending || isWithheld && now.Sub(s.first) >= overdue {
			out[s.document] = true
		}
	}
	return out
}
