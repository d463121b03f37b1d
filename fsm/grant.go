package fsm

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/hashicorp/go-memdb"
	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/ushercluster/usher/fsm/unicode15"
)

// Limits on grants.
const (
	MaxGrants     = 1_000
	maxGranted    = 64 // users and groups per grant
	maxGrantBytes = 256
)

// signInAccess is the key of the setting that decides who may use an application.
const signInAccess = string(SignInAccess)

// AccessGranted is the value of sign_in.access that admits only users named in grants.
const AccessGranted = "granted"

// Values and prefixes of the entries in Grant.To.
const (
	ToSignedIn = "signed-in"
	ToAnyone   = "anyone"
	ToUser     = "user:"
	ToGroup    = "group:"
)

// Values of Grant.Reach.
const (
	ReachPath        = "path"        // the grant opens only its paths
	ReachApplication = "application" // it also opens the addresses that name no document and no granted path
)

// Grant gives users access to documents or paths of an application.
type Grant struct {
	Meta
	Name        string
	Application string   // DefaultApplication, or the name of another one
	Document    string   // document name pattern, without the application prefix
	Path        string   // path pattern; either Document or Path is set
	To          []string // who gets access, sorted; from feature level 16 it may be empty
	By          string   // the actor that wrote the row
	At          Stamp

	// From feature level 14:
	Reach string // only with Path; "" acts like ReachApplication, but no operator has chosen that
}

// CodecEncodeSelf implements codec.Selfer.
func (g *Grant) CodecEncodeSelf(e *codec.Encoder) { packGrown(e, g, "At") }

// CodecDecodeSelf implements codec.Selfer.
func (g *Grant) CodecDecodeSelf(d *codec.Decoder) {
	type plain Grant
	d.MustDecode((*plain)(g))
}

// Grant returns a grant by name, or nil.
func (v View) Grant(name string) *Grant { return get[*Grant](v.txn, tableGrants, name) }

// Grants returns all grants, sorted by name.
func (v View) Grants() []*Grant { return grantsIn(v.txn) }

// GrantsOf returns the grants of one application, sorted by name.
func (v View) GrantsOf(application string) []*Grant {
	return slices.Collect(scan[*Grant](v.txn, tableGrants, indexOwner, application))
}

func grantsIn(txn *memdb.Txn) []*Grant { return all[*Grant](txn, tableGrants) }

// Access returns the effective sign_in.access of an application, which is nil for the default one. Applications inherit the
// cluster's value, except that an inherited AccessGranted becomes ToSignedIn, because grants apply to only one application.
func (v View) Access(a *Application) string {
	access := SignInAccess.In(v.For(a))
	if a == nil || access != AccessGranted {
		return access
	}
	if _, own := ownSetting(a.Settings, signInAccess); own {
		return access
	}
	return ToSignedIn
}

// PutGrant creates or updates a grant. An application's first grant restricts it to the users that its grants name.
type PutGrant struct {
	Grant Grant // Meta, By and At are ignored; Application "" is the default one
	If    Match
}

func (*PutGrant) kind() Kind { return KindPutGrant }
func (c *PutGrant) auditSummary() (string, string) {
	g := &c.Grant
	return g.Name, clip(fmt.Sprintf("application %s, %s, to %s",
		cmp.Or(g.Application, DefaultApplication), g.what(), strings.Join(g.To, ",")), 256)
}

func (c *PutGrant) level() uint32 {
	if c.Grant.Reach != "" {
		return LevelReach
	}
	return 0
}

func (g *Grant) what() string {
	if g.Document != "" {
		return "document " + g.Document
	}
	return "path " + g.Path
}

func (c *PutGrant) apply(t *tx) *Error {
	row := c.Grant
	row.Application = cmp.Or(row.Application, DefaultApplication)
	if levelIn(t.txn) < LevelReach { // Older nodes would not decode the field.
		row.Reach = ""
	}
	if err := row.check(levelIn(t.txn)); err != nil {
		return err
	}
	if row.Application != DefaultApplication && get[*Application](t.txn, tableApplications, row.Application) == nil {
		return refuse(CodeNotFound, "there is no application %q", clip(row.Application, 64))
	}
	old := get[*Grant](t.txn, tableGrants, row.Name)
	var m Meta
	if old != nil {
		m = old.Meta
	} else if count(t.txn, tableGrants) >= MaxGrants {
		return refuse(CodeLimit, "there are %d grants, which is the limit: use patterns and groups to combine some", MaxGrants)
	}
	if err := match(c.If, m, "grant "+row.Name); err != nil {
		return err
	}
	first := !slices.ContainsFunc(grantsIn(t.txn), func(g *Grant) bool { return g.Application == row.Application })
	row.Meta, row.By, row.At = t.changed(m), t.actor.String(), t.now
	t.put(tableGrants, &row)
	if first {
		t.restrictToGrants(row.Application)
	}
	return nil
}

// encodedCharacter matches a percent-encoded character.
var encodedCharacter = regexp.MustCompile(`%(u[0-9A-Fa-f]{2})?[0-9A-Fa-f]{2}`)

func (g *Grant) check(level uint32) *Error {
	if err := checkName("name of a grant", g.Name); err != nil {
		return err
	}
	line := func(s string) bool {
		return s != "" && len(s) <= maxGrantBytes && utf8.ValidString(s) &&
			!strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r == 0x7f })
	}
	switch {
	case (g.Document == "") == (g.Path == ""):
		return refuse(CodeInvalid, "grant %s: specify either a document pattern or a path pattern", g.Name)
	case !line(g.Document + g.Path):
		return refuse(CodeInvalid, "grant %s: a pattern must be one line of 1 to %d bytes, such as Finance*", g.Name, maxGrantBytes)
	case g.Path != "" && (g.Path[0] != '/' || strings.Contains(g.Path, "//") || strings.ContainsAny(g.Path, `;\`)):
		return refuse(CodeInvalid, "grant %s: %q: a path must begin with a slash, such as /reports/*, and must not contain //, ; or \\",
			g.Name, clip(g.Path, 64))
	case encodedCharacter.MatchString(g.Document + g.Path): // the door rejects such names, so the grant would protect nothing
		return refuse(CodeInvalid, "grant %s: %q: do not URL-encode names; for example, use a space instead of %%20",
			g.Name, clip(g.Document+g.Path, 64))
	case g.Reach != "" && g.Reach != ReachPath && g.Reach != ReachApplication:
		return refuse(CodeInvalid, "grant %s: %q is not a reach: use %s or %s", g.Name, clip(g.Reach, 64), ReachPath, ReachApplication)
	case g.Reach != "" && g.Path == "":
		return refuse(CodeInvalid, "grant %s: only a grant for paths has a reach: leave it out", g.Name)
	case len(g.To) == 0 && level < LevelLeavers || len(g.To) > maxGranted:
		return refuse(CodeInvalid, "grant %s: specify who gets access, with 1 to %d entries", g.Name, maxGranted)
	}
	for _, to := range g.To {
		kind, name, _ := strings.Cut(to, ":")
		isEveryone := to == ToSignedIn || to == ToAnyone
		hasKind := kind == "user" || kind == "group"
		isNamed := hasKind && unicode15.TrimSpace(name) != "" && line(to)
		if !isEveryone && !isNamed {
			return refuse(CodeInvalid, "grant %s: %q is not a user or group; use user:NAME, group:NAME, signed-in (all who have "+
				"signed in) or anyone (also without a sign-in)", g.Name, clip(to, 64))
		}
	}
	g.To = sortedUnique(g.To)
	return nil
}

// restrictToGrants restricts an application to the users that its grants name. For the default application this changes the cluster's
// setting, so applications that inherit the setting get an override that preserves their access.
func (t *tx) restrictToGrants(application string) {
	if application != DefaultApplication {
		t.setAccess(get[*Application](t.txn, tableApplications, application), AccessGranted)
		return
	}
	former := SignInAccess.In(viewOf(t.txn))
	if former == AccessGranted {
		return
	}
	for _, a := range applicationsIn(t.txn) {
		// An application that inherited "signed-in" needs no override, because Access treats an inherited "granted" as ToSignedIn.
		if _, own := ownSetting(a.Settings, signInAccess); !own && former != ToSignedIn {
			t.setAccess(a, former)
		}
	}
	t.putSetting(get[*Setting](t.txn, tableSettings, signInAccess), signInAccess, AccessGranted)
}

// setAccess overrides sign_in.access for an application.
func (t *tx) setAccess(a *Application, access string) {
	if own, _ := ownSetting(a.Settings, signInAccess); own == access {
		return
	}
	row := *a
	row.Settings = slices.DeleteFunc(slices.Clone(a.Settings), func(p Pair) bool { return p.Key == signInAccess })
	row.Settings = append(row.Settings, Pair{signInAccess, access})
	slices.SortFunc(row.Settings, func(a, b Pair) int { return strings.Compare(a.Key, b.Key) })
	row.Meta, row.By, row.At = t.changed(a.Meta), t.actor.String(), t.now
	t.put(tableApplications, &row)
}

func (g *Grant) auditFields() []auditField {
	return []auditField{
		{"application", g.Application}, {"document", g.Document}, {"path", g.Path}, {"to", strings.Join(g.To, ",")}, {"reach", g.Reach},
	}
}

var _ auditedRow = (*Grant)(nil)

// RemoveGrant deletes a grant. The application stays restricted to the users that the remaining grants name.
type RemoveGrant struct {
	Name string
	If   Match
}

func (*RemoveGrant) kind() Kind                       { return KindRemoveGrant }
func (c *RemoveGrant) auditSummary() (string, string) { return c.Name, "" }

func (c *RemoveGrant) apply(t *tx) *Error {
	old := get[*Grant](t.txn, tableGrants, c.Name)
	if old == nil {
		return refuse(CodeNotFound, "there is no grant %q", clip(c.Name, 64))
	}
	if err := match(c.If, old.Meta, "grant "+c.Name); err != nil {
		return err
	}
	t.del(tableGrants, old)
	return nil
}

// dropGrantees removes entries from the grants of applications. An emptied grant stays, because it still reserves its path.
func (t *tx) dropGrantees(entries []Pair) {
	for _, old := range grantsIn(t.txn) {
		row := *old
		row.To = slices.DeleteFunc(slices.Clone(old.To), func(to string) bool { return slices.Contains(entries, Pair{old.Application, to}) })
		if len(row.To) < len(old.To) {
			row.Meta, row.By, row.At = t.changed(old.Meta), t.actor.String(), t.now
			t.put(tableGrants, &row)
		}
	}
}

// RemoveAppGrants deletes the grants for an app that was removed. Unlike RemoveGrant, authors may propose it, so it deletes only grants
// for documents, without which no user gains access. From feature level 17, it also deletes the app's secrets, and revokes the API tokens
// that are only for the app, except the proposer's.
type RemoveAppGrants struct {
	App    string
	Grants []string // their names; any that are gone are skipped
}

func (*RemoveAppGrants) kind() Kind { return KindRemoveAppGrants }
func (c *RemoveAppGrants) auditSummary() (string, string) {
	return c.App, clip("grants "+strings.Join(c.Grants, ","), 256)
}

func (c *RemoveAppGrants) apply(t *tx) *Error {
	if c.App == "" {
		return refuse(CodeInvalid, "name the app whose grants end")
	}

	for _, g := range grantsIn(t.txn) {
		if g.Document != "" && slices.Contains(c.Grants, g.Name) {
			t.del(tableGrants, g)
		}
	}
	if levelIn(t.txn) < LevelHolders {
		return nil
	}

	for _, s := range viewOf(t.txn).Secrets(AppSecret(c.App, "")) {
		t.del(tableSecrets, s)
	}
	for _, k := range all[*Token](t.txn, tableTokens) {
		isProposers := t.actor.Kind == ActorToken && t.actor.ID == k.ID
		if k.IsOnlyFor(c.App) && k.usable(t.now) && !isProposers {
			_ = (&RevokeToken{ID: k.ID}).apply(t) // The token exists.
		}
	}
	return nil
}
