package projection

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"

	"github.com/ushercluster/usher/agent/auth/user"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/fsm"
)

const (
	noticeUsers    = "users"
	noticeUserKeys = "user keys"
	noticeIdentity = "identity headers"
	noticeAudience = "token audience"

	identityHeadersKey = "door.identity_headers"

	userSecret = "user.jwt_secret" //nolint:gosec // the setting's name
)

// newUserKeys are the keys that check users' tokens.
func (p *Projection) newUserKeys() *user.KeyStore {
	return user.NewKeyStore(guardedClient(p.egress), p.Now, func(err error) {
		if err == nil || keySource(p.View()) == "" { // the source may have been unset during the download
			p.Notices.Clear(noticeUserKeys)
			return
		}
		p.Log.Warn().Err(err).Msg("keys of users' tokens cannot be read; those read before stay in force")
		p.Notices.Keep(noticeUserKeys, "users may not be known: "+err.Error(), p.Now())
	})
}

// keySource returns where the keys of users' tokens are, or "" if no application needs them.
func keySource(v fsm.View) string {
	if !usesTokens(v) {
		return ""
	}
	return v.Text("user.jwt_keys")
}

// applyUser makes the settings of users felt.
func (p *Projection) applyUser(v fsm.View) {
	place := keySource(v)
	sharedSecret := p.shareSecret(v)
	if why := unknownUsers(v, place != "" || sharedSecret); why != "" {
		p.Notices.Keep(noticeUsers, why, p.Now())
	} else {
		p.Notices.Clear(noticeUsers)
	}
	if place == "" { // else it is up to newUserKeys
		p.Notices.Clear(noticeUserKeys)
	}
	p.warnOfUsers(v)
	p.userKeys.SetSource(place)
	p.identifier.Store(p.newIdentifier(v))
}

// newIdentifier tells users by the settings of v; the keys are the same for all applications.
func (p *Projection) newIdentifier(v fsm.View) *user.Identifier {
	return user.New(user.Config{
		Token: readsTokens(v), Algorithms: v.List("user.jwt_algorithms"), Claim: v.Text("user.jwt_claim"),
		Audience: v.Text("user.jwt_audience"), Issuer: v.Text("user.jwt_issuer"), IgnoreCase: v.Bool("user.ignore_case"),
	}, p.userKeys, p.Now)
}

// ownView is the state as an application has it.
type ownView struct {
	fsm.View
	of string // the application, for texts; "" for the default one
}

// ownViews are those of all applications, first the default one's.
func ownViews(v fsm.View) []ownView {
	out := []ownView{{v, ""}}
	for _, a := range v.Applications() {
		out = append(out, ownView{v.For(a), " of application " + a.Name})
	}
	return out
}

// usesTokens reports whether an application knows its users by tokens.
func usesTokens(v fsm.View) bool {
	return slices.ContainsFunc(ownViews(v), func(own ownView) bool { return readsTokens(own.View) })
}

// readsTokens reports whether one does, whose settings v has.
func readsTokens(v fsm.View) bool { return v.Text("user.source") == "jwt" || takesSignedTokens(v) }

// unknownUsers says which application is to know its users and cannot; "" when each can. keys says that there are some for
// tokens.
func unknownUsers(v fsm.View, keys bool) string {
	for _, own := range ownViews(v) {
		switch source := own.Text("user.source"); {
		case source == "jwt" && !keys:
			return "user.source" + own.of + " is jwt, and neither user.jwt_keys nor user.jwt_secret is set: every token is refused"
		case wantsSignedTokens(own.View) && (!keys || !takesSignedTokens(own.View)):
			return "sign_in.jwt" + own.of + " is on, and one of user.jwt_keys, user.jwt_issuer and user.jwt_audience is not set: no program comes in by a signed token"
		case source == "header" && len(own.List("door.trusted_networks")) == 0:
			return "user.source" + own.of + " is header, and door.trusted_networks is empty: nobody may name users, and nobody is known"
		}
		if why := unaskedService(own); why != "" {
			return why
		}
	}
	return ""
}

// Warning is something in the settings that works, and that an operator should look at.
type Warning struct {
	About string
	Seen  string
	Next  string // what to do
}

// UserWarnings are about whom engines and doors believe to be who.
func UserWarnings(v fsm.View) []Warning {
	var out []Warning
	if v.SettingRow(identityHeadersKey) == nil && len(v.List("door.trusted_networks")) > 0 { // the cluster is older than the setting
		out = append(out, Warning{
			noticeIdentity,
			"engines believe every header from door.trusted_networks that names a user, such as Remote-User, also if the user wrote it and a proxy passed it on",
			"set door.identity_headers to those that your proxies write themselves, or to * if they drop all others",
		})
	}
	for _, own := range ownViews(v) {
		if own.Text("user.source") == "jwt" && own.Text("user.jwt_audience") == "" { // RFC 7519 4.1.3
			out = append(out, Warning{
				noticeAudience, "tokens of users are believed whichever application they are for", "set user.jwt_audience" + own.of + " to the aud that yours has",
			})
			break // one at a time
		}
	}
	return append(out, assertionWarning(v)...)
}

// warnOfUsers shows UserWarnings in the node's status.
func (p *Projection) warnOfUsers(v fsm.View) {
	warnings := UserWarnings(v)
	for _, about := range []string{noticeIdentity, noticeAudience, noticeAssertion} {
		at := slices.IndexFunc(warnings, func(w Warning) bool { return w.About == about })
		if at < 0 {
			p.Notices.Clear(about)
			continue
		}
		p.Notices.Keep(about, warnings[at].Seen+": "+warnings[at].Next, p.Now())
	}
}

// identityHeaders are the fields by which trusted networks may tell engines of users.
func identityHeaders(list []string) door.IdentitySettings {
	s := door.IdentityHeaders(slices.DeleteFunc(slices.Clone(list), func(name string) bool { return name == "*" })...)
	s.Trusted = slices.Contains(list, "*")
	return s
}

// shareSecret gives the keys of users the secret of the settings, and reports whether there is one.
func (p *Projection) shareSecret(v fsm.View) bool {
	var secret []byte
	isSet := v.Text(userSecret) != ""
	if isSet {
		var err error
		if secret, err = p.vault.Secret(v, fsm.SettingSecret(userSecret)); err != nil {
			p.Log.Warn().Err(err).Msg("the secret of users' tokens cannot be opened yet")
			p.inputs.applied = false // with the next change of the state it may; the former one may have leaked, so it goes now
		}
	}
	if err := p.userKeys.SetSecret(secret); err != nil {
		p.Log.Error().Err(err).Msg("the secret of users' tokens cannot be used")
		_ = p.userKeys.SetSecret(nil) // removing it cannot fail
	}
	return isSet
}

// Identify is door.Identify.
func (p *Projection) Identify(value string) (string, time.Time, error) {
	i := p.identifier.Load()
	if i == nil {
		return "", time.Time{}, nil
	}
	return i.Name(value)
}

// checkUserSetting checks what the schema cannot of the settings that say who asks; others are fine.
func checkUserSetting(key, value string) error {
	switch key {
	case userSecret:
		return user.CheckSecret([]byte(value))
	case "user.header", "user.jwt_header":
		if !httpguts.ValidHeaderFieldName(value) || strings.Contains(value, "_") {
			return fmt.Errorf("%.64q is no name of a header, or has an underscore, which is dropped from requests", value)
		}
		if slices.Contains(fieldsOfOthers(), strings.ToLower(value)) || strings.HasPrefix(strings.ToLower(value), "x-usher-") {
			return fmt.Errorf("%s has a meaning of its own: use another header", value)
		}
		if key == "user.header" && strings.EqualFold(value, "Authorization") {
			return errors.New("users send Authorization themselves: use user.source jwt, or another header")
		}
	case "door.client_key_header": // it would be taken, and stand for nobody
		if value != "" && !httpguts.ValidHeaderFieldName(value) || strings.EqualFold(value, "Host") {
			return fmt.Errorf("%.64q is no name of a header that clients can have of their own", value)
		}
	case identityHeadersKey:
		for name := range strings.SplitSeq(value, ",") {
			if name != "" && name != "*" && !httpguts.ValidHeaderFieldName(name) {
				return fmt.Errorf("%.64q is no name of a header", name)
			}
			if slices.Contains(fieldsOfOthers(), strings.ToLower(name)) || strings.EqualFold(name, "Authorization") {
				return fmt.Errorf("%s has a meaning of its own, and names no user", name)
			}
		}
	case "user.jwt_cookie":
		if value != "" && !httpguts.ValidHeaderFieldName(value) {
			return fmt.Errorf("%.64q is no name of a cookie", value)
		}
	case "user.jwt_claim":
		if value == "" {
			return errors.New("name the claim that holds the user's name, such as sub")
		}
	case signInURL:
		if value != "" {
			return checkSignInURL(value)
		}
	case signInConsoles:
		for address := range strings.SplitSeq(value, ",") {
			if err := checkSignInURL(address); address != "" && err != nil {
				return err
			}
		}
	case signInHosts:
		for host := range strings.SplitSeq(value, ",") {
			if host != "" && !fsm.ValidHost(host) {
				return fmt.Errorf("%.64q is no host: write a name such as reports.example.com or *.example.com, without https:// and port", host)
			}
		}
	case "user.jwt_keys":
		if value != "" {
			return user.CheckSource(value)
		}
	case "user.jwt_algorithms":
		for a := range strings.SplitSeq(value, ",") {
			if !slices.Contains([]string{user.ES256, user.EdDSA, user.HS256, user.RS256}, a) {
				return fmt.Errorf("%.16q is no algorithm: use ES256, EdDSA, HS256 and RS256, separated by commas", a)
			}
		}
	}
	return nil
}

// fieldsOfOthers cannot name a user: they frame the request, or are of one connection.
func fieldsOfOthers() []string {
	return []string{
		"host", "cookie", "connection", "content-length", "content-type", "transfer-encoding", "te", "trailer", "upgrade", "expect",
		"keep-alive", "proxy-connection", "x-forwarded-for", "x-forwarded-proto", "x-forwarded-host", "x-real-ip", "forwarded", "x-request-id",
	}
}
