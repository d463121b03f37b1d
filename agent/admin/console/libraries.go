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

// libraries says whether every copy is there.
func libraries(v *visit) (*sheet, error) {
	all, err := v.api.Libraries(v.ctx(), api.Page(api.MaxPage, ""), api.FewCarriers(v.rowsWanted()))
	if err != nil {
		return nil, err
	}
	s := &sheet{
		Title: v.T("Every copy is there"), Lead: v.T("Libraries are folders of files that nodes keep equal."),
		Acts: v.acts(act{Name: v.T("New library"), Href: at("new-library"), Needs: "admin", Colour: "main"}),
	}
	var out []table
	behind, bare := 0, 0
	for _, l := range all.Items {
		t := table{
			Title: l.Name, Of: v.T("Node"), Head: []string{v.T("Copy"), v.T("Folder")}, None: v.T("No node carries it."),
			Note: v.Count(l.Files, "1 file", "%s files") + ", " + v.Size(l.Bytes),
			Acts: v.acts(
				act{Name: v.T("Files"), Href: at("libraries", l.Name), Page: true},
				act{Name: v.T("Edit"), Href: at("libraries", l.Name, "edit"), Needs: "admin"},
				act{Name: v.T("Free space"), Href: at("libraries", l.Name, "clean"), Needs: "admin"},
				act{Name: v.T("Remove"), Href: at("libraries", l.Name, "remove"), Needs: "admin", Colour: "danger"},
			),
		}
		if l.Quota > 0 {
			t.Note += ", " + v.T("%d %% of what it may have", api.QuotaUsed(l.Bytes, l.Quota))
		}
		slices.SortStableFunc(l.Carriers, func(a, b api.Carrier) int { return b2i(a.Complete) - b2i(b.Complete) })
		t.Finder, behind = v.first(l.Whole+l.Behind), behind+l.Behind
		bare += b2i(len(l.Carriers) == 0)
		for _, c := range l.Carriers {
			copied := mark{"", "ok", v.T("whole")}
			if !c.Complete {
				copied = mark{"warn", "wait", v.Count(c.Missing, "1 file is on its way", "%s files are on their way")}
			}
			if c.Complete && c.Warning != "" {
				copied = mark{"warn", "wait", v.T("needs attention")}
			}
			t.Rows = append(t.Rows, row{Name: c.Node.Name, Href: at("nodes", c.Node.Name), Cells: []cell{{Mark: copied, More: cmp.Or(c.Problem, c.Warning)}, {Text: c.Folder, Code: true}}})
		}
		out = append(out, t)
	}
	switch {
	case len(all.Items) == 0:
		s.Title = v.T("There is no library yet")
	case bare > 0:
		s.Title = v.Count(bare, "One library is on no node", "%s libraries are on no node")
	case behind > 0:
		s.Title = v.Count(behind, "One copy is behind", "%s copies are behind")
	}
	return v.tables(s, out...), nil
}

const gib = 1 << 30

// wholeGiB rounds up, so that no limit looks like none.
func wholeGiB(bytes int64) int64 { return (bytes + gib - 1) / gib }

func askLibrary(v *visit) (*question, error) {
	q := &question{
		Title: v.T("New library"), Text: []string{v.T("Every node with an engine gets a folder with a full copy.")},
		Command: command("usher", "library", "add", "NAME"), Do: v.T("Save"), Back: at("libraries"),
		Fields: []field{
			{Name: "name", Label: v.T("Name"), Hint: "documents", Must: true},
			{Name: "mode", Label: v.T("Its files change"), Kind: "select", Options: []option{{"publish", v.T("by usher alone")}, {"folder", v.T("also by whoever writes to a folder of it")}}},
			{Name: "copies", Label: v.T("Copies that a change waits for"), Kind: "number", Value: "2"},
			{Name: "least", Label: v.T("Copies without which there is no change"), Kind: "number", Value: "1"},
			{Name: "quota", Label: v.T("Most room for its files, in GiB"), Kind: "number", Value: "0", Help: v.T("0: no limit.")},
			{Name: "tags", Label: v.T("Only nodes with the tags"), Help: v.T("Separated by commas. Empty: all with an engine.")},
			{Name: "ignore", Label: v.T("Files that it does not take"), Kind: "area", Rows: 3, Hint: "*.tmp", Help: v.T("One pattern a line.")},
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

func putLibrary(v *visit, form url.Values) (*sheet, error) {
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
	} else { // a quota that the form cannot show exactly stays, unless somebody has typed another one
		was, err := v.api.Library(v.ctx(), name, api.FewCarriers(1))
		if err != nil {
			return nil, err
		}
		if int64(n[2]) == wholeGiB(was.Quota) {
			spec.Quota = was.Quota
		}
	}
	_, err := v.api.PutLibrary(v.ctx(), name, spec, only)
	return goTo(at("libraries")), err
}

func askClean(v *visit) (*question, error) {
	name := v.r.PathValue("library")
	return &question{
		Title: v.T("Free space in %s?", name), Text: []string{v.T("Past versions of files are forgotten on all nodes, and cannot be restored. Present files stay.")},
		Fields: []field{{Name: "older", Label: v.T("Those that were replaced"), Kind: "select", Value: "720h", Options: []option{
			{"24h", v.T("more than a day ago")}, {"168h", v.T("more than a week ago")}, {"720h", v.T("more than 30 days ago")}, {"2160h", v.T("more than 90 days ago")},
		}}},
		Command: command("usher", "library", "clean", name, "--older", "AGE"), Try: v.T("How much is that?"), Do: v.T("Forget them"), Leave: v.T("Keep them"), Danger: true, Back: at("libraries"),
	}, nil
}

func clean(v *visit, form url.Values) (*sheet, error) {
	older, err := time.ParseDuration(form.Get("older"))
	if err != nil {
		return nil, &fieldError{"older", v.T("Choose one of these.")}
	}
	dry := form.Get("try") != ""
	got, err := v.api.CleanLibrary(v.ctx(), v.r.PathValue("library"), api.CleanSpec{Older: api.Duration(older), Dry: dry})
	if err != nil || !dry {
		return goTo(at("libraries")), err
	}
	q, err := askClean(v)
	if err != nil {
		return nil, err
	}
	q.refill(form)
	q.Command = command("usher", "library", "clean", v.r.PathValue("library"), "--older", strconv.Itoa(int(older.Hours()/24))+"d")
	q.Tried = []string{v.T("%s, which are %s on each node at most.", v.Count(got.Versions, "1 version", "%s versions"), v.Size(got.Bytes))}
	return v.questionSheet(q), nil
}

func askRemoveLibrary(v *visit) (*question, error) {
	name := v.r.PathValue("library")
	return &question{
		Title: v.T("Remove the library %s?", name), Text: []string{v.T("Its files stay in the folders, but nodes no longer keep them equal, and past versions are lost.")},
		Command: command("usher", "library", "remove", name), Do: v.T("Remove it"), Leave: v.T("Keep it"), Danger: true, Back: at("libraries"),
	}, nil
}

func removeLibrary(v *visit, _ url.Values) (*sheet, error) {
	return goTo(at("libraries")), v.api.RemoveLibrary(v.ctx(), v.r.PathValue("library"))
}
