package clusterfile

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/access"
	"github.com/ushercluster/usher/agent/admin/alerts"
	"github.com/ushercluster/usher/agent/admin/applications"
	"github.com/ushercluster/usher/agent/admin/cluster"
	"github.com/ushercluster/usher/agent/admin/files"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/sessions"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/yamlfile"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/fsm"
)

// kind describes how one section of the file maps to the state.
type kind struct {
	section   string
	names     func(fsm.View) []string    // lists the stored objects; they are pruned in reverse order
	get       func(fsm.View, string) any // returns an object's entry as converted by untyped, or nil
	put       func(*planner, yamlfile.Pair) error
	remove    func(*planner, string) error
	pruneLast bool // prune this kind after the others, which may refer to its objects

	canonical func(fsm.View, string) string  // optional: the stored spelling of a name
	order     func([]yamlfile.Pair) []string // optional: the order in which entries are planned

	isAutomatic func(fsm.View, string) bool // optional: whether usher has made an object, so that no file is expected to list it
}

// kinds returns all kinds of objects in a cluster file. Each kind comes after the kinds that its objects can refer to.
func kinds() []kind {
	return []kind{{
		section: "providers", names: namesOf(fsm.View.Providers, func(r *fsm.Provider) string { return r.Name }),
		get: getter(fsm.View.Provider, providerOf), put: putter(putProvider), pruneLast: true,
		remove: func(p *planner, name string) error { return p.do(&fsm.RemoveProvider{Name: name}) },
	}, {
		section: "libraries", names: namesOf(configuredLibraries, func(r *fsm.Library) string { return r.Name }),
		get: getter(fsm.View.Library, libraryOf), put: putter(putLibrary), remove: removeLibrary, pruneLast: true,
		isAutomatic: func(v fsm.View, name string) bool { return name == api.AppDataLibrary || isByUsher(v.Library(name).By) },
	}, {
		section: "settings", names: settingNames, get: settingOf,
		put: normalized(NormalizeSetting, putter(putSetting)), remove: removeSetting, isAutomatic: isAutomaticSetting,
	}, {
		section: "applications", names: namesOf(fsm.View.Applications, func(r *fsm.Application) string { return r.Name }),
		get: getter(fsm.View.Application, applicationOf), put: normalized(normalizeApplication, putter(putApplication)),
		remove: func(p *planner, name string) error { return p.do(&fsm.RemoveApplication{Name: name}) },
	}, {
		section: "users", names: namesOf(fsm.View.Users, func(r *fsm.User) string { return r.Name }),
		get: getter(fsm.View.User, userOf), put: putter(putUser), canonical: rest.CanonicalUser,
		remove: removeUser,
	}, {
		section: "grants", names: namesOf(fsm.View.Grants, func(r *fsm.Grant) string { return r.Name }),
		get: getter(fsm.View.Grant, grantOf), put: putter(putGrant),
		remove: func(p *planner, name string) error { return p.do(&fsm.RemoveGrant{Name: name}) },
	}, {
		section: "rules", names: namesOf(fsm.View.Rules, func(r *fsm.Rule) string { return r.Name }),
		get: getter(fsm.View.Rule, ruleOf), put: putter(putRule),
		remove: func(p *planner, name string) error { return p.do(&fsm.RemoveRule{Name: name}) },
	}, {
		section: "secrets", names: secretNames, get: secretOf, put: putter(putSecret), pruneLast: true,
		remove: func(p *planner, name string) error { return p.do(&fsm.ForgetTaskSecret{Name: name}) },
	}, {
		section: "tasks", names: taskNames, get: getter(fsm.View.Task, taskOf), put: putter(putTask), order: taskOrder, pruneLast: true,
		canonical: func(_ fsm.View, name string) string { return taskspec.Name(name) },
		remove:    func(p *planner, name string) error { return p.do(&fsm.RemoveTask{Name: name}) },
	}, {
		section: "catalogue", names: namesOf(fsm.View.Catalogue, func(r *fsm.CatalogueEntry) string { return r.Document }),
		get: getter(fsm.View.CatalogueEntry, documentOf), put: putter(putDocument), canonical: rest.DocumentKey,
		remove: func(p *planner, name string) error { return p.do(&fsm.RemoveCatalogueEntry{Document: name}) },
	}, {
		section: "receivers", names: namesOf(fsm.View.Receivers, func(r *fsm.Receiver) string { return r.Name }),
		get: getter(fsm.View.Receiver, receiverOf), put: putter(putReceiver),
		remove: func(p *planner, name string) error { return p.do(&fsm.RemoveReceiver{Name: name}) },
	}, {
		section: "nodes", names: namesOf(fsm.View.Nodes, func(r *fsm.Node) string { return r.Name }),
		get: getter(nodeNamed, func(_ fsm.View, n *fsm.Node) any { return nodeEntry{n.Tags} }), put: putter(putNode),
		remove:      func(*planner, string) error { return nil }, // Nodes are not pruned, so one that joined after the export keeps its tags.
		isAutomatic: func(v fsm.View, name string) bool { return len(nodeNamed(v, name).Tags) == 0 },
	}}
}

// isByUsher reports whether a node or usher init has written a row, rather than a caller of the API.
func isByUsher(actor string) bool {
	return actor == fsm.Actor{}.String() || strings.HasPrefix(actor, "node:")
}

func namesOf[Row any](rows func(fsm.View) []*Row, name func(*Row) string) func(fsm.View) []string {
	return func(v fsm.View) (out []string) {
		for _, row := range rows(v) {
			out = append(out, name(row))
		}
		return out
	}
}

func getter[Row any](find func(fsm.View, string) *Row, entry func(fsm.View, *Row) any) func(fsm.View, string) any {
	return func(v fsm.View, name string) any {
		if row := find(v, name); row != nil {
			return untyped(entry(v, row))
		}
		return nil
	}
}

func putter[Entry any](put func(*planner, string, Entry) error) func(*planner, yamlfile.Pair) error {
	return func(p *planner, e yamlfile.Pair) error {
		if yamlfile.IsNull(e.Value) {
			return rest.Invalid("it has no value", `check the indentation, or write "" or {} for an empty value`)
		}
		var in Entry
		if err := yamlfile.Decode(e.Value, &in, p.current.section+"."+e.Key, taskspec.Zone(e.Value)); err != nil {
			return err
		}
		return put(p, e.Key, in)
	}
}

type providerEntry struct {
	api.ProviderSpec
	Scopes []string `json:"scopes,omitzero"` // keeps an empty list, because an absent one means the default scopes
	Secret string   `json:"secret"`
	Keytab string   `json:"keytab"`
}

func providerOf(v fsm.View, row *fsm.Provider) any {
	out := providerEntry{ProviderSpec: access.ProviderSpec(row), Keytab: referenceIn(v, fsm.ProviderKeytab(row.Name))}
	if row.Kind == fsm.ProviderOIDC {
		out.Scopes = rest.NonNil(row.Scopes)
	}
	if access.SendsSecret(row.Kind) { // A SAML provider's secret is not exported, because it is a key that the cluster generates.
		out.Secret = referenceIn(v, fsm.ProviderSecret(row.Name))
	}
	return out
}

func putProvider(p *planner, name string, in providerEntry) error {
	secret, err := p.providerSecret(name, in)
	if err != nil {
		return err
	}
	in.ProviderSpec.Scopes = in.Scopes
	cmd, err := p.Access.ProviderCommand(p.call, name, api.ProviderChange{ProviderSpec: in.ProviderSpec, Secret: secret})
	if err != nil {
		return err
	}
	if in.Kind == fsm.ProviderSAML && cmd.Sealed != nil {
		p.warn("provider %s gets a new key: give the identity provider the output of usher provider metadata %[1]s", name)
	}
	keys, err := p.keytab(in.Keytab, fsm.ProviderKeytab(name))
	if cmd.NoKeytab = in.Keytab == ""; keys != nil {
		cmd.KeytabKeyID, cmd.Keytab, err = p.Access.Seal(fsm.ProviderKeytab(name), keys)
	}
	if err != nil {
		return err
	}
	return p.do(cmd)
}

func libraryOf(v fsm.View, l *fsm.Library) any {
	keep := new(api.Duration(v.Retention(l).KeepDeleted)) // Even 0 is listed, because a new library has another default.
	return api.LibrarySpec{
		Mode: l.Mode, Copies: &l.Copies, Least: &l.Least, Quota: l.Quota, Tags: l.Nodes, Ignore: l.Ignore,
		OneWriter: v.OneWriterPatterns(l.ID()), KeepDeleted: keep,
	}
}

type libraryEntry struct {
	api.LibrarySpec
	Quota yamlfile.Size `json:"quota"` // accepts a unit, as --quota does
}

func putLibrary(p *planner, name string, in libraryEntry) error {
	in.LibrarySpec.Quota = int64(in.Quota)
	return p.do(files.LibraryCommand(name, in.LibrarySpec, 0))
}

func removeLibrary(p *planner, name string) error {
	if p.before.Library(name).Rows > 0 { // Keep a library with files, because applying the old cluster file would not restore them.
		p.warn("library %s is not pruned, because it has files: remove it with usher library remove", name)
		return nil
	}
	return p.do(&fsm.RemoveLibrary{Name: name})
}

// The first grant sets sign_in.access to granted. A cluster file must mean the same before and after that happens. Therefore a file
// that omits the setting keeps the value granted, and an export includes the setting wherever there are grants.
const signInAccess = string(fsm.SignInAccess)

func hasGrants(v fsm.View, application string) bool { return len(v.GrantsOf(application)) > 0 }

func settingNames(v fsm.View) (out []string) {
	for _, s := range fsm.Schema() {
		if settingOf(v, s.Key) != nil {
			out = append(out, s.Key)
		}
	}
	return out
}

func settingOf(v fsm.View, key string) any {
	switch row := v.SettingRow(key); {
	case key == signInAccess && hasGrants(v, fsm.DefaultApplication):
		return v.Access(nil)
	case row == nil || fsm.IsState(key):
		return nil
	case v.Secret(fsm.SettingSecret(key)) != nil:
		return reference(fsm.SettingSecret(key))
	default:
		return row.Value
	}
}

func isAutomaticSetting(v fsm.View, key string) bool {
	row := v.SettingRow(key)
	isByFirstGrant := key == signInAccess && v.Access(nil) == fsm.AccessGranted
	return row == nil || isByUsher(row.By) || isByFirstGrant
}

func putSetting(p *planner, key, value string) error {
	validate := func(key, value string) error { return projection.ValidateSettingIn(p.draft.View(), key, value) }
	switch spec, _ := fsm.SchemaOf(key); {
	case fsm.IsState(key):
		return rest.Invalid("it is runtime state rather than configuration", "remove the line, and use usher setting set")
	case spec.Type == fsm.TypeSecret:
		keyID, sealed, err := p.seal(value, fsm.SettingSecret(key), func(secret string) error { return validate(key, secret) })
		if sealed == nil {
			return err
		}
		return p.do(&fsm.SealSetting{Key: key, KeyID: keyID, Sealed: sealed})
	case strings.HasPrefix(value, referencePrefix) && spec.Key != "":
		return errors.New("this setting is not a secret, so it cannot refer to one")
	}
	if err := (cluster.Deps{ValidateSetting: validate}).CheckSetting(p.call, key, value); err != nil {
		return err
	}
	return p.do(&fsm.SetSetting{Key: key, Value: value})
}

func removeSetting(p *planner, key string) error {
	if key == signInAccess && p.before.Access(nil) == fsm.AccessGranted {
		return nil
	}
	return p.do(&fsm.UnsetSetting{Key: key})
}

func applicationOf(v fsm.View, a *fsm.Application) any {
	out := applications.Spec(a)
	if hasGrants(v, a.Name) {
		out.Settings[signInAccess] = v.Access(a)
	}
	return out
}

type applicationEntry struct {
	api.ApplicationSpec
	Maintenance *string `json:"maintenance"` // if absent, maintenance lasts until an operator ends it
	Seats       *bool   `json:"seats"`       // if absent, ending the use of seats needs consent
}

func putApplication(p *planner, name string, in applicationEntry) error {
	v, row := p.draft.View(), applications.Row(name, in.ApplicationSpec)
	old := v.Application(name)
	stored := cmp.Or(old, &fsm.Application{})

	row.Maintenance = *cmp.Or(in.Maintenance, &stored.Maintenance)
	row.Seats = in.Seats != nil && *in.Seats
	if stored.Seats && in.Seats == nil {
		p.verdict.Widenings = append(p.verdict.Widenings, api.Widening{Text: "application " + name + ": the file omits seats, which admits " +
			"users without a license seat; add seats: true to keep them, or false to end them"})
	}

	if old != nil && v.Access(old) == fsm.AccessGranted && !row.HasSetting(signInAccess) {
		row.Settings = append(row.Settings, fsm.Pair{Key: signInAccess, Value: fsm.AccessGranted})
	}
	if err := projection.ValidateEngineURLs(v, &row); err != nil {
		return err
	}
	if err := p.do(&fsm.PutApplication{Application: row}); err != nil {
		return err
	}
	return projection.ValidateApplicationIn(v, p.draft.View().Application(name))
}

type userEntry struct {
	Groups   []string `json:"groups,omitempty"`
	Password string   `json:"password"`
	Disabled *bool    `json:"disabled"` // if absent, a user whom an operator has disabled stays disabled
}

func userOf(_ fsm.View, u *fsm.User) any {
	out := userEntry{Groups: u.Groups, Password: reference(userSecrets + u.Name)}
	if u.Disabled {
		out.Disabled = &u.Disabled
	}
	return out
}

func putUser(p *planner, name string, in userEntry) error {
	old := p.before.User(name)
	hash, err := p.passwordHash(in.Password, old)
	if err != nil {
		return err
	}

	put := &fsm.PutUser{User: fsm.User{Name: name, Groups: in.Groups, Hash: hash}}
	p.warnings = append(p.warnings, p.leaver(name).SetDisabled(put, in.Disabled)...)
	if !p.in.KeepSecrets { // A restore revokes nothing.
		p.warnings = append(p.warnings, p.leaver(name).DropGroups(put)...)
	}
	p.endedTokens = append(p.endedTokens, access.Affected(put)...)
	return p.do(put)
}

// removeUser prunes a user. Pruning leaves in a section exactly what the file lists, so the sections that the file has stay as written.
func removeUser(p *planner, name string) error {
	isRestore := p.in.KeepSecrets
	remove, effects := p.leaver(name).Removal(access.RemovalScope{Grants: !p.has["grants"], Roles: !p.has["settings"], Tokens: !isRestore})
	p.warnings = append(p.warnings, effects...)
	p.endedTokens = append(p.endedTokens, remove.Tokens...)
	return p.do(remove)
}

func (p *planner) leaver(name string) access.Leaver {
	return access.Leaver{Stored: p.before, Config: p.draft.View(), Name: name, Caller: p.call.Caller, Locale: p.call.Locale()}
}

func grantOf(_ fsm.View, g *fsm.Grant) any {
	return api.GrantSpec{Application: g.Application, Document: g.Document, Path: g.Path, To: rest.NonNil(g.To), Reach: g.Reach}
}

func putGrant(p *planner, name string, in api.GrantSpec) error {
	row, err := access.GrantRow(p.before, name, in)
	if err != nil {
		return err
	}

	// Only the restore of a snapshot sets KeepSecrets. Its grants are not new, so they get no default.
	if p.in.KeepSecrets {
		row.Reach = in.Reach
	}
	return p.do(&fsm.PutGrant{Grant: row})
}

func ruleOf(_ fsm.View, r *fsm.Rule) any {
	return api.RuleSpec{Action: string(r.Action), Resource: r.Resource, Condition: r.Condition, Priority: &r.Priority, Comment: r.Comment}
}

func putRule(p *planner, name string, in api.RuleSpec) error {
	if err := p.ValidateRule(in.Resource, in.Condition); err != nil {
		return err
	}
	return p.do(&fsm.PutRule{Rule: sessions.RuleRow(name, in)})
}

func secretNames(v fsm.View) (out []string) {
	for _, s := range v.Secrets(fsm.TaskSecret("")) {
		out = append(out, strings.TrimPrefix(s.Name, fsm.TaskSecret("")))
	}
	return out
}

func secretOf(v fsm.View, name string) any {
	if ref := referenceIn(v, fsm.TaskSecret(name)); ref != "" {
		return ref
	}
	return nil
}

func putSecret(p *planner, name, ref string) error {
	keyID, sealed, err := p.seal(ref, fsm.TaskSecret(name), func(secret string) error {
		if len(secret) > fsm.MaxSecretBytes || strings.ContainsAny(secret, "\r\n\x00") {
			return fmt.Errorf("a secret must be one line of 1 to %d bytes", fsm.MaxSecretBytes)
		}
		return nil
	})
	if sealed == nil {
		return err
	}
	return p.do(&fsm.SealTaskSecret{Name: name, KeyID: keyID, Sealed: sealed})
}

type taskEntry struct {
	api.TaskSpec
	Paused *bool  `json:"paused"` // if absent, a task that an operator has paused stays paused
	Reason string `json:"reason"`
}

func taskOf(v fsm.View, t *fsm.Task) any {
	out := taskEntry{TaskSpec: taskspec.Of(t, v.TaskFiles(t.Name))}
	if t.Paused {
		out.Paused, out.Reason = &t.Paused, t.Reason
	}
	return out
}

func taskNames(v fsm.View) []string {
	specs := map[string]api.TaskSpec{}
	for _, t := range v.Tasks() {
		if v.RefreshedApp(t.Name) == "" { // An app's task comes and goes with its deployments.
			specs[t.Name] = taskspec.Of(t, nil)
		}
	}
	return taskspec.InOrder(specs)
}

func taskOrder(entries []yamlfile.Pair) []string {
	specs := map[string]api.TaskSpec{}
	for _, e := range entries {
		var in taskEntry
		_ = yamlfile.Decode(e.Value, &in, "", taskspec.Zone(e.Value)) // Ignore an error here, because planning the entry reports it.
		specs[e.Key] = taskspec.WithDefaults(in.TaskSpec)
	}
	return taskspec.InOrder(specs)
}

func putTask(p *planner, name string, in taskEntry) error {
	row, err := taskspec.Row(name, in.TaskSpec)
	if err != nil {
		return err
	}
	old := p.before.Task(name)
	sameCall := old != nil && old.Call.URL == row.Call.URL && slices.Equal(old.Call.Header, row.Call.Header)
	if err := p.ValidateTask(row); err != nil && (!sameCall || !errors.Is(err, taskspec.ErrValueOutsideBody)) {
		return err
	}

	var cmd fsm.Command = &fsm.PutTask{Task: row}
	if writes := taskspec.Writes(in.Writes); len(writes) > 0 {
		cmd = &fsm.PutWritingTask{Task: row, Writes: writes}
	}
	if err := p.do(cmd); err != nil || in.Paused == nil {
		return err
	}
	return p.do(&fsm.PauseTask{Name: name, Paused: *in.Paused, Reason: in.Reason})
}

type documentEntry struct {
	api.CatalogueSpec
	Picture api.Picture `json:"picture,omitempty"`
}

func documentOf(_ fsm.View, e *fsm.CatalogueEntry) any {
	return documentEntry{api.CatalogueSpec{Title: e.Title, Text: e.Text, Category: e.Category, Hidden: e.Hidden}, e.Picture}
}

func putDocument(p *planner, name string, in documentEntry) error {
	return p.do(&fsm.PutCatalogueEntry{Entry: fsm.CatalogueEntry{
		Document: name, Title: in.Title, Text: in.Text, Category: in.Category, Hidden: in.Hidden, Picture: in.Picture,
	}})
}

type receiverEntry struct {
	api.ReceiverSpec
	Address string `json:"address"`
}

func receiverOf(v fsm.View, r *fsm.Receiver) any {
	return receiverEntry{alerts.ReceiverSpec(v, r), reference(fsm.ReceiverSecret(r.Name))}
}

func putReceiver(p *planner, name string, in receiverEntry) error {
	address, err := p.secret("address", in.Address, fsm.ReceiverSecret(name))
	if err != nil {
		return err
	}
	cmd := &fsm.PutReceiver{}
	if cmd.Receiver, err = alerts.ReceiverRow(p.before, name, address, in.ReceiverSpec); err == nil && address != "" {
		cmd.KeyID, cmd.Sealed, err = p.Access.Seal(fsm.ReceiverSecret(name), []byte(address))
	}
	if err != nil {
		return err
	}
	return p.do(cmd)
}

type nodeEntry struct {
	Tags []string `json:"tags,omitempty"`
}

func putNode(p *planner, name string, in nodeEntry) error {
	if n := nodeNamed(p.before, name); n != nil {
		return p.do(&fsm.UpdateNode{ID: n.ID, Tags: new(rest.NonNil(in.Tags))})
	}
	if len(in.Tags) > 0 {
		p.warn("there is no node %.64q: apply the file again after it has joined, to give it its tags", name)
	}
	return nil
}

func nodeNamed(v fsm.View, name string) *fsm.Node {
	for _, n := range v.Nodes() {
		if n.Name == name {
			return n
		}
	}
	return nil
}

// configuredLibraries returns all libraries except the one for archived logs, which the cluster creates itself.
func configuredLibraries(v fsm.View) []*fsm.Library {
	return slices.DeleteFunc(v.Libraries(), func(l *fsm.Library) bool { return l.Mode == fsm.ModeLogs })
}
