package clusterfile

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ushercluster/usher/agent/admin/access"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/yamlfile"
	"github.com/ushercluster/usher/fsm"
)

// planner finds the commands that make a state match a file.
type planner struct {
	*handlers
	call   *rest.Call
	in     api.ClusterApply
	before fsm.View
	draft  *fsm.Draft

	has map[string]bool // the file's sections

	commands    []fsm.Command
	warnings    []string
	endedTokens []string          // the IDs of the tokens that the commands revoke, suspend or take groups from
	verdict     safeguard.Verdict // until the commands are judged, only what the file shows and the states do not

	current  object              // the object that is being planned
	replaced map[object][]string // the fields whose secrets get new values
	used     map[string]bool     // the names of the secrets that the file refers to
}

type object struct{ section, name string }

func (h *handlers) newPlanner(c *rest.Call, v fsm.View, in api.ClusterApply) *planner {
	return &planner{handlers: h, call: c, in: in, before: v, draft: v.Draft(), replaced: map[object][]string{}, used: map[string]bool{}}
}

// plan fills p.commands and describes their effect.
func (p *planner) plan() (api.ClusterPlan, error) {
	sections, err := parse(p.in.File)
	if err != nil {
		return api.ClusterPlan{}, err
	}
	p.has = map[string]bool{}
	for _, s := range sections {
		p.has[s.section] = true
	}

	for _, s := range sections {
		if err := p.planSection(s); err != nil {
			return api.ClusterPlan{}, err
		}
	}
	for _, s := range slices.Backward(sections) {
		if err := p.finishSection(s); err != nil {
			return api.ClusterPlan{}, err
		}
	}
	if err := p.closeEngines(); err != nil {
		return api.ClusterPlan{}, err
	}
	final := p.before.Draft() // Start from a new draft, because p.draft also includes the commands that planEntry dropped.
	if err := final.Finish(p.commands); err != nil {
		return api.ClusterPlan{}, err
	}
	after := final.View()
	if err := p.judge(sections, after); err != nil {
		return api.ClusterPlan{}, err
	}

	p.warnOfLockouts(after)
	p.warnOfGrants(after)
	p.warnings = append(p.warnings, access.LossWarnings(p.call.Locale(), p.before, after, p.endedTokens...)...)
	p.warnOfUnusedSecrets()
	return api.ClusterPlan{
		Version: p.before.ConfigurationVersion(), Changes: p.changes(after), Kept: p.kept(sections, after), Widens: p.verdict.Widenings,
		Warnings: p.warnings,
	}, nil
}

func (p *planner) planSection(s section) error {
	v, byName, names := p.draft.View(), map[string]yamlfile.Pair{}, []string(nil)
	for i, e := range s.entries {
		// Normalize the name only if it is not stored as written, because a stored name may predate the settings that ignore case.
		if s.canonical != nil && s.get(v, e.Key) == nil {
			e.Key = s.canonical(v, e.Key)
		}
		if first, twice := byName[e.Key]; twice {
			return p.fault(s, e, fmt.Errorf("it is already defined in line %d", first.Line))
		}
		s.entries[i], byName[e.Key], names = e, e, append(names, e.Key)
	}
	if s.order != nil {
		names = s.order(s.entries)
	}
	if !s.pruneLast {
		if err := p.prune(s); err != nil {
			return err
		}
	}
	for _, name := range names {
		if err := p.planEntry(s, byName[name]); err != nil {
			return err
		}
	}
	return nil
}

// finishSection does what must wait until all sections have been planned. A first grant sets sign_in.access, so the entries that
// can state that setting are planned again.
func (p *planner) finishSection(s section) error {
	if s.pruneLast {
		return p.prune(s)
	}
	if s.section == "users" && p.in.Prune {
		return p.pruneRoles()
	}
	for _, e := range s.entries {
		if s.section == "applications" {
			v := p.draft.View()
			if err := v.CheckOverlap(v.Application(e.Key)); err != nil {
				return p.fault(s, e, err)
			}
		} else if s.section != "settings" || e.Key != signInAccess {
			continue
		}
		if err := p.planEntry(s, e); err != nil {
			return err
		}
	}
	return nil
}

// planEntry adds the commands for one entry. It drops them if they change nothing, because even then they would fill the audit log,
// and some would sign users out.
func (p *planner) planEntry(s section, e yamlfile.Pair) error {
	p.current = object{s.section, e.Key}
	was, planned := s.get(p.draft.View(), e.Key), len(p.commands)
	if err := s.put(p, e); err != nil {
		return p.fault(s, e, err)
	}
	if len(p.replaced[p.current]) == 0 && reflect.DeepEqual(was, s.get(p.draft.View(), e.Key)) {
		p.commands = p.commands[:planned]
	}
	return p.call.Ctx.Err()
}

func (p *planner) prune(s section) error {
	if !p.in.Prune {
		return nil
	}
	for _, name := range slices.Backward(s.omitted(p.draft.View())) {
		if err := s.remove(p, name); err != nil {
			return p.pruneFault(s, name, err)
		}
	}
	return nil
}

func (p *planner) pruneFault(s section, name string, err error) error {
	return &yamlfile.Error{
		Line: s.line, What: fmt.Sprintf("cannot prune %s: %s", strings.TrimSuffix(s.section+"."+name, "."), p.explain(err).Detail),
		Next: "add it to the file, or remove what depends on it",
	}
}

// omitted returns the names of the objects in a state that the section does not list.
func (s section) omitted(v fsm.View) []string {
	listed := map[string]bool{}
	for _, e := range s.entries {
		listed[e.Key] = true
	}
	return slices.DeleteFunc(s.names(v), func(name string) bool { return listed[name] })
}

// kept lists the objects that the file's sections omit and that stay, except those that no operator has defined.
func (p *planner) kept(sections []section, after fsm.View) (out []api.ClusterObject) {
	if p.in.KeepSecrets { // A restore of single objects omits all others on purpose.
		return nil
	}

	for _, s := range sections {
		for _, name := range s.omitted(after) {
			if s.isAutomatic == nil || !s.isAutomatic(after, name) {
				out = append(out, api.ClusterObject{Kind: s.section, Name: name})
			}
		}
	}
	return out
}

// pruneRoles leaves out new roles for local users whom the file does not have. Pruning a user removes the role too, so the next run
// of the same file would add the entry again, and that widens access.
func (p *planner) pruneRoles() error {
	v := p.draft.View()
	entries, _ := grant.Operators(fsm.TextKey(fsm.SignInRoles).In(v)) // The setting has been validated.
	var kept []string
	for _, o := range entries {
		isNew := !slices.Contains(fsm.SignInRoles.In(p.before), o.Text)
		if o.IsLocal && isNew && v.User(o.Name) == nil {
			p.warn("%s does not get the entry %s, because the file has no such user", grant.SettingRoles, o.Text)
		} else {
			kept = append(kept, o.Text)
		}
	}

	switch {
	case len(kept) == len(entries):
		return nil
	case len(kept) == 0 && p.before.SettingRow(grant.SettingRoles) == nil:
		return p.do(&fsm.UnsetSetting{Key: grant.SettingRoles})
	}
	return p.do(&fsm.SetSetting{Key: grant.SettingRoles, Value: strings.Join(kept, ",")})
}

// do applies a command to the draft copy of the state and, if that succeeds, adds the command to the plan.
func (p *planner) do(c fsm.Command) error {
	if err := p.draft.Apply(c); err != nil {
		return err
	}
	p.commands = append(p.commands, c)
	_, err := fsm.Encode(c) // Encoding fails if the command is too large, so the plan reports that before anything is applied.
	return err
}

func (p *planner) warn(format string, args ...any) {
	p.warnings = append(p.warnings, fmt.Sprintf(format, args...))
}

// explain converts an error to a problem, with the text that the API would return for a request that changes a single object.
func (p *planner) explain(err error) *api.Problem {
	if rejected, ok := errors.AsType[*fsm.Error](err); ok {
		return rest.Invalid(p.call.ProblemOf(rejected).Detail, "")
	}
	if problem, ok := errors.AsType[*api.Problem](err); ok {
		return problem
	}
	return rest.Invalid(err.Error(), "")
}

// fault returns err as a *yamlfile.Error that names the entry e and the line of the file that caused the error.
func (p *planner) fault(s section, e yamlfile.Pair, err error) error {
	if located, ok := errors.AsType[*yamlfile.Error](err); ok {
		return located
	}
	why := p.explain(err)
	return &yamlfile.Error{
		Line: cmp.Or(quotedLine(e.Value, why.Detail), e.Line), What: fmt.Sprintf("%s.%.128s: %s", s.section, e.Key, why.Detail),
		Next: cmp.Or(why.Next, "correct the file; nothing was changed"),
	}
}

// quotedLine returns the line of the first value below n that a message quotes, or 0.
func quotedLine(n *yaml.Node, message string) int {
	if n.Value != "" && strings.Contains(message, strconv.Quote(n.Value)) {
		return n.Line
	}
	for _, child := range n.Content {
		if line := quotedLine(child, message); line > 0 {
			return line
		}
	}
	return 0
}

// closeEngines closes the protected engines that applications lose, as the routes for single applications do.
func (p *planner) closeEngines() error {
	patterns, closing := p.call.Trial(p.before, p.draft.View()).EnginesToClose()
	if closing == nil {
		return nil
	}
	p.warn("the engines %s lose their application, and are added to %s", strings.Join(patterns, ", "), fsm.SettingClosed)
	return p.do(closing)
}

func (p *planner) warnOfLockouts(after fsm.View) {
	known := grant.Lockouts(p.before)
	for _, l := range grant.Lockouts(after) {
		if l.NoEngine && len(l.Application.EngineURLs) > 0 { // The nodes start these engines only after the change.
			continue
		}
		if !slices.ContainsFunc(known, func(old grant.Lockout) bool { return old.Text == l.Text }) {
			p.warn("after these changes, %s", l.Text)
		}
	}
}

// warnOfGrants says who will gain or lose access, and warns of grants that will open more, or less, than they seem to.
func (p *planner) warnOfGrants(after fsm.View) {
	p.call.AccessChanges = map[string][]api.AccessChange{}
	for _, o := range grant.Overreaches(after) {
		p.warn("%s; give it reach: path or reach: application", o.Text)
	}
	for _, a := range after.ApplicationsAndDefault() {
		name := fsm.ApplicationName(a)
		before := p.before.Application(name)
		if why := grant.PublicOnly(after, a); why != "" && why != grant.PublicOnly(p.before, before) {
			p.warn("after these changes, %s", why)
		}
		if !hasGrants(p.before, name) && !hasGrants(after, name) {
			continue
		}

		p.warnings = append(p.warnings, access.GrantWarnings(p.before, after, name)...)
		p.call.AccessChanges[name] = access.Changes(p.before, after, name)
		for _, line := range grant.Summary(p.call.AccessChanges[name]) {
			p.warn("application %s: %s", name, line)
		}
	}
}

// changes lists the differences in all kinds, including those that the file changes only indirectly.
func (p *planner) changes(after fsm.View) []api.ClusterChange {
	out := []api.ClusterChange{}
	for _, k := range kinds() {
		for _, name := range union(k.names(p.before), k.names(after)) {
			was, is := k.get(p.before, name), k.get(after, name)
			c := api.ClusterChange{Kind: k.section, Name: name, Action: api.ChangeUpdate, Fields: changedFields("", was, is)}
			for _, field := range p.replaced[object{k.section, name}] {
				c.Fields = append(c.Fields, api.FieldChange{Field: field, Before: "(secret)", After: "(new secret)"})
			}
			switch {
			case was == nil:
				c.Action = api.ChangeAdd
				// Omit the default start of a new task, because it will be the time of the commit, which is not known yet.
				if k.section == "tasks" && after.Task(name).Start.Time().Equal(after.At()) {
					c.Fields = slices.DeleteFunc(c.Fields, func(f api.FieldChange) bool { return f.Field == "start" })
				}
			case is == nil:
				c.Action = api.ChangeRemove
			case len(c.Fields) == 0:
				continue
			}
			out = append(out, c)
		}
	}
	return out
}
