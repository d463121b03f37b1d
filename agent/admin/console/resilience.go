package console

import (
	"cmp"
	"errors"
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// safety builds the Resilience page, which shows whether the cluster would survive a disk failure.
func safety(v *request) (*pageModel, error) {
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

// survives returns a heading that says how many disk failures the cluster can tolerate. The voters must keep a quorum, and each
// library must keep a complete replica.
func (v *request) survives(libraries []api.Library) *pageModel {
	s := v.Cluster.Servers
	spare := s.Survives
	switch {
	case s.Voters == 1:
		return &pageModel{
			Title: v.T("The cluster would not survive a disk failure"),
			Lead:  v.T("Settings, tasks, licenses and tokens are stored on a single voter. Keep a backup elsewhere, or add two voters."),
		}
	case s.Reachable <= s.Voters/2:
		return &pageModel{
			Title: v.T("The cluster is read-only"),
			Lead: v.T("Too few voters are reachable, and the latest changes may exist only on the unreachable ones. " +
				"Bring them back online."),
		}
	case spare == 0:
		return &pageModel{
			Title: v.T("One disk failure would make the cluster read-only"),
			Lead:  v.T("The remaining voters would not form a quorum. Bring unreachable voters back online, or add a voter."),
		}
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
		return &pageModel{
			Title: v.T("One disk failure could lose files"),
			Lead: v.T("These libraries have fewer than two complete replicas: %s. "+
				"Settings, tasks, licenses and tokens would survive.", v.Some(alone)),
			Buttons: v.buttons(button{Name: v.T("Libraries"), Href: at("libraries"), Page: true, Class: "main"}),
		}
	}
	out := &pageModel{
		Title: v.Count(spare, "The cluster would survive one disk failure", "The cluster would survive %s disk failures"),
		Lead: v.T("Every voter stores the full cluster state: settings, tasks, licenses and tokens. " +
			"Data in the engines' memory is not included."),
	}
	if len(libraries) > 0 {
		out.Lead += " " + v.T("All libraries have enough replicas.")
	}
	return out
}

func (v *request) savedSnapshots() (table, error) {
	t := table{
		Title: v.T("Backups"), Note: v.T("for disaster recovery"), Of: v.T("Saved"), Head: []string{v.T("Node"), v.T("Size"), v.T("File")},
		None: v.T("No backups have been reported. Voters save one every day; also keep a copy outside the cluster."),
		Buttons: v.buttons(button{
			Name: v.T("Download backup"), Href: "/v1/snapshot", Needs: "admin", Page: true, File: v.fileName("backup", ".usher-snapshot"),
		}),
	}
	all, err := v.api.SavedSnapshots(v.ctx(), api.Page(pageSize, ""), api.Soon())
	for _, s := range all.Items {
		file := cell{Text: s.Name, Code: true}
		if s.Libraries != "" {
			file.More = v.T("with libraries: %s", strings.ReplaceAll(s.Libraries, ",", ", "))
		}
		t.Rows = append(t.Rows, row{Name: v.When(s.At), Cells: []cell{{Text: s.Node.Name}, {Text: v.Size(s.Size)}, file}})
	}
	t.Gathered = v.gatheredOf(all)
	// Forget the cached list, because the updates of a page with one slow down as the cluster grows. Only a few nodes contribute to
	// this list.
	v.calls.kept = cachedList{}
	return t, err
}

func (v *request) servers() (table, error) {
	t := table{Title: v.T("Voters"), Of: v.T("Node"), Head: []string{v.T("Voter")}, None: v.T("No entries.")}
	add := func(all []api.Ref, votes string) {
		for _, s := range all {
			t.Rows = append(t.Rows, row{
				Name: s.Name, Href: at("nodes", s.Name), Cells: text(votes),
				Buttons: v.buttons(button{
					Name: v.T("Run diagnostics"), Href: at("nodes", s.Name, "examine"), Needs: "operator", Class: "quiet",
				}),
			})
		}
	}
	add(v.Cluster.Raft.Voters, v.T("yes"))
	if s := v.Cluster.Servers; s.Reachable < s.Voters {
		for i, voter := range v.Cluster.Raft.Voters {
			n, err := v.api.Node(v.ctx(), voter.Name)
			switch p, refused := errors.AsType[*api.Problem](err); {
			// The node has just been removed, so there is no status to add to its row.
			case refused && (p.Code == api.CodeNotFound || p.Code == api.CodeRemoved):
			case err != nil:
				return t, err
			case n.Status != peer.StatusAlive:
				t.Rows[i].More, t.Rows[i].NeedsAttention = v.Reach(n).Text, true
			}
		}
	}
	add(v.Cluster.Raft.Nonvoters[:min(len(v.Cluster.Raft.Nonvoters), pageSize)], v.T("not yet"))
	return t, nil
}

func (v *request) authority(ca api.Authority) table {
	t := table{
		Title: v.T("Certificates"), Note: v.T("renewed automatically"), Of: v.T("Node"), Head: []string{v.T("Expires")},
		None:    v.T("No entries."),
		Buttons: v.buttons(button{Name: v.T("Rotate CA"), Href: at("replace-authority"), Needs: "admin", Off: ca.Phase != "done"}),
	}
	if ca.Phase != "done" {
		t.Note = v.T("CA rotation in progress: %s", ca.Phase)
	}
	if len(ca.Members) > pageSize {
		t.Note += "; " + v.T("showing those that expire first")
		slices.SortFunc(ca.Members, func(a, b api.Certificate) int {
			return cmp.Or(a.Until.Compare(b.Until), cmp.Compare(a.Node.Name, b.Node.Name))
		})
		ca.Members = ca.Members[:pageSize]
	}
	slices.SortFunc(ca.Members, func(a, b api.Certificate) int { return cmp.Compare(a.Node.Name, b.Node.Name) })
	for _, m := range ca.Members {
		t.Rows = append(t.Rows, row{Name: m.Node.Name, Cells: text(v.Day(m.Until))})
	}
	return t
}

func replaceAuthorityDialog(v *request) (*dialog, error) {
	return &dialog{
		Title: v.T("Rotate the certificate authority?"),
		Text: []string{v.T("Rotate the CA if a node that holds its key may have been compromised. Remove that node first. " +
			"Every node gets a new certificate, and sessions continue. The rotation waits for unreachable nodes.")},
		Command: command("usher", "ca", "rotate"), Do: v.T("Rotate"), Danger: true, Back: at("safety"),
	}, nil
}

func replaceAuthority(v *request, _ url.Values) (*pageModel, error) {
	_, err := v.api.RotateCA(v.ctx())
	return redirectTo(at("safety")), err
}

func examineDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("node")
	return &dialog{
		Title: v.T("Run diagnostics on %s?", name),
		Text: []string{v.T("The node checks its disk, clock, certificates, ports and connections to other nodes. " +
			"This takes about ten seconds and does not affect users.")},
		Command: command("usher", "node", "doctor", name), Do: v.T("Run diagnostics"), Back: at("nodes", name),
	}, nil
}

func examine(v *request, _ url.Values) (*pageModel, error) {
	name := v.r.PathValue("node")
	found, err := v.api.DoctorOf(v.ctx(), name)
	if err != nil {
		return nil, err
	}
	t := table{Title: v.T("Checks"), Of: v.T("Check"), Head: []string{v.T("Result"), v.T("Details")}}
	badges := map[api.Verdict]badge{
		api.VerdictOK: {"", "ok", v.T("passed")}, api.VerdictWarning: {"warn", "warn", v.T("warning")},
		api.VerdictFailed: {"bad", "bad", v.T("failed")}, api.VerdictSkipped: {"", "off", v.T("skipped")},
	}
	order := []api.Verdict{api.VerdictFailed, api.VerdictWarning, api.VerdictOK, api.VerdictSkipped}
	slices.SortStableFunc(found.Checks, func(a, b api.Line) int { return slices.Index(order, a.Verdict) - slices.Index(order, b.Verdict) })
	for _, c := range found.Checks {
		t.Rows = append(t.Rows, row{
			Name: c.Check, NeedsAttention: c.Verdict == api.VerdictFailed,
			Cells: []cell{{Badge: badges[c.Verdict]}, {Text: c.Seen, More: c.Next}}, Buttons: v.Advised(c.Actions),
		})
	}
	s := &pageModel{Title: v.T("%s is healthy", name), Up: &link{name, at("nodes", name)}}
	if n := api.Tally(found.Checks); n[api.VerdictFailed]+n[api.VerdictWarning] > 0 {
		s.Title = v.T("Checks on %s: %d failed, %d with warnings", name, n[api.VerdictFailed], n[api.VerdictWarning])
	}
	return v.tables(s, t), nil
}
