package fsm

import "strings"

// AppSecrets is the prefix of the names under which the secrets of apps are stored.
const AppSecrets = "app/"

// Limits on the secrets of apps. The one for each app keeps a process's environment within the operating system's limit.
const (
	MaxAppSecrets    = 1_000
	MaxSecretsPerApp = 32
)

// AppSecret returns the name under which one of an app's secrets is stored.
func AppSecret(app, variable string) string { return AppSecrets + app + "/" + variable }

// SetAppSecret sets or deletes an environment variable of an app. The node that received the request has sealed the value under the
// name AppSecret(App, Variable).
type SetAppSecret struct {
	App      string
	Variable string
	KeyID    uint64
	Sealed   []byte // empty deletes the secret
	If       Match
}

func (*SetAppSecret) kind() Kind { return KindSetAppSecret }

func (c *SetAppSecret) auditSummary() (string, string) {
	if len(c.Sealed) == 0 {
		return clip(c.App+"/"+c.Variable, MaxNameBytes), "deleted"
	}
	return clip(c.App+"/"+c.Variable, MaxNameBytes), SealedValue
}

func (c *SetAppSecret) apply(t *tx) *Error {
	name := AppSecret(c.App, c.Variable)
	switch {
	case len(name) > MaxNameBytes:
		return refuse(CodeInvalid, "the names of the app and its secret are too long; use a shorter one")
	case c.App == "" || strings.Contains(c.App, "/") || printable(c.App) != c.App:
		return refuse(CodeInvalid, "%q cannot be the name of an app", c.App)
	case !isVariable(c.Variable):
		return refuse(CodeInvalid, "%q cannot be the name of an app's secret; use letters, digits and underscores, as in DB_PASSWORD, "+
			"and do not begin with a digit or USHER_", c.Variable)
	}
	old := get[*Secret](t.txn, tableSecrets, name)
	var m Meta
	if old != nil {
		m = old.Meta
	}
	if err := match(c.If, m, "secret "+c.Variable); err != nil {
		return err
	}
	v := viewOf(t.txn)
	switch {
	case len(c.Sealed) == 0 && old == nil:
		return refuse(CodeNotFound, "app %s has no secret %s", c.App, c.Variable)
	case len(c.Sealed) == 0:
		t.del(tableSecrets, old)
		return nil
	case len(c.Sealed) > MaxSecretBytes+64:
		return refuse(CodeInvalid, "secret %s is longer than %d bytes", c.Variable, MaxSecretBytes)
	case get[*DataKey](t.txn, tableDataKeys, c.KeyID) == nil:
		return refuse(CodeConflict, "data key %d has just been replaced: try again", c.KeyID)
	case old == nil && (len(v.Secrets(AppSecrets)) >= MaxAppSecrets || len(v.Secrets(AppSecret(c.App, ""))) >= MaxSecretsPerApp):
		return refuse(CodeLimit, "an app can have %d secrets, and all apps together %d; remove some", MaxSecretsPerApp, MaxAppSecrets)
	}
	t.putSecret(name, c.KeyID, c.Sealed)
	return nil
}

func isVariable(name string) bool {
	const first = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz_"
	return name != "" && strings.Contains(first, name[:1]) && strings.Trim(name, first+"0123456789") == "" &&
		!strings.HasPrefix(name, "USHER_")
}
