package fsm

import "github.com/hashicorp/go-memdb"

// Limits on grants.
const (
	MaxGrants     = 1_000
	maxGranted    = 64 // users and groups per grant
	maxGrantBytes = 256
)

// signInAccess is the setting that says who may come to an application.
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

// Grant gives users access to documents or paths of an application.
type Grant struct {
	Meta
	Name        string
	Application string   // DefaultApplication, or the name of another one
	Document    string   // document name pattern, without the application prefix
	Path        string   // path pattern; either Document or Path is set
	To          []string // who gets access, sorted
	By          string   // the actor that wrote the row
	At          Stamp
}

// Grant returns a grant by name, or nil.
func (v View) Grant(name string) *Grant { return get[*Grant](v.txn, tableGrants, name) }

// Grants returns all grants, sorted by name.
func (v View) Grants() []*Grant { return grantsIn(v.txn) }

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
