package library

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf16"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// A replica that is up to date may still need attention. It reports that to the cluster, so that every node shows a warning.

const (
	overdue     = 15 * time.Second // how long a change may stay unpublished without a warning
	overdueOpen = 2 * maxUnstable  // the same limit while a program is still writing the file
)

// What follows the slash in a replica's code ends the ID of its warning. These last for days, so a silence must not cover other files.
const (
	WarnUndone    = api.WarnLibrarySetAside + "/undone"
	warnLeftovers = api.WarnLibraryUnpublished + "/leftovers"
)

// tally counts files for a warning, and keeps one as an example.
type tally struct {
	files     int
	path, why string
}

// add counts a file. The example is the first by path, preferably one with a reason, so that the text is stable.
func (t *tally) add(path, why string) {
	t.files++
	sameRank := (t.why == "") == (why == "")
	if t.files == 1 || t.why == "" && why != "" || sameRank && path < t.path {
		t.path, t.why = path, why
	}
}

// text describes the files for a warning, as in `3 files are STATE, such as "a": REASON`.
func (t tally) text(state string) string {
	text := fmt.Sprintf("%d files are %s, such as %q", t.files, state, clip(t.path, 80))
	if t.files == 1 {
		text = fmt.Sprintf("%q is %s", clip(t.path, 80), state)
	}
	if t.why != "" {
		text += ": " + t.why
	}
	return text
}

// warnings returns the problems in an open folder that need attention. Only the run goroutine calls it.
func (r *replica) warnings(f *folder.Folder) (out []fsm.CarrierWarning) {
	now := time.Now()
	r.mu.Lock()
	unpublished, behind := r.changes.unpublished, r.behind(now)
	r.mu.Unlock()
	err := r.watchProblem()
	if err != nil {
		out = append(out, fsm.CarrierWarning{Code: api.WarnLibraryUnpublished, Text: err.Error()})
	}
	if unpublished.why != "" || unpublished.files > 0 && err == nil { // A file without a reason of its own is explained by err.
		out = append(out, fsm.CarrierWarning{Code: api.WarnLibraryUnpublished, Text: unpublished.text("not published")})
	}
	if foreign := r.foreignFiles(f); foreign.files > 0 {
		out = append(out, fsm.CarrierWarning{Code: api.WarnLibraryUnpublished, Text: foreign.text("not published")})
	}
	if behind.why != "" {
		out = append(out, fsm.CarrierWarning{Code: api.WarnLibraryBehind, Text: behind.text("out of date")})
	}

	if now.Sub(r.loop.asideAt) >= retryEvery {
		r.loop.aside = append(r.asideWarnings(f), undoneWarnings(f.Undone())...)
		r.loop.asideAt = now
	}
	return slices.Concat(out, r.loop.aside, r.eventWarnings(now))
}

// asideWarnings returns the warning about the files that were set aside, if any.
func (r *replica) asideWarnings(f *folder.Folder) []fsm.CarrierWarning {
	all, err := f.Aside()
	if err != nil {
		r.log.Debug().Err(err).Msg("cannot list all files that were set aside")
	}
	var files tally
	for _, a := range all {
		files.add(a.Path, "")
	}

	if files.files == 0 {
		return nil
	}
	return []fsm.CarrierWarning{{Code: api.WarnLibrarySetAside, Text: files.text("set aside")}}
}

// undoneWarnings returns the warning about the output that failed runs have had taken back, if any. It may be the only copy of their input.
func undoneWarnings(last folder.Undone) []fsm.CarrierWarning {
	if last.Runs == 0 {
		return nil
	}

	what := fmt.Sprintf("a failed run's output, such as %q, is", clip(last.File, 80))
	if last.File == "" {
		what = "a failed run's output has been deleted, and its empty directory is"
	}
	text := fmt.Sprintf("%s kept in %s until %s", what, last.Dir, last.Until.UTC().Format(time.RFC3339))
	if last.Runs > 1 {
		text += fmt.Sprintf("; %d earlier ones expire sooner", last.Runs-1)
	}
	return []fsm.CarrierWarning{{Code: WarnUndone, Text: text}}
}

// event is something that has happened to a run, and that a warning reports for eventLife.
type event struct {
	text string
	at   time.Time
}

const eventLife = 24 * time.Hour

// noteEvent replaces the event with a warning's code.
func (r *replica) noteEvent(code, text string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.events[code] = event{text, time.Now()}
	r.notify()
}

func (r *replica) eventWarnings(now time.Time) (out []fsm.CarrierWarning) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, code := range slices.Sorted(maps.Keys(r.events)) {
		if e := r.events[code]; now.Sub(e.at) < eventLife {
			out = append(out, fsm.CarrierWarning{Code: code, Text: e.text})
		}
	}
	return out
}

// behind counts the overdue versions. The result has a reason only if the replica is stuck, and not just downloading or waiting for a
// run. The caller holds r.mu.
func (r *replica) behind(now time.Time) (out tally) {
	for path, p := range r.missing {
		switch {
		case p.Held, now.Sub(p.since) < overdue:
		case p.locked:
			out.add(path, "it is open in another program")
		case p.Waits:
			out.add(path, "a program on that node is still writing its own version")
		case p.Lacks && r.fetchErr != nil:
			out.add(path, "it cannot be fetched from any other node")
		default:
			out.add(path, "")
		}
	}
	return out
}

// maxWindowsPath is the length of the longest path that all Windows programs can open, in UTF-16 code units.
const maxWindowsPath = 259

// longPaths returns up to maxMissing files of a library whose paths below dir exceed maxWindowsPath.
func longPaths(v fsm.View, library uint64, dir string) (out []string) {
	for row := range v.FilesSince(library, 0) {
		_, there := row.Present()
		if there && len(out) < maxMissing && !folder.IsDirEntry(row.Path) && len(utf16.Encode([]rune(dir+"/"+row.Path))) > maxWindowsPath {
			out = append(out, row.Path)
		}
	}
	return out
}

// showWarnings shows warnings as a notice on this node while the cluster does not have them: it has no quorum, or its feature
// level is too low.
func (r *replica) showWarnings(all []fsm.CarrierWarning, reported bool) {
	n := r.libs.cfg.Node
	if len(all) == 0 || reported {
		n.Notices.Clear(r.watchNotice())
		return
	}
	var texts []string
	for _, w := range all {
		texts = append(texts, w.Text)
	}
	n.Notices.Keep(r.watchNotice(), fmt.Sprintf("library %s: %s", r.name, strings.Join(texts, "; ")), n.Now())
}

func sameCodes(a, b []fsm.CarrierWarning) bool {
	return slices.EqualFunc(a, b, func(a, b fsm.CarrierWarning) bool { return a.Code == b.Code })
}

// SetAside returns the versions of a file that nodes have set aside, by node. It asks only the nodes that report such files,
// and leaves out those that do not respond in time.
func (l *Libraries) SetAside(ctx context.Context, library uint64, path string) map[peer.ID][]folder.Aside {
	r, err := l.replicaOf(library)
	if err != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	out := map[peer.ID][]folder.Aside{l.cfg.Node.Self: r.setAside(path)}
	for _, c := range l.cfg.Node.View().Carriers(library) {
		if !c.Warns(api.WarnLibrarySetAside) || c.Node == l.cfg.Node.Self || !l.cfg.Alive(c.Node) {
			continue
		}
		var some []folder.Aside
		err := l.client.query(ctx, c.Node, http.MethodGet, fmt.Sprintf("/aside/%d?path=%s", library, url.QueryEscape(path)), nil, &some)
		if err != nil {
			r.log.Debug().Err(err).Str("node", string(c.Node)).Msg("cannot query a node for the files that it has set aside")
			continue
		}
		out[c.Node] = some
	}
	return out
}

// setAside returns the versions of a file that this node has set aside.
func (r *replica) setAside(path string) []folder.Aside {
	f := r.folder.Load()
	if f == nil {
		return nil
	}
	all, _ := f.Aside() //nolint:errcheck // Status reports it
	return slices.DeleteFunc(all, func(a folder.Aside) bool { return a.Path != path })
}

func (l *Libraries) serveAside(w http.ResponseWriter, r *http.Request) {
	library, err := strconv.ParseUint(r.PathValue("library"), 10, 64)
	if err != nil {
		http.Error(w, "malformed", http.StatusBadRequest)
		return
	}
	if c, ok := l.admit(w, r, library); ok {
		_ = json.NewEncoder(w).Encode(c.setAside(r.URL.Query().Get("path"))) // The client detects a truncated response.
	}
}
