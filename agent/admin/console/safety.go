package console

import (
	"cmp"
	"errors"
	"net/url"
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// safety answers whether the cluster could lose a disk tonight.
func safety(v *visit) (*sheet, error) {
	ca, err := v.api.Authority(v.ctx())
	if err != nil {
		return nil, err
	}
	libraries, err := v.api.Libraries(v.ctx(), api.Page(api.MaxPage, ""), api.FewCarriers(1))
	if err != nil {
		return nil, err
	}
	page := v.survives(libraries.Items)
	saved, err := v.savedSnapshots()
	if err != nil {
		return nil, err
	}
	servers, err := v.servers()
	if err != nil {
		return nil, err
	}
	return v.tables(page, saved, servers, v.authority(ca)), nil
}

// survives says how many disks the cluster can do without: the servers must keep their majority, and each library a copy.
func (v *visit) survives(libraries []api.Library) *sheet {
	s := v.Cluster.Servers
	spare := s.Reachable - s.Voters/2 - 1
	switch {
	case s.Voters == 1:
		return &sheet{Title: v.T("The cluster would not survive a lost disk"), Lead: v.T("One server alone has its settings, tasks, licenses and tokens. Keep a backup elsewhere, or add two servers.")}
	case spare < 0:
		return &sheet{Title: v.T("Changes have stopped"), Lead: v.T("Too few of the servers that vote answer, and the newest changes may be on the others alone. Bring those back.")}
	case spare == 0:
		return &sheet{Title: v.T("One lost disk would stop all changes"), Lead: v.T("Too few of the servers that vote would be left. Bring back those that are away, or add one.")}
	}
	var alone []string
	for _, l := range libraries {
		switch {
		case l.Files == 0:
		case l.Whole < 2:
			alone = append(alone, l.Name)
		default:
			spare = min(spare, l.Whole-1)
		}
	}
	if len(alone) > 0 {
		return &sheet{
			Title: v.T("Files could be lost with one disk"), Lead: v.T("These libraries are whole on fewer than two nodes: %s. Settings, tasks, licenses and tokens would survive.", v.Some(alone)),
			Acts: v.acts(act{Name: v.T("Libraries"), Href: at("libraries"), Page: true, Colour: "main"}),
		}
	}
	out := &sheet{
		Title: v.Count(spare, "The cluster would survive one lost disk", "The cluster would survive %s lost disks"),
		Lead:  v.T("Every server that votes has the whole state: settings, tasks, licenses, tokens. What engines hold in memory is not part of it."),
	}
	if len(libraries) > 0 {
		out.Lead += " " + v.T("Libraries have enough copies, too.")
	}
	return out
}

func (v *visit) savedSnapshots() (table, error) {
	t := table{
		Title: v.T("Backups"), Note: v.T("for when all disks are lost"), Of: v.T("Saved"), Head: []string{v.T("On"), v.T("Size"), v.T("File")},
		None: v.T("No server has told of one. They save one a day; keep one elsewhere, too."),
		Acts: v.acts(act{Name: v.T("Download a new one"), Href: "/v1/snapshot", Needs: "admin", Page: true}),
	}
	all, err := v.api.SavedSnapshots(v.ctx(), api.Page(rowsAtOnce, ""), api.Soon())
	for _, s := range all.Items {
		t.Rows = append(t.Rows, row{Name: v.When(s.At), Cells: []cell{{Text: s.Node.Name}, {Text: v.Size(s.Size)}, {Text: s.Name, Code: true}}})
	}
	t.Gathered = gatheredOf(v, all)
	v.calls.kept = keptList{} // few nodes have a part in it, and the rest of the page must not wait
	return t, err
}

func (v *visit) servers() (table, error) {
	t := table{Title: v.T("Servers"), Of: v.T("Server"), Head: []string{v.T("Votes")}, None: v.T("None is known.")}
	add := func(all []api.Ref, votes string) {
		for _, s := range all {
			t.Rows = append(t.Rows, row{
				Name: s.Name, Href: at("nodes", s.Name), Cells: text(votes),
				Acts: v.acts(act{Name: v.T("Examine"), Href: at("nodes", s.Name, "examine"), Needs: "operator", Colour: "quiet"}),
			})
		}
	}
	add(v.Cluster.Raft.Voters, v.T("yes"))
	if s := v.Cluster.Servers; s.Reachable < s.Voters {
		for i, voter := range v.Cluster.Raft.Voters {
			n, err := v.api.Node(v.ctx(), voter.Name)
			switch p, refused := errors.AsType[*api.Problem](err); {
			case refused && (p.Code == api.CodeNotFound || p.Code == api.CodeRemoved): // just now
			case err != nil:
				return t, err
			case n.Status != peer.StatusAlive:
				t.Rows[i].More, t.Rows[i].Wants = v.Reach(n).Text, true
			}
		}
	}
	add(v.Cluster.Raft.Nonvoters[:min(len(v.Cluster.Raft.Nonvoters), rowsAtOnce)], v.T("not yet"))
	return t, nil
}

func (v *visit) authority(ca api.Authority) table {
	t := table{
		Title: v.T("Certificates"), Note: v.T("they renew themselves"), Of: v.T("Node"), Head: []string{v.T("Good until")}, None: v.T("None is known."),
		Acts: v.acts(act{Name: v.T("Replace the authority"), Href: at("replace-authority"), Needs: "admin", Off: ca.Phase != "done"}),
	}
	if ca.Phase != "done" {
		t.Note = v.T("the authority is being replaced: %s", ca.Phase)
	}
	if len(ca.Members) > rowsAtOnce {
		t.Note += "; " + v.T("those that end first")
		slices.SortFunc(ca.Members, func(a, b api.Certificate) int {
			return cmp.Or(a.Until.Compare(b.Until), cmp.Compare(a.Node.Name, b.Node.Name))
		})
		ca.Members = ca.Members[:rowsAtOnce]
	}
	slices.SortFunc(ca.Members, func(a, b api.Certificate) int { return cmp.Compare(a.Node.Name, b.Node.Name) })
	for _, m := range ca.Members {
		t.Rows = append(t.Rows, row{Name: m.Node.Name, Cells: text(v.Day(m.Until))})
	}
	return t
}

func askReplaceAuthority(v *visit) (*question, error) {
	return &question{
		Title:   v.T("Replace the authority?"),
		Text:    []string{v.T("Do this if somebody may have had control of a server, after you have removed that server. Every node gets a new certificate; sessions go on. It waits for nodes that are away.")},
		Command: command("usher", "ca", "rotate"), Do: v.T("Replace it"), Leave: v.T("Leave it"), Danger: true, Back: at("safety"),
	}, nil
}

func replaceAuthority(v *visit, _ url.Values) (*sheet, error) {
	_, err := v.api.RotateCA(v.ctx())
	return goTo(at("safety")), err
}

func askExamine(v *visit) (*question, error) {
	name := v.r.PathValue("node")
	return &question{
		Title: v.T("Examine %s?", name), Text: []string{v.T("It checks its disk, clock, certificates and ports, and the way to the others. That takes some ten seconds and disturbs nobody.")},
		Command: command("usher", "node", "doctor", name), Do: v.T("Examine it"), Back: at("nodes", name),
	}, nil
}

func examine(v *visit, _ url.Values) (*sheet, error) {
	name := v.r.PathValue("node")
	found, err := v.api.DoctorOf(v.ctx(), name)
	if err != nil {
		return nil, err
	}
	t := table{Title: v.T("Checks"), Of: v.T("Check"), Head: []string{v.T("Verdict"), v.T("Found")}}
	marks := map[api.Verdict]mark{
		api.VerdictOK: {"", "ok", v.T("well")}, api.VerdictWarning: {"warn", "warn", v.T("look")}, api.VerdictFailed: {"bad", "bad", v.T("failed")}, api.VerdictSkipped: {"", "off", v.T("skipped")},
	}
	order := []api.Verdict{api.VerdictFailed, api.VerdictWarning, api.VerdictOK, api.VerdictSkipped}
	slices.SortStableFunc(found.Checks, func(a, b api.Line) int { return slices.Index(order, a.Verdict) - slices.Index(order, b.Verdict) })
	for _, c := range found.Checks {
		t.Rows = append(t.Rows, row{Name: c.Check, Wants: c.Verdict == api.VerdictFailed, Cells: []cell{{Mark: marks[c.Verdict]}, {Text: c.Seen, More: c.Next}}})
	}
	s := &sheet{Title: v.T("%s is well", name), Up: &link{name, at("nodes", name)}}
	if n := api.Tally(found.Checks); n[api.VerdictFailed]+n[api.VerdictWarning] > 0 {
		s.Title = v.T("%s: %d failed, %d to look at", name, n[api.VerdictFailed], n[api.VerdictWarning])
	}
	return v.tables(s, t), nil
}
