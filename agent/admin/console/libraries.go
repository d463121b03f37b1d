package console

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// libraries builds the page that shows whether each library's replicas are in sync.
func libraries(v *request) (*pageModel, error) {
	all, err := v.api.Libraries(v.ctx(), api.Page(api.MaxPage, ""), api.FewCarriers(v.rowsWanted()))
	if err != nil {
		return nil, err
	}
	s := &pageModel{
		Title: v.T("All replicas are in sync"), Lead: v.T("A library is a folder that is replicated across nodes."),
		Buttons: v.buttons(button{Name: v.T("New library"), Href: at("new-library"), Needs: "admin", Class: "main"}),
	}
	var out []table
	behind, down, bare := 0, 0, 0
	for _, l := range all.Items {
		t := table{
			Title: l.Name, Of: v.T("Node"), Head: []string{v.T("Replica"), v.T("Folder")},
			None: v.T("No node has a replica of this library."),
			Note: v.Count(l.Files, "1 file", "%s files") + ", " + v.Size(l.Bytes),
			Buttons: v.buttons(
				button{Name: v.T("Files"), Href: at("libraries", l.Name), Page: true},
				button{Name: v.T("Edit"), Href: at("libraries", l.Name, "edit"), Needs: "admin"},
				button{Name: v.T("Clean up"), Href: at("libraries", l.Name, "clean"), Needs: "admin"},
				button{Name: v.T("Remove"), Href: at("libraries", l.Name, "remove"), Needs: "admin", Class: "danger"},
			),
		}
		if l.Mode == fsm.ModeLogs {
			t.Buttons = v.buttons(button{Name: v.T("Archived logs"), Href: at("libraries", l.Name), Needs: "operator", Page: true})
		}
		if l.Quota > 0 {
			t.Note += ", " + v.T("%d %% of quota", api.QuotaUsed(l.Bytes, l.Quota))
		}
		slices.SortStableFunc(l.Carriers, func(a, b api.Carrier) int { return b2i(a.Complete) - b2i(b.Complete) })
		t.Finder, behind = v.first(l.Whole+l.Behind), behind+l.Behind
		bare, down = bare+b2i(len(l.Carriers) == 0), down+l.Down
		for _, c := range l.Carriers {
			t.Rows = append(t.Rows, row{
				Name: c.Node.Name, Href: at("nodes", c.Node.Name),
				Cells: []cell{{Badge: v.replicaBadge(c), More: cmp.Or(c.Problem, c.Warning)}, {Text: c.Folder, Code: true}},
			})
		}
		out = append(out, t)
		if len(l.Homes) > 0 {
			out = append(out, homesTable(v, l))
		}
	}
	switch {
	case len(all.Items) == 0:
		s.Title = v.T("No libraries yet")
	case bare > 0:
		s.Title = v.Count(bare, "One library has no replicas", "%s libraries have no replicas")
	case down > 0:
		s.Title = v.Count(down, "One replica is unreachable", "%s replicas are unreachable")
	case behind > 0:
		s.Title = v.Count(behind, "One replica is out of sync", "%s replicas are out of sync")
	}
	return v.tables(s, out...), nil
}

func (v *request) replicaBadge(c api.Carrier) badge {
	switch {
	case c.Down:
		return badge{"bad", "bad", v.T("unreachable")}
	case c.Missing > 0:
		return badge{"warn", "wait", v.Count(c.Missing, "1 file pending", "%s files pending")}
	case !c.Complete || c.Warning != "":
		return badge{"warn", "wait", v.T("needs attention")}
	}
	return badge{"", "ok", v.T("in sync")}
}

// readerOf returns the role that may download a library's files.
func readerOf(l api.Library) string {
	if l.Mode == fsm.ModeLogs {
		return "operator"
	}
	return "author"
}

// homesTable shows which node writes the files of each document that is in use.
func homesTable(v *request, l api.Library) table {
	t := table{
		Title: v.T("Home nodes in %s", l.Name), Of: v.T("Document"),
		Head: []string{v.T("Node"), v.T("State")}, Finder: v.first(len(l.Homes)),
	}
	for _, h := range l.Homes[:min(len(l.Homes), v.rowsWanted())] {
		state := badge{"", "ok", v.T("in use")}
		if h.Lost {
			state = badge{"warn", "wait", v.T("lost")}
		} else if h.Next.ID != "" {
			state = badge{"warn", "wait", v.T("moving to %s", h.Next.Name)}
		}
		t.Rows = append(t.Rows, row{Name: h.Document, Cells: []cell{{Text: h.Node.Name}, {Badge: state}}})
	}
	return t
}

const gib = 1 << 30

// wholeGiB converts bytes to GiB. It rounds up so that a small quota does not become 0, which means unlimited.
func wholeGiB(bytes int64) int64 { return (bytes + gib - 1) / gib }

func libraryDialog(v *request) (*dialog, error) {
	q := &dialog{
		Title: v.T("New library"), Text: []string{v.T("Every node with an engine keeps a full replica in a local folder.")},
		Command: command("usher", "library", "add", "NAME"), Do: v.T("Save"), Back: at("libraries"),
		Fields: []field{
			{Name: "name", Label: v.T("Name"), Hint: "documents", Required: true},
			{
				Name: "mode", Label: v.T("Mode"), Kind: "select",
				Options: []option{
					{"publish", v.T("publish: files are changed only through usher")},
					{"folder", v.T("folder: files can also be changed directly in a node's folder")},
				},
			},
			{Name: "copies", Label: v.T("Replicas to wait for on each write"), Kind: "number", Value: "2"},
			{Name: "least", Label: v.T("Minimum replicas required to write"), Kind: "number", Value: "1"},
			{Name: "quota", Label: v.T("Quota (GiB)"), Kind: "number", Value: "0", Help: v.T("0 means unlimited.")},
			{
				Name: "tags", Label: v.T("Limit to node tags"), Offer: offerTags, Many: true,
				Help: v.T("Separate tags with commas. Leave empty for all nodes with an engine."),
			},
			{Name: "ignore", Label: v.T("Ignored files"), Kind: "area", Rows: 3, Hint: "*.tmp", Help: v.T("One pattern per line.")},
			{
				Name: "one_writer", Label: v.T("Files with one writer"), Kind: "area", Rows: 2, Hint: "*.sqlite",
				Help: v.T("One pattern per line."),
			},
		},
	}
	name := v.r.PathValue("library")
	if name == "" {
		return q, nil
	}
	l, err := v.api.Library(v.ctx(), name)
	if err != nil {
		return nil, err
	}
	q.Command = command("usher", "library", "set", name, "--copies", "N")
	q.Title, q.Text, q.Fields[0] = v.T("Edit %s", name), nil, field{Name: "etag", Kind: "hidden", Value: l.Etag}
	for i, value := range []string{
		l.Mode, strconv.Itoa(l.Copies), strconv.Itoa(l.Least), strconv.FormatInt(wholeGiB(l.Quota), 10), strings.Join(l.Tags, ", "),
		strings.Join(l.Ignore, "\n"), strings.Join(l.OneWriter, "\n"),
	} {
		q.Fields[i+1].Value = value
	}
	return q, nil
}

func putLibrary(v *request, form url.Values) (*pageModel, error) {
	var n [3]int
	for i, field := range []string{"copies", "least", "quota"} {
		var err error
		if n[i], err = number(v, form, field); err != nil {
			return nil, err
		}
	}
	name, only := v.r.PathValue("library"), api.IfMatch(form.Get("etag"))
	spec := api.LibrarySpec{
		Mode: form.Get("mode"), Copies: &n[0], Least: &n[1], Quota: int64(n[2]) * gib,
		Tags: words(form.Get("tags")), Ignore: lines(form.Get("ignore")),
		OneWriter: lines(form.Get("one_writer")),
	}
	if name == "" {
		name, only = strings.TrimSpace(form.Get("name")), api.IfAbsent()
	} else { // The form shows a rounded quota, so keep the stored value unless the user changed it.
		was, err := v.api.Library(v.ctx(), name, api.FewCarriers(1))
		if err != nil {
			return nil, err
		}
		if int64(n[2]) == wholeGiB(was.Quota) {
			spec.Quota = was.Quota
		}
	}
	_, err := v.api.PutLibrary(v.ctx(), name, spec, only)
	return redirectTo(at("libraries")), err
}

func cleanDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("library")
	return &dialog{
		Title: v.T("Delete old versions in %s?", name),
		Text:  []string{v.T("Previous file versions are permanently deleted on all nodes. Current files are not affected.")},
		Fields: []field{{Name: "older", Label: v.T("Delete versions replaced"), Kind: "select", Value: "720h", Options: []option{
			{"24h", v.T("more than a day ago")}, {"168h", v.T("more than a week ago")}, {"720h", v.T("more than 30 days ago")},
			{"2160h", v.T("more than 90 days ago")},
		}}},
		Command: command("usher", "library", "clean", name, "--older", "AGE"), Try: v.T("Preview"), Do: v.T("Delete versions"),
		Danger: true, Back: at("libraries"),
	}, nil
}

func clean(v *request, form url.Values) (*pageModel, error) {
	older, err := time.ParseDuration(form.Get("older"))
	if err != nil {
		return nil, &fieldError{"older", v.T("Select one of the options.")}
	}
	dry := form.Get("try") != ""
	got, err := v.api.CleanLibrary(v.ctx(), v.r.PathValue("library"), api.CleanSpec{Older: api.Duration(older), Dry: dry})
	if err != nil || !dry {
		return redirectTo(at("libraries")), err
	}
	q, err := cleanDialog(v)
	if err != nil {
		return nil, err
	}
	q.refill(form)
	q.Command = command("usher", "library", "clean", v.r.PathValue("library"), "--older", strconv.Itoa(int(older.Hours()/24))+"d")
	q.Preview = []string{v.T("This would delete %s and free up to %s on each node.", v.Count(got.Versions, "1 version", "%s versions"),
		v.Size(got.Bytes))}
	return v.dialogModel(q), nil
}

func removeLibraryDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("library")
	l, err := v.api.Library(v.ctx(), name, api.FewCarriers(1))
	fate := v.T("The files remain on the nodes but are no longer replicated. Previous versions are lost.")
	if l.Mode == fsm.ModeLogs {
		fate = v.T("The archived logs are deleted on all nodes.")
	}

	return &dialog{
		Title: v.T("Remove the library %s?", name), Text: []string{fate},
		Command: command("usher", "library", "remove", name), Do: v.T("Remove"), Danger: true, Back: at("libraries"),
	}, err
}

func removeLibrary(v *request, _ url.Values) (*pageModel, error) {
	return redirectTo(at("libraries")), v.api.RemoveLibrary(v.ctx(), v.r.PathValue("library"))
}

// libraryPage lists one folder of a library, or the search results in that folder and its subfolders.
func libraryPage(v *request) (*pageModel, error) {
	l, err := v.api.Library(v.ctx(), v.r.PathValue("library"), api.FewCarriers(1))
	if err != nil {
		return nil, err
	}
	folder, deleted := strings.Trim(v.Query("folder"), "/"), v.Query("deleted") != ""
	list := func(ctx context.Context, opts ...api.Option) (api.List[api.Entry], error) {
		if deleted {
			opts = append(opts, api.WithDeleted())
		}
		return v.api.Browse(ctx, l.Name, folder, opts...)
	}
	entries, f, err := find(v, list, "name", v.T("Search this folder and subfolders"))
	if err != nil {
		return nil, err
	}
	f.States = nil
	t := table{
		Title: v.T("Files"), Of: v.T("Name"), Head: []string{v.T("Size"), v.T("Published"), v.T("By")}, Finder: f,
		None: v.T("This folder is empty."),
	}
	if v.Query("search") != "" {
		t.None = v.T("No matching files.")
	}
	for _, e := range entries {
		t.Rows = append(t.Rows, v.entry(l, folder, e))
	}
	s := &pageModel{
		Title: l.Name, Lead: v.Count(l.Files, "1 file", "%s files") + ", " + v.Size(l.Bytes), Up: &link{v.T("Libraries"), at("libraries")},
	}
	if folder != "" {
		above := parentOf(folder)
		s.Title, s.Lead, s.Up = chosenBelow(above, folder), v.T("In the library %s.", l.Name), &link{l.Name, at("libraries", l.Name)}
		if above != "" {
			s.Up = &link{chosenBelow("", above), folderAddress(l.Name, above)}
		}
	}
	show := button{Name: v.T("Show deleted files"), Href: v.With("deleted", "yes"), Page: true}
	if deleted {
		show = button{Name: v.T("Hide deleted files"), Href: v.With("deleted", ""), Page: true}
	}
	s.Buttons = v.buttons(show, button{Name: v.T("Clean up"), Href: at("libraries", l.Name, "clean"), Needs: "admin"})
	switch upload := at("libraries", l.Name, "upload") + "?" + (url.Values{"folder": {folder}}).Encode(); {
	case l.Mode == fsm.ModeLogs:
	case v.holds(l):
		s.Buttons = append(s.Buttons, v.buttons(button{Name: v.T("Upload"), Href: upload, Needs: "author", Class: "main"})...)
	default:
		t.Note = v.T("%s has no replica; to upload or download, use the console of a node that has one", v.Me.Node.Name)
	}
	return v.tables(s, t), nil
}

func folderAddress(library, folder string) string {
	return at("libraries", library) + "?" + url.Values{"folder": {folder}}.Encode()
}

// chosenBelow returns the part of a library's path below one of its folders, or below "", with the names that its writer has chosen.
func chosenBelow(dir, path string) string {
	names := strings.Split(folder.Original(path), "/")
	if dir != "" {
		names = names[min(strings.Count(dir, "/")+1, len(names)):]
	}
	return strings.ToValidUTF8(strings.Join(names, "/"), "\uFFFD")
}

// parentOf returns the folder that has a path, or "" at the top.
func parentOf(path string) string { return path[:max(strings.LastIndexByte(path, '/'), 0)] }

func (v *request) entry(l api.Library, folder string, e api.Entry) row {
	r := row{
		Key: e.Path, Name: chosenBelow(folder, e.Path),
		Cells: []cell{{Text: v.Size(e.Size)}, {Text: v.When(e.At)}, {Text: v.Who(e.By)}},
	}
	switch {
	case e.Folder:
		r.Href, r.Cells[0].More = folderAddress(l.Name, strings.TrimSuffix(e.Path, "/")), v.Count(e.Files, "1 file", "%s files")
		return r
	case e.Deleted:
		r.Cells[0] = cell{Badge: badge{"", "off", v.T("deleted")}}
	case v.holds(l):
		r.Buttons = v.buttons(button{
			Name: v.T("Download"), Href: download(l.Name, e.Path, 0), Needs: readerOf(l), Class: "quiet", Page: true,
		})
	}
	r.Href = at("libraries", l.Name, "files", e.Path)
	return r
}

// holds reports whether the node that serves the console has a replica of the library, which downloads require.
func (v *request) holds(l api.Library) bool {
	return slices.ContainsFunc(l.Carriers, func(c api.Carrier) bool { return c.Node.ID == v.Me.Node.ID && c.Folder != "" })
}

// download returns the URL of a file's content. Revision 0 means the current version.
func download(library, path string, revision uint64) string {
	names := strings.Split(path, "/")
	for i, name := range names {
		names[i] = strings.TrimPrefix(at(name), root)
	}
	address := "/v1/libraries/" + url.PathEscape(library) + "/content/" + strings.Join(names, "/")
	if revision > 0 {
		address += "?revision=" + strconv.FormatUint(revision, 10)
	}
	return address
}

// filePage lists the versions of a file.
func filePage(v *request) (*pageModel, error) {
	library, path := v.r.PathValue("library"), v.r.PathValue("file")
	l, err := v.api.Library(v.ctx(), library, api.FewCarriers(1))
	if err != nil {
		return nil, err
	}
	all, err := v.api.FileVersions(v.ctx(), library, path)
	if err != nil {
		return nil, err
	}
	folder := parentOf(path)
	up := &link{strings.TrimSuffix(library+"/"+chosenBelow("", folder), "/"), at("libraries", library)}
	s := &pageModel{Title: chosenBelow(folder, path), Up: up}
	if folder != "" {
		s.Up.Href = folderAddress(library, folder)
	}
	t := table{
		Title: v.T("Versions"), Of: v.T("Published"), Head: []string{v.T("Size"), v.T("By"), v.T("Nodes"), v.T("Revision")},
		None: v.T("No versions are stored."),
	}
	if !v.holds(l) {
		t.Note = v.T("%s has no replica; to download, use the console of a node that has one", v.Me.Node.Name)
	}
	for i, f := range all.Items {
		var nodes []string
		for _, n := range f.Nodes {
			nodes = append(nodes, n.Name)
		}
		revision := strconv.FormatUint(f.Revision, 10)
		r := row{
			Key: revision, Name: v.When(f.At),
			Cells: []cell{{Text: v.Size(f.Size)}, {Text: v.Who(f.By)}, {Text: strings.Join(nodes, ", ")}, {Text: revision}},
		}
		if f.Deleted {
			r.Cells[0] = cell{Badge: badge{"", "off", v.T("deleted")}}
		} else {
			if v.holds(l) {
				r.Buttons = v.buttons(button{
					Name: v.T("Download"), Href: download(library, path, f.Revision), Needs: readerOf(l), Class: "quiet", Page: true,
				})
			}
			if i > 0 {
				r.Buttons = append(r.Buttons,
					v.buttons(button{
						Name: v.T("Restore"), Href: at("libraries", library, "files", path, revision, "restore"), Needs: "author",
						Class: "quiet",
					})...)
			}
		}
		t.Rows = append(t.Rows, r)
	}
	switch present := len(all.Items) > 0 && !all.Items[0].Deleted; {
	case present:
		s.Lead = v.T("The current version is %s old.", v.Took(v.Now.Sub(all.Items[0].At)))
		s.Buttons = v.buttons(button{
			Name: v.T("Delete"), Href: at("libraries", library, "files", path, "delete"), Needs: "author", Class: "danger",
		})
	default:
		s.Lead = v.T("This file was deleted. To recover it, restore a previous version.")
	}
	return v.tables(s, t), nil
}

func restoreFileDialog(v *request) (*dialog, error) {
	library, path, revision := v.r.PathValue("library"), v.r.PathValue("file"), v.r.PathValue("revision")
	return &dialog{
		Title:   v.T("Restore this version of %s?", chosenBelow("", path)),
		Text:    []string{v.T("It becomes the current version on all nodes. You can still restore the version that it replaces.")},
		Command: command("usher", "file", "restore", library+"/"+path+"@"+revision), Do: v.T("Restore"),
		Back: at("libraries", library, "files", path),
	}, nil
}

func restoreFile(v *request, _ url.Values) (*pageModel, error) {
	path := v.r.PathValue("file")
	return v.changeFile(api.FileChange{Path: path, From: path + "@" + v.r.PathValue("revision")})
}

func deleteFileDialog(v *request) (*dialog, error) {
	library, path := v.r.PathValue("library"), v.r.PathValue("file")
	return &dialog{
		Title:   v.T("Delete %s?", chosenBelow("", path)),
		Text:    []string{v.T("The file is deleted on all nodes. Previous versions can be restored for a limited time.")},
		Command: command("usher", "file", "remove", library+"/"+path), Do: v.T("Delete"), Danger: true,
		Back: at("libraries", library, "files", path),
	}, nil
}

func deleteFile(v *request, _ url.Values) (*pageModel, error) {
	return v.changeFile(api.FileChange{Path: v.r.PathValue("file"), Delete: true, KeepDirectory: true})
}

func (v *request) changeFile(change api.FileChange) (*pageModel, error) {
	library := v.r.PathValue("library")
	_, err := v.api.ChangeFiles(v.ctx(), library, []api.FileChange{change}, nil)
	return redirectTo(at("libraries", library, "files", change.Path)), err
}
