// Package files serves the routes for libraries and their files.
package files

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Deps holds the dependencies of this package. All are required. admin.Config describes those that the agent provides.
type Deps struct {
	Files Files
	Apps  Apps
}

// Apps takes part in every change of files, because the files may be an app's code or data. Package apps implements it.
type Apps interface {
	// Publish checks the changes, prepares the apps that they affect, and calls Commit.
	Publish(c *rest.Call, row *fsm.Library, changes []fsm.FileChange, report ProgressFunc) (api.Published, error)
	// MarkNewApps returns further changes, which make the folders of the apps that changes create read-only. copies are the paths
	// of the changes whose content comes from another file or version.
	MarkNewApps(c *rest.Call, row *fsm.Library, changes []fsm.FileChange, copies []string) ([]fsm.FileChange, error)
}

type handlers struct {
	Deps
}

// Routes returns the routes of this package.
func Routes(d Deps) []rest.Route {
	h := &handlers{Deps: d}
	routes := h.libraryRoutes()
	for i := range routes {
		if strings.Contains(routes[i].Pattern, "{name}/") {
			routes[i].RoleFor = roleForLogs
		}

		// These routes read, write or look for the content of files.
		if routes[i].Role == fsm.RoleAuthor || strings.HasSuffix(routes[i].Pattern, "/missing") {
			routes[i].Elsewhere = otherReplicas
		}
	}
	return routes
}

// roleForLogs returns the role that a request needs if it is for the library of archived logs: operator to read, and admin to make
// changes. It returns "" for any other library.
func roleForLogs(c *rest.Call) fsm.Role {
	name := c.Request.PathValue("name")
	// If this node does not know of the library yet, the name alone decides, so that the logs are never left unprotected.
	switch l := c.Backend().View().Library(name); {
	case name != fsm.LogLibrary || l != nil && l.Mode != fsm.ModeLogs:
		return ""
	case c.Route.Method == http.MethodGet:
		return fsm.RoleOperator
	}
	return fsm.RoleAdmin
}

// Files gives access to this node's library replicas.
type Files interface {
	Upload(library uint64, from io.Reader, size int64) (fsm.Content, int64, error)
	Open(ctx context.Context, library uint64, id fsm.Content, size int64) (*os.File, error)
	Publish(ctx context.Context, library uint64, changes []fsm.FileChange, commit library.Commit,
		report func(library.Progress)) (library.Published, error)
	Confirm(library string, putBack bool) error
	Status(library uint64) (library.Status, error)
	Installed(library, revision uint64, prefix string) bool
	Missing(ctx context.Context, library uint64, all []fsm.Content) (missing map[fsm.Content]bool, silent []peer.ID, err error)
	SetAside(ctx context.Context, library uint64, path string) map[peer.ID][]folder.Aside
	Unpublished(ctx context.Context, library uint64) (paths []string, silent []peer.ID)
	Sole(ctx context.Context, library, revision uint64, keepers []peer.ID) (library.Sole, error)
	Held(ctx context.Context, library, revision uint64, nodes []peer.ID) []library.HeldFile
}

func (h *handlers) libraryRoutes() []rest.Route {
	const tables = fsm.InLibraries | fsm.InFiles | fsm.InNodes
	const one = "/v1/libraries/{name}"
	few := rest.WithQuery("carriers",
		"maximum number of replicas to show per library, preferring the responding node and replicas that are behind; all by default")
	return []rest.Route{
		rest.ReadRoute("/v1/libraries", fsm.RoleViewer, "List the libraries",
			listLibraries, rest.WithFallback, rest.WithTables(tables), rest.WithPages, few),
		rest.ReadRoute(one, fsm.RoleViewer, "Show a library and the state of its replicas", showLibrary, rest.WithFallback,
			rest.WithTables(tables), few),
		rest.WriteRoute(http.MethodPut, one, fsm.KindPutLibrary, "Create or update a library", putLibrary, rest.WithCondition,
			rest.WithOptionalBody),
		rest.WriteRoute(http.MethodDelete, one, fsm.KindRemoveLibrary, "Remove a library; its files stay in the folders", removeLibrary,
			rest.WithCondition),
		rest.WriteRoute(http.MethodPost, one+"/clean", fsm.KindCleanFiles, "Delete old versions of files", cleanLibrary),
		rest.ActionRoute(http.MethodPost, one+"/confirm", fsm.RoleAdmin,
			"Confirm that this node may take over a folder, or that files missing from it may be deleted", h.confirmFolder,
			rest.WithOptionalBody, rest.WithoutDoor),
		rest.ShowRoute(one+"/folder", fsm.RoleOperator, "Show the missing and set-aside files of this node's replica",
			h.showFolder, rest.WithFallback),
		rest.ReadRoute(one+"/files", fsm.RoleViewer, "List the files of a library", listFiles, rest.WithScope, rest.WithFallback,
			rest.WithWholeState, rest.WithTables(tables), rest.WithPages, rest.WithQuery("prefix", "only files whose paths have this prefix"),
			rest.WithQuery("deleted", "include deleted files"),
			rest.WithQuery("at", "list the files as they were at this time, or this long ago"),
			rest.WithQuery("past", "include old versions, each listed after the version that replaced it")),
		rest.ReadRoute(one+"/browse", fsm.RoleViewer, "List the files and subfolders in a folder of a library", browseLibrary, rest.WithWholeState,
			rest.WithScope, rest.WithFallback, rest.WithTables(tables), rest.WithFind("name", "size", "published"), rest.WithQuery("folder",
				"path of the folder; a search also covers all subfolders"), rest.WithQuery("deleted", "include deleted files")),
		rest.ReadRoute(one+"/missing", fsm.RoleViewer, "List the file versions whose content is on no reachable node", h.listMissingFiles,
			rest.WithWholeState, rest.WithScope, rest.WithFallback, rest.WithTables(tables), rest.WithPages, rest.WithQuery("past", "include old versions")),
		rest.ShowRoute(one+"/unpublished", fsm.RoleAuthor, "List the files with changes that a replica has not published",
			h.listUnpublished, rest.WithScope, rest.WithFallback),
		rest.ShowRoute(one+"/held", fsm.RoleViewer, "List the files that nodes hold back for task runs",
			h.listHeld, rest.WithScope, rest.WithFallback),
		rest.ShowRoute(one+"/files/{path...}", fsm.RoleViewer, "List the versions of a file, newest first",
			h.showFile, rest.WithWholeState, rest.WithScope, rest.WithFallback, rest.WithTables(tables)),
		TransferRoute(http.MethodGet, one+"/content/{path...}", "Download a file",
			h.serveFile, rest.WithQuery("revision", "revision of an old version to download instead of the current one")),
		TransferRoute(http.MethodPut, one+"/content/{path...}", "Create or replace a file with the request body",
			h.putFile, rest.WithCondition, WithDiscard),
		TransferRoute(http.MethodDelete, one+"/content/{path...}", "Delete a file; its old versions are kept for a while",
			h.deleteFile, rest.WithCondition, WithDiscard),
		TransferRoute(http.MethodPost, one+"/uploads", "Upload content for a later change", h.uploadFile),
		TransferRoute(http.MethodPost, one+"/changes", "Change several files atomically",
			h.changeFiles, rest.WithQuery("progress", "stream the progress as JSON lines"), WithDiscard),
	}
}

// WithDiscard documents the parameter with which a caller consents to the loss of a script's output.
func WithDiscard(r *rest.Route) {
	rest.WithQuery(api.ParamDiscardOutput, "make the change even if an app's incremental script loses its output")(r)
}

// TransferRoute returns a route that transfers files. Its bodies have no size limit, and it does not time out while data is flowing.
func TransferRoute(method, pattern, summary string, handle func(*rest.Call), as ...rest.Option) rest.Route {
	r := rest.RawRoute(method, pattern, fsm.RoleAuthor, summary, handle, append(as, rest.WithScope)...)
	r.Elsewhere = otherReplicas
	if method != http.MethodGet {
		r.Kind = fsm.KindPublishFiles
	}
	return r
}

func (h *handlers) listUnpublished(c *rest.Call, v fsm.View) (api.List[string], error) {
	row, err := FindLibrary(v, c.Request.PathValue("name"))
	if err != nil {
		return api.List[string]{}, err
	}
	paths, silent := h.Files.Unpublished(c.BoundedContext(), row.ID())
	paths = slices.DeleteFunc(paths, func(path string) bool { return !c.Caller.Scope.IncludesFile(row.Name, path) })
	return api.List[string]{Items: rest.NonNil(paths), Missing: rest.RefsOf(v, silent)}, nil
}

func (h *handlers) listHeld(c *rest.Call, v fsm.View) (api.List[api.HeldFile], error) {
	row, err := FindLibrary(v, c.Request.PathValue("name"))
	if err != nil {
		return api.List[api.HeldFile]{}, err
	}
	return api.List[api.HeldFile]{Items: rest.NonNil(heldFiles(c, h.Files, v, row, row.Latest))}, nil
}

// heldFiles returns what the nodes with runs hold back once they have reached a revision, as far as the caller may see it.
func heldFiles(c *rest.Call, replicas Files, v fsm.View, row *fsm.Library, revision uint64) (out []api.HeldFile) {
	var nodes []peer.ID
	alive := aliveNodes(c)
	for _, replica := range v.Carriers(row.ID()) {
		if alive[replica.Node] && len(v.RunsOn(replica.Node)) > 0 {
			nodes = append(nodes, replica.Node)
		}
	}
	for _, f := range replicas.Held(c.Ctx, row.ID(), revision, nodes) {
		if c.Caller.Scope.IncludesFile(row.Name, f.Path) {
			out = append(out, api.HeldFile{Node: rest.RefOf(v, f.Node), Path: f.Path, Task: f.Task, Revision: f.Revision})
		}
	}
	return out
}

func listLibraries(c *rest.Call) (api.List[api.Library], error) {
	w, err := c.ParsePage()
	if err != nil {
		return api.List[api.Library]{}, err
	}
	limit, err := c.IntParam("carriers", fsm.MaxNodes)
	if err != nil {
		return api.List[api.Library]{}, err
	}
	v, err := c.Read()
	if err != nil {
		return api.List[api.Library]{}, err
	}
	alive := aliveNodes(c)
	return rest.ListOf(w, v.Libraries(), func(l *fsm.Library) string { return l.Name }, func(l *fsm.Library) api.Library {
		return limitReplicas(libraryOf(v, l, alive), int(limit), c.Self())
	}), nil
}

func showLibrary(c *rest.Call) (api.Library, error) {
	limit, err := c.IntParam("carriers", fsm.MaxNodes)
	if err != nil {
		return api.Library{}, err
	}
	v, err := c.Read()
	if err != nil {
		return api.Library{}, err
	}
	row, err := FindLibrary(v, c.Request.PathValue("name"))
	if err != nil {
		return api.Library{}, err
	}
	return limitReplicas(libraryOf(v, row, aliveNodes(c)), int(limit), c.Self()), nil
}

// FindLibrary returns the library with a name, or the problem that there is none.
func FindLibrary(v fsm.View, name string) (*fsm.Library, error) {
	if row := v.Library(name); row != nil {
		return row, nil
	}
	p := rest.NotFound("there is no library %q", excerpt.Of(name, 64))
	p.Next = "run usher library list to see the names"
	return nil, p
}

// requestedLibrary returns the library in the request path. If the local state lacks it, as can happen just after a start, it tries a
// linearizable read.
func requestedLibrary(c *rest.Call) (*fsm.Library, error) {
	name := c.Request.PathValue("name")
	if row := c.Backend().View().Library(name); row != nil {
		return row, nil
	}
	v, err := c.Read()
	if err != nil {
		return nil, err
	}
	return FindLibrary(v, name)
}

// aliveNodes returns the set of nodes that gossip considers alive or suspect.
func aliveNodes(c *rest.Call) map[peer.ID]bool {
	out := map[peer.ID]bool{c.Self(): true}
	for _, p := range c.Backend().Peers() {
		out[p.ID] = out[p.ID] || p.Status == peer.StatusAlive || p.Status == peer.StatusSuspect
	}
	return out
}

func libraryOf(v fsm.View, l *fsm.Library, alive map[peer.ID]bool) api.Library {
	out := api.Library{
		Row: rest.RowOf(l.Meta), Name: l.Name, Mode: l.Mode, Copies: l.Copies, Least: l.Least, Quota: l.Quota, Tags: rest.NonNil(l.Nodes),
		Ignore: rest.NonNil(l.Ignore), OneWriter: v.OneWriterPatterns(l.ID()), Homes: homesOf(v, l.ID()),
		Files: l.Files, Bytes: l.Bytes, Latest: l.Latest, Restored: l.Restored, By: l.By, At: l.At.Time(), Carriers: []api.Carrier{},
		Deleted: l.Rows - l.Files, KeepDeleted: api.Duration(v.Retention(l).KeepDeleted),
	}
	reported := map[peer.ID]bool{}
	for _, c := range v.Carriers(l.ID()) {
		reported[c.Node] = true
		// A node reports missing files immediately, but confirms that it is complete only occasionally. So a replica counts as
		// complete if it reports neither missing files nor a problem.
		n := api.Carrier{
			Node: rest.RefOf(v, c.Node), Folder: c.Folder, Complete: c.Missing == 0 && c.Stopped() == "", Missing: c.Missing,
			Problem: c.Stopped(), At: c.At.Time(),
		}
		var texts []string
		for _, w := range c.Warnings() {
			texts = append(texts, w.Text)
		}
		n.Warning = strings.Join(texts, "; ")
		if n.Down = !alive[c.Node]; n.Down { // The last report says nothing about the present.
			if n.Complete, n.Problem = false, "the node is unreachable"; c.Complete < l.Latest {
				n.Problem += " and lacks the latest changes"
			}
		}
		out.Carriers = append(out.Carriers, n)
	}
	for _, n := range v.Nodes() {
		if library.Carries(l, n, false) && !reported[n.ID] {
			soon := api.Carrier{Node: api.Ref{ID: n.ID, Name: n.Name}}
			if !alive[n.ID] {
				soon.Down, soon.Problem = true, "the node is unreachable"
			}
			out.Carriers = append(out.Carriers, soon)
		}
	}
	slices.SortFunc(out.Carriers, byReplicaName)
	for i := range out.Carriers {
		if out.Carriers[i].Complete {
			out.Whole++
		} else {
			out.Behind++
		}
		if out.Carriers[i].Down {
			out.Down++
		}
	}
	return out
}

func byReplicaName(a, b api.Carrier) int { return rest.ByName(a.Node, b.Node) }

// limitReplicas limits the number of replicas in l. It prefers this node, and then replicas that are behind. A limit of 0 keeps
// all.
func limitReplicas(l api.Library, limit int, self peer.ID) api.Library {
	if limit == 0 || len(l.Carriers) <= limit {
		return l
	}
	var own, behind, whole []api.Carrier
	for _, c := range l.Carriers {
		switch {
		case c.Node.ID == self:
			own = append(own, c)
		case !c.Complete && len(behind) < limit:
			behind = append(behind, c)
		case c.Complete && len(whole) < limit:
			whole = append(whole, c)
		}
	}
	l.Carriers = slices.Concat(own, behind, whole)[:limit]
	slices.SortFunc(l.Carriers, byReplicaName)
	return l
}

// LibraryCommand returns the command that stores the definition of a library.
func LibraryCommand(name string, in api.LibrarySpec, only fsm.Match) fsm.Command {
	cmd := &fsm.PutLibrary{
		Name: name, Mode: in.Mode, Copies: 2, Least: 1, Quota: in.Quota, Nodes: in.Tags, Ignore: in.Ignore, If: only,
	}
	if in.Copies != nil {
		cmd.Copies = *in.Copies
	}
	if in.Least != nil {
		cmd.Least = *in.Least
	}
	if in.KeepDeleted != nil {
		return &fsm.PutExpiringLibrary{Library: *cmd, Patterns: in.OneWriter, KeepDeleted: time.Duration(*in.KeepDeleted)}
	}
	if len(in.OneWriter) > 0 {
		return &fsm.PutOneWriterLibrary{Library: *cmd, Patterns: in.OneWriter}
	}
	return cmd
}

func putLibrary(c *rest.Call, in api.LibrarySpec) (api.Library, error) {
	name := c.Request.PathValue("name")
	cmd := LibraryCommand(name, in, c.Condition.Match)
	if _, err := c.Propose(cmd); err != nil {
		return api.Library{}, err
	}
	row, err := FindLibrary(c.View, name)
	if err != nil {
		return api.Library{}, err
	}
	return libraryOf(c.View, row, aliveNodes(c)), nil
}

func removeLibrary(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	_, err := c.Propose(&fsm.RemoveLibrary{Name: c.Request.PathValue("name"), If: c.Condition.Match})
	return api.Nothing{}, err
}

// cleanSize is how many files one command cleans.
const cleanSize = 500

func cleanLibrary(c *rest.Call, in api.CleanSpec) (api.Cleaned, error) {
	v, err := c.Read()
	if err != nil {
		return api.Cleaned{}, err
	}
	row, err := FindLibrary(v, c.Request.PathValue("name"))
	if err != nil {
		return api.Cleaned{}, err
	}
	if in.Older < 0 {
		return api.Cleaned{}, rest.Invalid("the field older must not be negative", "")
	}
	before := fsm.StampOf(c.Now().Add(-time.Duration(in.Older)))
	var out api.Cleaned
	var paths []string
	send := func() error {
		if len(paths) == 0 || in.Dry {
			return nil
		}
		c.RestartTimeout()
		_, err := c.Propose(&fsm.CleanFiles{Library: row.Name, Paths: paths, Before: before})
		paths = nil
		return err
	}
	size := 0
	for f := range v.FilesBelow(row.ID(), "", "") {
		all := f.Versions()
		gone := all[len(fsm.CleanVersions(all, before)):]
		if len(gone) == 0 {
			continue
		}
		for _, past := range gone {
			out.Versions++
			out.Bytes += past.Size
		}
		paths, size = append(paths, f.Path), size+len(f.Path)+3
		if len(paths) == cleanSize || size > fsm.MaxCommandBytes/2 {
			if err := send(); err != nil {
				return out, err
			}
			size = 0
		}
	}
	return out, send()
}

func (h *handlers) confirmFolder(c *rest.Call, in api.ConfirmSpec) (api.Nothing, error) {
	row, err := requestedLibrary(c)
	if err != nil {
		return api.Nothing{}, err
	}
	return api.Nothing{}, ProblemOf(c, row, h.Files.Confirm(row.Name, in.PutBack))
}

func (h *handlers) showFolder(c *rest.Call, v fsm.View) (api.LibraryFolder, error) {
	row, err := FindLibrary(v, c.Request.PathValue("name"))
	if err != nil {
		return api.LibraryFolder{}, err
	}
	s, err := h.Files.Status(row.ID())
	if err != nil {
		return api.LibraryFolder{}, ProblemOf(c, row, err)
	}
	out := api.LibraryFolder{
		Folder: s.Folder, Missing: rest.NonNil(s.Missing), Aside: []api.AsideFile{}, Problem: s.Problem, Free: s.Free,
		Refused: []api.RefusedFile{}, Cause: s.Cause, Gone: s.Gone, Open: s.Open, Long: s.Long,
	}
	for _, a := range s.Aside {
		out.Aside = append(out.Aside, api.AsideFile{Path: a.Path, Kept: a.Kept, At: a.At, Size: a.Size})
	}
	for _, f := range s.Refused {
		out.Refused = append(out.Refused, api.RefusedFile(f))
	}
	return out, nil
}

// Warnings returns the warnings about libraries and their replicas.
func Warnings(s overview.State) []api.Warning {
	out := fileLimitWarnings(s.View.Libraries())
	for _, l := range s.View.Libraries() {
		about := api.WarningObject{Kind: "library", Name: l.Name}
		if used := api.QuotaUsed(l.Bytes, l.Quota); used >= api.QuotaWarning {
			w := overview.NewWarning(api.WarnLibraryQuota, about, fmt.Sprintf("library %s uses %d%% of its quota", l.Name, used),
				"delete files, or raise the quota: usher library set "+l.Name+" --quota SIZE",
				api.Action{Command: "library set", Name: l.Name})
			if used >= api.QuotaUrgent { // Writes to the library will soon fail.
				w.Severity = api.SeverityCritical
			}
			out = append(out, w)
		}
		if l.Files > 0 && !hasCompleteReplica(s, l) {
			out = append(out, overview.NewWarning(api.WarnLibraryMissing, about, "no reachable replica of library "+l.Name+" has all files",
				"usher library status "+l.Name+" shows what is missing"))
		}
		for _, c := range s.View.Carriers(l.ID()) {
			out = append(out, replicaWarnings(s, l, c)...)
		}
		out = append(out, emptiedWarning(l, s.View.Carriers(l.ID()))...)
		out = append(out, homeWarnings(s, l)...)
	}
	return slices.Concat(out, otherAppsWarnings(s), interruptionWarnings(s))
}

// otherAppsWarnings names the nodes to which the doors send no users of apps. A node that has just joined may still be opening its folder.
func otherAppsWarnings(s overview.State) (out []api.Warning) {
	for _, n := range s.View.Nodes() {
		hasOtherApps := func(e peer.EngineLoad) bool { return library.HasOtherApps(s.View, n, e.Name) }
		isSettled := s.Alive(n.ID) && s.Now.Time().Sub(n.Joined.Time()) >= time.Minute
		if !isSettled || !slices.ContainsFunc(s.Peers.Of(n.ID).Load.Engines, hasOtherApps) {
			continue
		}

		next := "run usher library status " + api.AppsLibrary + " on " + n.Name + "; usher service start --apps there sets an earlier cluster's apps aside"
		if library.ExcludesFromApps(s.View, n) {
			next = "give " + n.Name + " one of the library's tags, or disable usher-apps there"
		}

		w := overview.NewWarning(api.WarnLibraryBehind, api.WarningObject{Kind: "library", Name: api.AppsLibrary},
			"node "+n.Name+" gets no users of apps, because its folder is not a replica of library "+api.AppsLibrary, next)
		w.ID += "/" + n.Name + "/engine"
		out = append(out, w)
	}
	return out
}

// fileLimitWarnings warns before the libraries together reach fsm.MaxFiles.
func fileLimitWarnings(all []*fsm.Library) []api.Warning {
	rows, deleted, most := 0, 0, &fsm.Library{}
	for _, l := range all {
		if rows, deleted = rows+l.Rows, deleted+l.Rows-l.Files; l.Rows-l.Files > most.Rows-most.Files {
			most = l
		}
	}
	used := api.QuotaUsed(int64(rows), fsm.MaxFiles)
	if used < api.QuotaWarning {
		return nil
	}
	next := "delete files, and then their past versions with usher library clean"
	if deleted > 0 {
		next = "delete the past versions of deleted files: usher library clean " + most.Name + " --older AGE"
	}
	w := overview.NewWarning(api.WarnLibraryQuota, api.WarningObject{Kind: "cluster"},
		fmt.Sprintf("the libraries have %d of at most %d files, including %d deleted ones", rows, fsm.MaxFiles, deleted), next,
		api.Action{Command: "library clean", Name: most.Name})
	if used >= api.QuotaUrgent { // Every library will soon refuse new files.
		w.Severity = api.SeverityCritical
	}
	return []api.Warning{w}
}

// replicaWarnings returns the warnings that one node has reported about its replica of a library.
func replicaWarnings(s overview.State, l *fsm.Library, c *fsm.Carrier) (out []api.Warning) {
	all, node := c.Warnings(), rest.RefOf(s.View, c.Node).Name
	// Skip this node's own replica, because the node already shows a notice about it.
	if why := c.Stopped(); why != "" && c.Node != s.Self && s.Alive(c.Node) {
		all = append(all, fsm.CarrierWarning{Code: api.WarnLibraryBehind, Text: "the replica is not being updated: " + why})
	}
	for i, reported := range all {
		if reported.Code == api.WarnLibraryEmptied { // See emptiedWarning.
			continue
		}

		next := "run usher library status " + l.Name + " on " + node
		switch own := c.Folder + "/" + fsm.OwnFolder; reported.Code {
		case api.WarnLibrarySetAside:
			next += ", and as root copy what you need and delete the files below " + own + "/aside"
		case library.WarnUndone:
			next = "as root on " + node + ", copy what you need and delete the directories in " + own + "/undone"
		}

		code, part, _ := strings.Cut(reported.Code, "/")
		if i > 0 && all[i-1].Code == reported.Code {
			part = "files"
		}
		w := overview.NewWarning(code, api.WarningObject{Kind: "library", Name: l.Name},
			fmt.Sprintf("library %s on node %s: %s", l.Name, node, reported.Text), next)
		w.ID = path.Join(w.ID, node, part)
		out = append(out, w)
	}
	return out
}

// emptiedWarning returns the latest mass deletion that a replica has reported, if any. An importer's runs may cause one on every node.
func emptiedWarning(l *fsm.Library, replicas []*fsm.Carrier) []api.Warning {
	latest := ""
	for _, c := range replicas {
		for _, reported := range c.Warnings() {
			if reported.Code == api.WarnLibraryEmptied {
				latest = max(latest, reported.Text) // The texts begin with their times.
			}
		}
	}
	if latest == "" {
		return nil
	}

	return []api.Warning{overview.NewWarning(api.WarnLibraryEmptied, api.WarningObject{Kind: "library", Name: l.Name},
		"library "+l.Name+": "+latest, "if the task is meant to delete them, give it --writes direct")}
}

// hasCompleteReplica reports whether a reachable node has all files of a library.
func hasCompleteReplica(s overview.State, l *fsm.Library) bool {
	for _, c := range s.View.Carriers(l.ID()) {
		if c.Missing == 0 && s.Alive(c.Node) {
			return true
		}
	}
	return false
}
