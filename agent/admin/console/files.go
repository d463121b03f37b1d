package console

import (
	"context"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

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
	t := table{Title: v.T("Files"), Of: v.T("Name"), Head: []string{v.T("Size"), v.T("Published"), v.T("By")}, Finder: f, None: v.T("This folder is empty. To upload files, run usher file put.")}
	if v.Query("search") != "" {
		t.None = v.T("No matching files.")
	}
	for _, e := range entries {
		t.Rows = append(t.Rows, v.entry(l, folder, e))
	}
	s := &pageModel{Title: l.Name, Lead: v.Count(l.Files, "1 file", "%s files") + ", " + v.Size(l.Bytes), Up: &link{v.T("Libraries"), at("libraries")}}
	if folder != "" {
		above, name, nested := cutLast(folder)
		s.Title, s.Lead, s.Up = name, v.T("In the library %s.", l.Name), &link{l.Name, at("libraries", l.Name)}
		if nested {
			s.Up = &link{above, folderAddress(l.Name, above)}
		}
	}
	show := button{Name: v.T("Show deleted files"), Href: v.With("deleted", "yes"), Page: true}
	if deleted {
		show = button{Name: v.T("Hide deleted files"), Href: v.With("deleted", ""), Page: true}
	}
	s.Buttons = v.buttons(show, button{Name: v.T("Clean up"), Href: at("libraries", l.Name, "clean"), Needs: "admin"})
	return v.tables(s, t), nil
}

func folderAddress(library, folder string) string {
	return at("libraries", library) + "?" + url.Values{"folder": {folder}}.Encode()
}

// cutLast splits a path into its parent and its last element.
func cutLast(path string) (above, name string, nested bool) {
	if i := strings.LastIndexByte(path, '/'); i >= 0 {
		return path[:i], path[i+1:], true
	}
	return "", path, false
}

func (v *request) entry(l api.Library, folder string, e api.Entry) row {
	r := row{Key: e.Path, Name: strings.TrimPrefix(strings.TrimPrefix(e.Path, folder), "/"), Cells: []cell{{Text: v.Size(e.Size)}, {Text: v.When(e.At)}, {Text: v.Who(e.By)}}}
	switch {
	case e.Folder:
		r.Href, r.Cells[0].More = folderAddress(l.Name, strings.TrimSuffix(e.Path, "/")), v.Count(e.Files, "1 file", "%s files")
		return r
	case e.Deleted:
		r.Cells[0] = cell{Badge: badge{"", "off", v.T("deleted")}}
	case v.holds(l):
		r.Buttons = v.buttons(button{Name: v.T("Download"), Href: download(l.Name, e.Path, 0), Needs: "author", Class: "quiet", Page: true})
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
	folder, name, _ := cutLast(path)
	s := &pageModel{Title: name, Up: &link{strings.TrimSuffix(library+"/"+folder, "/"), at("libraries", library)}}
	if folder != "" {
		s.Up.Href = folderAddress(library, folder)
	}
	t := table{Title: v.T("Versions"), Of: v.T("Published"), Head: []string{v.T("Size"), v.T("By"), v.T("Nodes"), v.T("Revision")}, None: v.T("No versions are stored.")}
	if !v.holds(l) {
		t.Note = v.T("%s has no replica; to download, use the console of a node that has one", v.Me.Node.Name)
	}
	for i, f := range all.Items {
		var nodes []string
		for _, n := range f.Nodes {
			nodes = append(nodes, n.Name)
		}
		revision := strconv.FormatUint(f.Revision, 10)
		r := row{Key: revision, Name: v.When(f.At), Cells: []cell{{Text: v.Size(f.Size)}, {Text: v.Who(f.By)}, {Text: strings.Join(nodes, ", ")}, {Text: revision}}}
		if f.Deleted {
			r.Cells[0] = cell{Badge: badge{"", "off", v.T("deleted")}}
		} else {
			if v.holds(l) {
				r.Buttons = v.buttons(button{Name: v.T("Download"), Href: download(library, path, f.Revision), Needs: "author", Class: "quiet", Page: true})
			}
			if i > 0 {
				r.Buttons = append(r.Buttons, v.buttons(button{Name: v.T("Restore"), Href: at("libraries", library, "files", path, revision, "restore"), Needs: "author", Class: "quiet"})...)
			}
		}
		t.Rows = append(t.Rows, r)
	}
	switch present := len(all.Items) > 0 && !all.Items[0].Deleted; {
	case present:
		s.Lead = v.T("The current version is %s old.", v.Took(v.Now.Sub(all.Items[0].At)))
		s.Buttons = v.buttons(button{Name: v.T("Delete"), Href: at("libraries", library, "files", path, "delete"), Needs: "author", Class: "danger"})
	default:
		s.Lead = v.T("This file was deleted. To recover it, restore a previous version.")
	}
	return v.tables(s, t), nil
}

func restoreFileDialog(v *request) (*dialog, error) {
	library, path, revision := v.r.PathValue("library"), v.r.PathValue("file"), v.r.PathValue("revision")
	return &dialog{
		Title: v.T("Restore this version of %s?", path), Text: []string{v.T("It becomes the current version on all nodes. You can still restore the version that it replaces.")},
		Command: command("usher", "file", "restore", library+"/"+path+"@"+revision), Do: v.T("Restore"), Back: at("libraries", library, "files", path),
	}, nil
}

func restoreFile(v *request, _ url.Values) (*pageModel, error) {
	path := v.r.PathValue("file")
	return v.changeFile(api.FileChange{Path: path, From: path + "@" + v.r.PathValue("revision")})
}

func deleteFileDialog(v *request) (*dialog, error) {
	library, path := v.r.PathValue("library"), v.r.PathValue("file")
	return &dialog{
		Title: v.T("Delete %s?", path), Text: []string{v.T("The file is deleted on all nodes. Previous versions can be restored for a limited time.")},
		Command: command("usher", "file", "remove", library+"/"+path), Do: v.T("Delete"), Danger: true, Back: at("libraries", library, "files", path),
	}, nil
}

func deleteFile(v *request, _ url.Values) (*pageModel, error) {
	return v.changeFile(api.FileChange{Path: v.r.PathValue("file"), Delete: true})
}

func (v *request) changeFile(change api.FileChange) (*pageModel, error) {
	library := v.r.PathValue("library")
	_, err := v.api.ChangeFiles(v.ctx(), library, []api.FileChange{change}, nil)
	return redirectTo(at("libraries", library, "files", change.Path)), err
}
