package console

import (
	"cmp"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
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
	behind, bare := 0, 0
	for _, l := range all.Items {
		t := table{
			Title: l.Name, Of: v.T("Node"), Head: []string{v.T("Replica"), v.T("Folder")}, None: v.T("No node has a replica of this library."),
			Note: v.Count(l.Files, "1 file", "%s files") + ", " + v.Size(l.Bytes),
			Buttons: v.buttons(
				button{Name: v.T("Files"), Href: at("libraries", l.Name), Page: true},
				button{Name: v.T("Edit"), Href: at("libraries", l.Name, "edit"), Needs: "admin"},
				button{Name: v.T("Clean up"), Href: at("libraries", l.Name, "clean"), Needs: "admin"},
				button{Name: v.T("Remove"), Href: at("libraries", l.Name, "remove"), Needs: "admin", Class: "danger"},
			),
		}
		if l.Quota > 0 {
			t.Note += ", " + v.T("%d %% of quota", api.QuotaUsed(l.Bytes, l.Quota))
		}
		slices.SortStableFunc(l.Carriers, func(a, b api.Carrier) int { return b2i(a.Complete) - b2i(b.Complete) })
		t.Finder, behind = v.first(l.Whole+l.Behind), behind+l.Behind
		bare += b2i(len(l.Carriers) == 0)
		for _, c := range l.Carriers {
			copied := badge{"", "ok", v.T("in sync")}
			if !c.Complete {
				copied = badge{"warn", "wait", v.Count(c.Missing, "1 file pending", "%s files pending")}
			}
			if c.Complete && c.Warning != "" {
				copied = badge{"warn", "wait", v.T("needs attention")}
			}
			t.Rows = append(t.Rows, row{Name: c.Node.Name, Href: at("nodes", c.Node.Name), Cells: []cell{{Badge: copied, More: cmp.Or(c.Problem, c.Warning)}, {Text: c.Folder, Code: true}}})
		}
		out = append(out, t)
	}
	switch {
	case len(all.Items) == 0:
		s.Title = v.T("No libraries yet")
	case bare > 0:
		s.Title = v.Count(bare, "One library has no replicas", "%s libraries have no replicas")
	case behind > 0:
		s.Title = v.Count(behind, "One replica is out of sync", "%s replicas are out of sync")
	}
	return v.tables(s, out...), nil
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
			{Name: "mode", Label: v.T("Mode"), Kind: "select", Options: []option{{"publish", v.T("publish: files are changed only through usher")}, {"folder", v.T("folder: files can also be changed directly in a node's folder")}}},
			{Name: "copies", Label: v.T("Replicas to wait for on each write"), Kind: "number", Value: "2"},
			{Name: "least", Label: v.T("Minimum replicas required to write"), Kind: "number", Value: "1"},
			{Name: "quota", Label: v.T("Quota (GiB)"), Kind: "number", Value: "0", Help: v.T("0 means unlimited.")},
			{Name: "tags", Label: v.T("Limit to node tags"), Help: v.T("Separate tags with commas. Leave empty for all nodes with an engine.")},
			{Name: "ignore", Label: v.T("Ignored files"), Kind: "area", Rows: 3, Hint: "*.tmp", Help: v.T("One pattern per line.")},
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
	for i, value := range []string{l.Mode, strconv.Itoa(l.Copies), strconv.Itoa(l.Least), strconv.FormatInt(wholeGiB(l.Quota), 10), strings.Join(l.Tags, ", "), strings.Join(l.Ignore, "\n")} {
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
		Mode: form.Get("mode"), Copies: &n[0], Least: &n[1], Quota: int64(n[2]) * gib, Tags: words(form.Get("tags")), Ignore: lines(form.Get("ignore")),
	}
	if name == "" {
		name, only = strings.TrimSpace(form.Get("name")), api.IfAbsent()
	} else { // the form rounds the quota, so keep the exact value unless the user changed it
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
		Title: v.T("Delete old versions in %s?", name), Text: []string{v.T("Previous file versions are permanently deleted on all nodes. Current files are not affected.")},
		Fields: []field{{Name: "older", Label: v.T("Delete versions replaced"), Kind: "select", Value: "720h", Options: []option{
			{"24h", v.T("more than a day ago")}, {"168h", v.T("more than a week ago")}, {"720h", v.T("more than 30 days ago")}, {"2160h", v.T("more than 90 days ago")},
		}}},
		Command: command("usher", "library", "clean", name, "--older", "AGE"), Try: v.T("Preview"), Do: v.T("Delete versions"), Danger: true, Back: at("libraries"),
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
	q.Preview = []string{v.T("This would delete %s and free up to %s on each node.", v.Count(got.Versions, "1 version", "%s versions"), v.Size(got.Bytes))}
	return v.dialogModel(q), nil
}

func removeLibraryDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("library")
	return &dialog{
		Title: v.T("Remove the library %s?", name), Text: []string{v.T("The files remain on the nodes but are no longer replicated. Previous versions are lost.")},
		Command: command("usher", "library", "remove", name), Do: v.T("Remove"), Danger: true, Back: at("libraries"),
	}, nil
}

func removeLibrary(v *request, _ url.Values) (*pageModel, error) {
	return redirectTo(at("libraries")), v.api.RemoveLibrary(v.ctx(), v.r.PathValue("library"))
}
