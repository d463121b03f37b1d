package projection

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/auth/assertion"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/fsm"
)

const noticeAssertion = "users at engines"

// assertionKeyDelay is how long a new key is published before it is used for signing, in addition to vault.CookieKeyDelay. Grafana
// fetches keys only once an hour.
const assertionKeyDelay = time.Hour

// assertionInputs holds the inputs from which the keys that sign identity assertions were last built.
type assertionInputs struct {
	rows     []*fsm.Secret
	dataKeys []*fsm.DataKey
	signs    uint64
}

// assertionSettings returns how the user's identity is passed to an application's engines. v must be the application's view.
// Configuration errors are reported by UserWarnings.
func (p *Projection) assertionSettings(v fsm.View, application string) door.AssertionSettings {
	c, err := assertion.In(v, application)
	if len(c.Headers) == 0 {
		return door.AssertionSettings{}
	}
	w := assertion.NewWriter(c, p.assertionKeys.Load, p.Now)
	// Warn of users without a name only if the configuration is valid. Otherwise no user has a name, and UserWarnings reports the
	// cause.
	if err == nil {
		w.OnUnnamed = func() { p.warnOfUnnamed(application) }
	}
	s := door.Assert(c.Headers, w.Value, w.PublicKeys).ExceptWebSockets(c.InSession)
	if !w.Signs() {
		s = s.Lasting()
	}
	if c.TellsGroups() { // Engines derive roles from groups, so pass only those that an operator has named for this application.
		own := grant.Groups(v.GrantsOf(application))
		for _, name := range fsm.EngineIdentityGroups.In(v) {
			own[grant.Group(name)] = true
		}
		s = s.WithGroups(slices.Sorted(maps.Keys(own)))
	}
	return s
}

// warnOfUnnamed reports that a user's name lacks a part that an application's template needs. Only a request can reveal that, because
// the names come from the identity provider.
func (p *Projection) warnOfUnnamed(application string) {
	change := "usher application set " + application + " --identity-name"
	if application == fsm.DefaultApplication {
		change = "usher setting set engine.identity_name"
	}
	about := noticeAssertion + " of " + application
	p.unnamed.Store(about, nil)
	p.Notices.Keep(about, "engines of application "+application+" do not receive the identity of users whose name is not of the form "+
		`DOMAIN\name or name@domain: give the domain, as in `+change+` 'CORP\{name}'`, p.Now())
}

// clearUnnamed withdraws the warnings of warnOfUnnamed after a change of the settings. If the change has not helped, the next such user
// raises them again.
func (p *Projection) clearUnnamed() {
	for about := range p.unnamed.Range {
		p.unnamed.Delete(about)
		p.Notices.Clear(about.(string))
	}
}

// assertionProblem returns why an application's engines receive no user identity although they are configured to, or "".
func assertionProblem(v fsm.View, application string) string {
	c, err := assertion.In(v, application)
	switch {
	case err != nil:
		return err.Error()
	// Report nothing for engines with the preset for apps, which configures an identity in advance in case users sign in later.
	case v.ApplicationKind() == fsm.ServesApps:
	case len(c.Headers) > 0 && fsm.UserSource.In(v) == fsm.SourceNone:
		return "user.source is none, so all users are anonymous"
	}
	return ""
}

// assertionWarning returns a warning for the first application that has an assertionProblem.
func assertionWarning(v fsm.View) []Warning {
	warn := func(v fsm.View, application string) []Warning {
		problem := assertionProblem(v, application)
		if problem == "" {
			return nil
		}
		return []Warning{{
			noticeAssertion, "engines of application " + application + " do not receive the user's identity: " + problem,
			"correct that setting, or set engine.identity to none",
		}}
	}
	if w := warn(v.For(nil), fsm.DefaultApplication); w != nil {
		return w
	}
	for _, a := range v.Applications() {
		if w := warn(v.For(a), a.Name); w != nil {
			return w
		}
	}
	return nil
}

// checkAssertionSetting validates the syntax of the engine.identity_* settings. It ignores other keys.
func checkAssertionSetting(key, value string) error {
	list := strings.FieldsFunc(value, func(r rune) bool { return r == ',' })
	switch key {
	case string(fsm.EngineIdentityHeaders):
		for _, name := range list {
			if err := checkUserSetting(string(fsm.UserHeader), name); err != nil {
				return err
			}
		}
	case string(fsm.EngineIdentityName):
		if value != "" {
			_, err := assertion.ParseNaming(value, nil)
			return err
		}
	case string(fsm.EngineIdentityDomains):
		_, err := assertion.ParseNaming("{user}", list)
		return err
	}
	return nil
}

// refreshAssertionKeys decrypts the keys that sign identity assertions, if they have changed.
func (p *Projection) refreshAssertionKeys(v fsm.View) {
	ring, certified := v.Secrets(vault.AssertionKeyPrefix), v.Secrets(vault.AssertionCertificatePrefix)
	signs := vault.SealingKey(vault.CookieKeys(ring), fsm.StampOf(p.Now().Add(-assertionKeyDelay)))
	in := assertionInputs{slices.Concat(ring, certified), v.DataKeys(), signs}
	if old := p.inputs.assertion; slices.Equal(in.rows, old.rows) && slices.Equal(in.dataKeys, old.dataKeys) && in.signs == old.signs {
		return
	}
	p.inputs.assertion = in
	keys := &assertion.Keys{Certificates: map[uint64]*assertion.Key{}}
	for _, k := range vault.CookieKeys(certified) {
		parse := func(b []byte) (*assertion.Key, error) { return assertion.ParseCertified(b, k.Number) }
		if key := p.openAssertionKey(v, k.Name, parse); key != nil {
			keys.Certificates[k.Number] = key
		}
	}
	for _, k := range vault.CookieKeys(ring) {
		key := p.openAssertionKey(v, k.Name, assertion.ParseKey)
		switch {
		case key == nil:
			// The key that signs comes first in the ring.
		case k.Number == signs:
			keys.Ring = slices.Insert(keys.Ring, 0, key)
		default:
			keys.Ring = append(keys.Ring, key)
		}
	}
	p.assertionKeys.Store(keys)
}

// openAssertionKey decrypts and parses a key. It returns nil on failure, which is normal on a node that has just joined and is
// still waiting for its data key.
func (p *Projection) openAssertionKey(v fsm.View, name string, parse func([]byte) (*assertion.Key, error)) *assertion.Key {
	plain, err := p.vault.Secret(v, name)
	if err == nil {
		var key *assertion.Key
		if key, err = parse(plain); err == nil {
			return key
		}
	}
	p.Log.Warn().Err(err).Str("secret", name).Msg("cannot decrypt a key for signing user identities yet")
	return nil
}
