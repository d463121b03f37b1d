package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

// stepsLevel is the feature level to which upgradeSteps leads. A cluster at that level has been upgraded.
const stepsLevel = 17

// upgradeStep is a row of docs/reference/upgrade-notes.md, with the objects that it concerns in one cluster.
type upgradeStep struct {
	ID      string   `json:"id"`
	Objects []object `json:"objects"`
	Change  string   `json:"change"`
	Next    string   `json:"next"`
}

func (s upgradeStep) names() []string {
	return collect(s.Objects, func(o object) (string, bool) { return o.String(), true })
}

// object is something that a step concerns. A token's name is its ID, so the detail tells people whose it is.
type object struct {
	Name   string `json:"name"`
	Detail string `json:"detail,omitempty"`
}

func (o object) String() string {
	if o.Detail == "" {
		return o.Name
	}
	return o.Name + " (" + o.Detail + ")"
}

// upgradeSteps returns all steps that the API of the previous release can decide, with those for before the upgrade first. Each release
// replaces this table, and the functions that it calls.
func upgradeSteps(f facts) []upgradeStep {
	return []upgradeStep{
		{"program_attempts", f.tasksWith(func(t api.Task) bool { return t.Program != "" && t.Attempts == 3 && t.RetryDelay == 0 }),
			"BEFORE THE UPGRADE: these programs have three attempts, and will get one",
			"if a program is safe to repeat, run usher task set NAME --attempts 4 now, or give it --attempts 3 after the upgrade"},
		{"app_writes", collect(f.warnings, hasSavedFiles),
			"BEFORE THE UPGRADE: these apps have saved files; if those are beside their code, a restart sets them aside for a week",
			"deploy with data: true in usher-app.yaml and upload the files to the data folder, or with data: false if they are disposable"},
		{"request_attempts", f.tasksWith(repeatsRequest),
			"these tasks keep their three attempts, so they may repeat a POST or PATCH",
			"where a repetition does harm, run usher task set NAME --attempts 1"},
		{"undeclared_writes", f.tasksWith(func(t api.Task) bool { return f.isInGroup(t) && len(t.Writes) == 0 }),
			"these programs have no --writes, so they will wait for their group's crashed node, unless after TASK failed starts them",
			"if a program uses no library, run usher task set NAME --writes none"},
		{"shared_node", f.tasksWith(f.mayMeetOtherTag),
			"these direct programs have different tags, and will share a node if any node offers one of each",
			"to keep them apart, use tags on separate nodes"},
		{"other_libraries", f.tasksWith(func(t api.Task) bool { return t.Program != "" && f.hasOutput(t) }),
			"these programs will fail if a published file changes in another library that is not writable; with dependents, any file counts",
			"add such files to the library's --ignore; that flag replaces the list, so repeat its patterns"},
		{"all_of", f.tasksWith(func(t api.Task) bool { return slices.ContainsFunc(t.Triggers, isAllOf) }),
			"these tasks have all-of; if the schedules are staggered and the chain is a round behind, it stays so",
			"if usher task show later names the wrong task under follows, set the order: see docs/reference/tasks.md#task-chains"},
		{"grant_slash", collect(f.grants, endsInSlash),
			"the paths of these grants end in a slash; they keep their effect, but may raise grants_no_effect, and new ones are refused",
			"replace a path such as /hr/ with /hr/* for the folder, or /hr for that one address, also in scripts and cluster files"},
		{"app_tokens", collect(f.tokens.API, isForOneApp),
			"these API tokens are only for one app, and will be revoked when it is removed",
			"add --keep-data to scripts that remove the app and deploy it again"},
		{"token_groups", f.tokensWith(func(token, user []string) []string { return grant.Lost(token, grant.Lost(token, user)) }),
			"these user tokens will lose a group when their local user does",
			"give a program that must keep a group a token under a name of its own"},
		{"token_extra_groups", f.tokensWith(grant.Lost),
			"these user tokens keep groups that their local user lacks",
			"if that is not intended, create another token, and run usher user-token revoke ID"},
		{"join_tokens", f.joinTokens(),
			"these join tokens will end when their creator is removed or disabled",
			"for provisioning, create them as root on a node"},
		{"jwt_streams", collect(f.applications, f.takesJWTFromProxy),
			"the WebSockets of these applications will outlast a proxy's JWT, for sign_in.life",
			"shorten that setting, or use usher user sign-out"},
		{"engine_ca", collect(f.applications, f.hasEngineCA),
			"these applications have --engine-ca; if that is a server's own certificate, the server will be accepted whatever its name",
			"if the name must be checked, give --engine-ca only the certificate of a CA"},
	}
}

// facts is what upgradeSteps knows of a cluster. A list that could not be read is empty.
type facts struct {
	tasks        []api.Task
	libraries    []api.Library
	grants       []api.Grant
	warnings     []api.Warning
	users        []api.User
	tokens       api.HeldTokens // all of the cluster's
	applications []api.Application
	settings     []api.Setting
}

// collect returns what match makes of the items that it accepts.
func collect[T, R any](items []T, match func(T) (R, bool)) (out []R) {
	for _, item := range items {
		if r, ok := match(item); ok {
			out = append(out, r)
		}
	}
	return out
}

func (f facts) tasksWith(match func(api.Task) bool) []object {
	return collect(f.tasks, func(t api.Task) (object, bool) { return object{Name: t.Name}, match(t) })
}

func endsInSlash(g api.Grant) (object, bool) {
	return object{Name: g.Name}, grant.Place{Path: g.Path}.SlashedFolder() != ""
}

func repeatsRequest(t api.Task) bool {
	return t.HTTP != nil && (t.HTTP.Method == "POST" || t.HTTP.Method == "PATCH") && t.Attempts == 3
}

func isAllOf(trigger string) bool { return strings.HasPrefix(trigger, "all-of ") }

// hasOutput reports whether a task declares files in a library that is not writable.
func (f facts) hasOutput(t api.Task) bool {
	return slices.ContainsFunc(f.libraries, func(l api.Library) bool {
		return l.Mode != fsm.ModeFolder && slices.ContainsFunc(t.Writes, func(path string) bool { return strings.HasPrefix(path, l.Name+"/") })
	})
}

// isInGroup reports whether a task is a direct program that shares a node with others like it.
func (f facts) isInGroup(t api.Task) bool {
	isWritable := func(l api.Library) bool { return l.Mode == fsm.ModeFolder && l.Name != api.AppDataLibrary }
	isDirect := t.Program != "" && !slices.Contains(t.Writes, fsm.WritesNothing) && !f.hasOutput(t)
	return isDirect && t.Spread == "" && slices.ContainsFunc(f.libraries, isWritable)
}

func (f facts) mayMeetOtherTag(t api.Task) bool {
	return f.isInGroup(t) && slices.ContainsFunc(f.tasks, func(other api.Task) bool { return other.Tag != t.Tag && f.isInGroup(other) })
}

// hasSavedFiles goes by the warning. An app's trial would be more exact, but it can record a result, which a dry run must not.
func hasSavedFiles(w api.Warning) (object, bool) {
	return object{Name: strings.TrimPrefix(w.Object.Name, api.AppKey(""))}, w.Code == api.WarnAppWrites
}

func isForOneApp(t api.Token) (object, bool) {
	scope := fsm.Token{Documents: t.Documents, Tags: t.Tags, Tasks: t.Tasks}
	isOnlyFor := func(app string) bool { return !strings.ContainsAny(app, "*?") && scope.IsOnlyFor(app) }

	// If the scope has only one app, its name is a part of every pattern, as in apps/NAME/* and apps:NAME.
	parts := strings.FieldsFunc(cmp.Or(t.Documents...), func(r rune) bool { return r == '/' || r == ':' })
	return object{t.ID, t.Name}, api.Lasts(t.State) && slices.ContainsFunc(parts, isOnlyFor)
}

// tokensWith names the tokens of local users for which pick returns any groups, given those of the token and those of its user.
func (f facts) tokensWith(pick func(token, user []string) []string) []object {
	return collect(f.tokens.User, func(t api.UserToken) (object, bool) {
		i := slices.IndexFunc(f.users, func(u api.User) bool { return strings.EqualFold(u.Name, t.User) })
		if i < 0 || !api.Lasts(t.State) {
			return object{}, false
		}

		groups := pick(t.Groups, f.users[i].Groups)
		return object{t.ID, t.User + " in " + strings.Join(groups, " and ")}, len(groups) > 0
	})
}

func (f facts) joinTokens() (out []object) {
	for _, u := range f.users {
		for _, t := range grant.TokensOf(u.Name, f.tokens).Join {
			out = append(out, object{t.ID, "by " + u.Name})
		}
	}
	return out
}

// setting returns an application's own value of a setting, or else the cluster's.
func (f facts) setting[K ~string](a api.Application, key K) string {
	if own, isSet := a.Settings[string(key)]; isSet {
		return own
	}
	return cmp.Or(collect(f.settings, func(s api.Setting) (string, bool) { return s.Value, s.Key == string(key) })...)
}

func (f facts) takesJWTFromProxy(a api.Application) (object, bool) {
	usesHeader := f.setting(a, fsm.UserSource) == fsm.SourceJWT && f.setting(a, fsm.UserJWTCookie) == ""
	isOtherHeader := !strings.EqualFold(f.setting(a, fsm.UserJWTHeader), "Authorization")
	return object{Name: a.Name}, usesHeader && isOtherHeader && f.setting(a, fsm.DoorTrustedNetworks) != ""
}

func (f facts) hasEngineCA(a api.Application) (object, bool) {
	return object{Name: a.Name}, len(a.EngineURLs) > 0 && f.setting(a, fsm.EngineCertificateAuthorities) != ""
}

// upgradeReport lists the steps that concern a cluster. It is what node restart --dry-run prints as JSON.
type upgradeReport struct {
	Upgraded  bool          `json:"upgraded"` // nothing was checked, because the upgrade is complete
	Steps     []upgradeStep `json:"steps"`
	Unchecked []string      `json:"unchecked"` // what could not be read, and why
}

// checkUpgrade finds the steps for a cluster at a feature level. It only reads, and a failure does not stop it, because a token that may
// restart nodes need not have the right to read everything.
func checkUpgrade(c *command.Call, level uint32) *upgradeReport {
	r := &upgradeReport{Upgraded: level >= stepsLevel, Steps: []upgradeStep{}, Unchecked: []string{}}
	if r.Upgraded {
		return r
	}

	f := facts{tasks: r.read(c, "tasks", c.API.Tasks), libraries: r.read(c, "libraries", c.API.Libraries)}
	f.grants, f.users = r.read(c, "grants", c.API.Grants), r.read(c, "local users", c.API.Users)
	f.warnings, f.settings = r.read(c, "warnings about apps", c.API.Warnings), r.read(c, "settings", c.API.Settings)
	f.applications = append(r.read(c, "applications", c.API.Applications), api.Application{Name: fsm.DefaultApplication})
	f.tokens.API, f.tokens.Join = r.read(c, "API tokens", c.API.Tokens), r.read(c, "join tokens", c.API.JoinTokens)
	f.tokens.User = r.read(c, "user tokens", c.API.UserTokens)

	r.Steps = slices.DeleteFunc(upgradeSteps(f), func(s upgradeStep) bool { return len(s.Objects) == 0 })
	return r
}

// read fetches a whole list, or adds it to r.Unchecked.
func (r *upgradeReport) read[T any](c *command.Call, what string, list command.Lister[T]) []T {
	l, err := c.ListAll(list)
	if err != nil {
		r.Unchecked = append(r.Unchecked, "cannot check the "+what+": "+err.Error())
	}
	return l.Items
}

// print shortens no list of names, because the upgrade erases the evidence for some.
func (r *upgradeReport) print(o *output.Printer) {
	if r.Upgraded {
		o.Line("the cluster has been upgraded, so its steps can no longer be listed; see docs/reference/upgrade-notes.md")
		return
	}

	o.Line("found %s for this cluster\n", output.Plural(len(r.Steps), "upgrade step"))
	for _, s := range r.Steps {
		o.Line("%s:\n  %s\n  next: %s\n", s.Change, strings.Join(s.names(), ", "), s.Next)
	}
	o.Warnings(r.Unchecked)
	o.Line("for scripts, cluster files and whatever else this list cannot cover, see docs/reference/upgrade-notes.md")
}

// listUpgradeSteps implements node restart --dry-run. It does not check the installed binaries, so that it works before they are
// installed, and without systemd.
func listUpgradeSteps(c *command.Call) error {
	cluster, err := c.Invoke(c.API.Cluster)
	if err != nil {
		return err
	}

	r := checkUpgrade(c, cluster.FeatureLevel)
	err = c.Print(r, r.print)
	switch {
	case err == nil && cluster.FeatureLevel < fsm.StartLevel:
		return belowStartLevel(cluster.FeatureLevel, nil)
	case err == nil && len(r.Unchecked) > 0:
		return command.NewFailure(command.ExitIncomplete, fmt.Errorf("incomplete: %s", r.Unchecked[0]), "try again as an administrator")
	}
	return err
}
