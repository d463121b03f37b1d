package sessions

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/admin/access"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// This file predicts which open pages a change will end, from the state before and after it. The doors make the real decision.

// threat selects the sessions whose pages a change ends.
type threat struct {
	hits    func(api.Session) bool
	certain bool // false if it depends on what only the user's door knows, such as the user's groups
}

// Endings implements rest.Config.Endings. It asks the nodes for their sessions only if the commands can end any.
func (d Deps) Endings(c *rest.Call, before fsm.View, commands []fsm.Command) (out api.Endings) {
	threats := d.threatsOf(c, before, commands)
	if len(threats) == 0 {
		return out
	}
	h, nodes := &handlers{Deps: d}, d.Overview.State(before).SessionNodes()
	q := sessionQuery{FindRequest: rest.FindRequest{PageRequest: rest.PageRequest{Limit: api.MaxPage}}}
	q.OpenPages = true
	for {
		part := h.gather(c, before, nodes, q)
		countEndings(&out, threats, part.Items)
		if part.Next == "" || len(part.Items) == 0 {
			return out
		}
		q.After = rest.SortKey(q.FindRequest, sessionFinder(), part.Items[len(part.Items)-1])
	}
}

// countEndings adds the pages of the sessions that any threat hits.
func countEndings(sum *api.Endings, threats []threat, sessions []api.Session) {
	for _, s := range sessions {
		pages := s.OpenPages()
		if pages == 0 || !slices.ContainsFunc(threats, func(t threat) bool { return t.hits(s) }) {
			continue
		}
		sum.Pages += pages
		sum.AtMost = sum.AtMost || !slices.ContainsFunc(threats, func(t threat) bool { return t.certain && t.hits(s) })
	}
}

// threatsOf returns the ways in which the commands end open pages. It returns none if they will be rejected.
func (d Deps) threatsOf(c *rest.Call, before fsm.View, commands []fsm.Command) (all []threat) {
	var after fsm.View
	var err error
	switch cmd := commands[0].(type) {
	case *fsm.SetNodeState:
		return deadlineThreats(cmd.ID, cmd.Until)
	case *fsm.DrainNode:
		return deadlineThreats(cmd.ID, cmd.Until)
	case *fsm.ImportSettings:
		after, err = before.Preview(cmd)
	default:
		if !slices.ContainsFunc(commands, concernsUsers) {
			return nil
		}
		after, err = stateAfter(before, commands)
	}
	if err != nil {
		return nil
	}

	demoted := slices.DeleteFunc(after.Users(), func(u *fsm.User) bool { return !losesGroup(before.User(u.Name), u) })
	for _, a := range before.ApplicationsAndDefault() {
		name := fsm.ApplicationName(a)
		changes, isKnown := c.AccessChanges[name]
		if !isKnown {
			changes = access.Changes(before, after, name)
		}

		own := slices.Concat(
			signOutThreats(before, after, a), engineThreats(after, a),
			accessThreats(before, after, name, changes, demoted), d.lifeThreats(before, after, name, c.Now()),
		)
		for _, t := range own {
			all = append(all, threat{func(s api.Session) bool {
				return cmp.Or(s.Application, fsm.DefaultApplication) == name && t.hits(s)
			}, t.certain})
		}
	}
	return all
}

// stateAfter tries the commands. A single grant or removed user needs only a preview, which does not copy the tasks and the catalogue.
func stateAfter(v fsm.View, commands []fsm.Command) (fsm.View, error) {
	switch commands[0].(type) {
	case *fsm.PutGrant, *fsm.RemoveGrant, *fsm.RemoveUser:
		if len(commands) == 1 {
			return v.Preview(commands...)
		}
	}
	return v.PreviewTransaction(commands)
}

func concernsUsers(cmd fsm.Command) bool {
	switch cmd.(type) {
	case *fsm.SetSetting, *fsm.UnsetSetting, *fsm.PutApplication, *fsm.RemoveApplication, *fsm.PutProvider, *fsm.PutGrant,
		*fsm.RemoveGrant, *fsm.PutUser, *fsm.RemoveUser, *fsm.UpdateNode, *fsm.ApplyLicense:
		return true
	}
	return false
}

// deadlineThreats covers a drain. Its users may leave before the deadline.
func deadlineThreats(node peer.ID, deadline fsm.Stamp) []threat {
	if deadline == 0 {
		return nil
	}
	return []threat{{func(s api.Session) bool { return s.Node.ID == node && !s.Shared }, false}}
}

// signOutThreats covers the sign-ins that end at an application, which is nil for the default one.
func signOutThreats(before, after fsm.View, a *fsm.Application) []threat {
	provider, now := fsm.SignInProvider.In(before), before.Revision()
	ends := func(user string) bool {
		return after.SignInEnded(provider, user, now) && !before.SignInEnded(provider, user, now)
	}
	endsAny := ends("") || slices.ContainsFunc(after.SignOuts(), func(s *fsm.SignOuts) bool { return s.Before > now })
	if !endsAny || fsm.UserSource.In(before.For(a)) != fsm.SourceSignIn {
		return nil
	}
	return []threat{{func(s api.Session) bool { return s.User != "" && ends(s.User) }, true}}
}

// engineThreats covers the engines that an application defines, if they go or get another URL.
func engineThreats(after fsm.View, a *fsm.Application) (all []threat) {
	if a == nil {
		return nil
	}
	next := after.Application(a.Name)
	for _, n := range after.Nodes() {
		for _, name := range a.EngineNames {
			stays := engine.SameURL(next.EngineURL(name), a.EngineURL(name)) && next.Selects(n)
			if id := peer.MakeEngineID(n.ID, name); !stays && (a.Shares(name) || slices.Contains(n.Engines, name)) {
				all = append(all, threat{func(s api.Session) bool { return s.Engine == id }, true})
			}
		}
	}
	return all
}

// lifeThreats covers the pages that are older than a shortened lifetime. A license or a limit of seats can shorten it too.
func (d Deps) lifeThreats(before, after fsm.View, application string, now time.Time) []threat {
	if d.PageLife == nil {
		return nil
	}
	old := d.PageLife(before, before.Application(application))
	next := d.PageLife(after, after.Application(application))

	// Only a change of these can shorten a lifetime. Without one, the nodes need not be asked for their sessions.
	byDocument := func(v fsm.View) []string { return fsm.SessionMaxLifeByDocument.In(v.For(v.Application(application))) }
	if old(nil) == next(nil) && slices.Equal(byDocument(before), byDocument(after)) {
		return nil
	}

	return []threat{{func(s api.Session) bool {
		life := next(s.Documents)
		return life > 0 && life != old(s.Documents) && now.Sub(s.Created) > life
	}, false}}
}

// accessThreats covers the networks and grants of an application. demoted are the users who lose a group.
func accessThreats(before, after fsm.View, application string, changes []api.AccessChange, demoted []*fsm.User) (all []threat) {
	a := before.Application(application)
	old, next := before.For(a), after.For(after.Application(application))
	if allowed := fsm.DoorAllowNetworks.In(next); len(allowed) > 0 && !slices.Equal(allowed, fsm.DoorAllowNetworks.In(old)) {
		all = append(all, threat{func(s api.Session) bool {
			client, err := netip.ParseAddr(s.Client)
			return err == nil && !slices.ContainsFunc(allowed, func(p netip.Prefix) bool { return p.Contains(client) })
		}, true})
	}
	if after.Access(after.Application(application)) == fsm.AccessGranted {
		for _, u := range demoted {
			all = append(all, refusalThreat(a, "", fsm.ToUser+u.Name))
		}
	}
	for _, change := range changes {
		for _, to := range change.Refuses {
			all = append(all, refusalThreat(a, change.Document, to))
		}
	}
	return all
}

func losesGroup(before, after *fsm.User) bool {
	return before != nil && slices.ContainsFunc(before.Groups, func(group string) bool { return !slices.Contains(after.Groups, group) })
}

// refusalThreat covers an entry of a grant that loses the documents of a pattern, or some addresses if the pattern is "".
func refusalThreat(a *fsm.Application, pattern, to string) threat {
	matches := func(document string) bool {
		return glob.Matches(strings.ToLower(a.DocumentKey(pattern)), strings.ToLower(document))
	}
	return threat{func(s api.Session) bool {
		user, namesUser := strings.CutPrefix(to, fsm.ToUser)
		isUser := to == fsm.ToAnyone || s.User != "" && (!namesUser || user == s.User)
		return isUser && (pattern == "" || pattern == "*" || slices.ContainsFunc(s.Documents, matches))
	}, false}
}
