package projection

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"

	"github.com/ushercluster/usher/agent/auth/forwardauth"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/user"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
)

const (
	noticeUsers    = "users"
	noticeUserKeys = "user keys"
	noticeIdentity = "identity headers"
	noticeAudience = "token audience"

	identityHeadersKey = string(fsm.DoorIdentityHeaders)

	userSecret = string(fsm.UserJWTSecret)
)

// newUserKeys returns the store of keys that verify users' JWTs.
func (p *Projection) newUserKeys() *user.KeyStore {
	return user.NewKeyStore(guardedClient(p.egress), p.Now, func(err error) {
		// Clear the notice after a success, and also if the key source was unset during the failed download.
		if err == nil || keySource(p.View()) == "" {
			p.Notices.Clear(noticeUserKeys)
			return
		}
		p.Log.Warn().Err(err).Msg("cannot load the JWT keys; the previous ones stay in effect")
		p.Notices.Keep(noticeUserKeys, "users' tokens may be rejected: "+err.Error(), p.Now())
	})
}

// keySource returns the location of the JWT keys, or "" if no application needs them.
func keySource(v fsm.View) string {
	if !usesTokens(v) {
		return ""
	}
	return fsm.UserJWTKeys.In(v)
}

// applyUser applies the settings that determine how users are identified.
func (p *Projection) applyUser(v fsm.View) {
	place := keySource(v)
	sharedSecret := p.applyJWTSecret(v)
	if why := identificationProblem(v, place != "" || sharedSecret); why != "" {
		p.Notices.Keep(noticeUsers, why, p.Now())
	} else {
		p.Notices.Clear(noticeUsers)
	}
	if place == "" { // If a key source is set, the callback in newUserKeys maintains this notice.
		p.Notices.Clear(noticeUserKeys)
	}
	p.warnOfUsers(v)
	p.userKeys.SetSource(place)
	p.identifier.Store(p.newIdentifier(v))
}

// newIdentifier returns an Identifier configured by the settings in v. All applications share the same keys.
func (p *Projection) newIdentifier(v fsm.View) *user.Identifier {
	return user.New(user.Config{
		Token: readsTokens(v), Algorithms: fsm.UserJWTAlgorithms.In(v), Claim: fsm.UserJWTClaim.In(v),
		Audience: fsm.UserJWTAudience.In(v), Issuer: fsm.UserJWTIssuer.In(v), IgnoreCase: fsm.UserIgnoreCase.In(v),
		OnOtherAudience: func(named []string) {
			text := fmt.Sprintf("a user's token was refused because its audience is %.128q; check user.jwt_audience", strings.Join(named, ", "))
			p.Notices.Set(noticeAudience, text, p.Now())
		},
	}, p.userKeys, p.Now)
}

// appView is a view with one application's settings.
type appView struct {
	fsm.View
	of string // " of application NAME" for messages; empty for the default application

	hasAnyHost bool
}

// appViews returns a view for each application, starting with the default one.
func appViews(v fsm.View) []appView {
	out := []appView{{View: v}}
	for _, a := range v.Applications() {
		out = append(out, appView{v.For(a), " of application " + a.Name, a.HasAnyHost()})
	}
	return out
}

// usesTokens reports whether any application accepts JWTs.
func usesTokens(v fsm.View) bool {
	return slices.ContainsFunc(appViews(v), func(own appView) bool { return readsTokens(own.View) })
}

// readsTokens reports whether the application whose view is v accepts JWTs.
func readsTokens(v fsm.View) bool {
	return fsm.UserSource.In(v) == fsm.SourceJWT || takesSignedTokens(v)
}

// identificationProblem describes the first application that is configured to identify users but cannot, or returns "". keys
// reports whether JWT keys are configured.
func identificationProblem(v fsm.View, keys bool) string {
	for _, own := range appViews(v) {
		switch source := fsm.UserSource.In(own.View); {
		case source == fsm.SourceJWT && !keys:
			return "user.source" + own.of + " is jwt, but neither user.jwt_keys nor user.jwt_secret is set, so every token is rejected"
		case wantsSignedTokens(own.View) && (!keys || !takesSignedTokens(own.View)):
			return "sign_in.jwt" + own.of +
				" is true, but user.jwt_keys, user.jwt_issuer or user.jwt_audience is not set, so programs cannot authenticate with a JWT"
		case source == fsm.SourceHeader && len(fsm.DoorTrustedNetworks.In(own.View)) == 0:
			return "user.source" + own.of +
				" is header, but door.trusted_networks is empty, so the header is ignored and no user is identified"
		}
		if why := forwardAuthProblem(own); why != "" {
			return why
		}
	}
	return ""
}

// Warning describes a configuration that works but that an operator should review.
type Warning struct {
	About string
	Seen  string
	Next  string // what to do
}

// UserWarnings returns warnings about how doors and engines recognize a user.
func UserWarnings(v fsm.View) []Warning {
	var out []Warning
	// usher init sets door.identity_headers, so a cluster without it is older than the setting and still passes all identity
	// headers on.
	if v.SettingRow(identityHeadersKey) == nil && len(fsm.DoorTrustedNetworks.In(v)) > 0 {
		out = append(out, Warning{
			noticeIdentity,
			"all identity headers from door.trusted_networks, such as Remote-User, reach the engines, even if a user forged one and " +
				"the proxy passed it on",
			"set door.identity_headers to the headers that your proxies set themselves, or to * if they remove all others",
		})
	}
	return slices.Concat(out, assertionWarning(v), senseWarning(v))
}

// warnOfUsers shows UserWarnings in the node's status.
func (p *Projection) warnOfUsers(v fsm.View) {
	warnings := UserWarnings(v)
	for _, about := range []string{noticeIdentity, noticeAssertion, noticeSenseScope} {
		at := slices.IndexFunc(warnings, func(w Warning) bool { return w.About == about })
		if at < 0 {
			p.Notices.Clear(about)
			continue
		}
		p.Notices.Keep(about, warnings[at].Seen+": "+warnings[at].Next, p.Now())
	}
}

// identityHeaders converts the list of identity headers that trusted networks may send to engines.
func identityHeaders(list []string) door.IdentitySettings {
	s := door.IdentityHeaders(slices.DeleteFunc(slices.Clone(list), func(name string) bool { return name == "*" })...)
	s.Trusted = slices.Contains(list, "*")
	return s
}

// applyJWTSecret passes user.jwt_secret to the JWT key store, and reports whether the setting is set.
func (p *Projection) applyJWTSecret(v fsm.View) bool {
	var secret []byte
	isSet := fsm.UserJWTSecret.In(v) != ""
	if isSet {
		var err error
		if secret, err = p.vault.Secret(v, fsm.SettingSecret(userSecret)); err != nil {
			p.Log.Warn().Err(err).Msg("cannot decrypt the JWT secret yet")
			// Try again at the next change of the state. The old secret is dropped now, because it may have leaked.
			p.inputs.applied = false
		}
	}
	if err := p.userKeys.SetSecret(secret); err != nil {
		p.Log.Error().Func(logs.Notify("JWT secret")).Err(err).Msg("cannot use the JWT secret")
		_ = p.userKeys.SetSecret(nil) // removing it cannot fail
	}
	return isSet
}

// Identify implements door.Identify.
func (p *Projection) Identify(value string) (string, time.Time, error) {
	i := p.identifier.Load()
	if i == nil {
		return "", time.Time{}, nil
	}
	return i.Name(value)
}

// checkUserSetting validates the settings that determine how users are identified. It ignores other keys.
func checkUserSetting(key, value string) error {
	switch key {
	case userSecret:
		return user.CheckSecret([]byte(value))
	case string(fsm.UserHeader), string(fsm.UserJWTHeader):
		if !httpguts.ValidHeaderFieldName(value) || strings.Contains(value, "_") {
			return fmt.Errorf("%.64q is not a valid header name, or contains an underscore; headers with underscores are removed from requests", value)
		}
		if slices.Contains(reservedHeaders(), strings.ToLower(value)) || strings.HasPrefix(strings.ToLower(value), "x-usher-") {
			return fmt.Errorf("the header %s is reserved; use another one", value)
		}
		if key == string(fsm.UserHeader) && strings.EqualFold(value, "Authorization") {
			return errors.New("the Authorization header comes from users and cannot be trusted; use another header, or set user.source to jwt")
		}
	case string(fsm.DoorClientKeyHeader): // an unusable name would otherwise be accepted and never identify a client
		if value != "" && !httpguts.ValidHeaderFieldName(value) || strings.EqualFold(value, "Host") {
			return fmt.Errorf("%.64q is not a header name that can identify a client", value)
		}
	case identityHeadersKey:
		for name := range strings.SplitSeq(value, ",") {
			if name != "" && name != "*" && !httpguts.ValidHeaderFieldName(name) {
				return fmt.Errorf("%.64q is not a valid header name", name)
			}
			if slices.Contains(reservedHeaders(), strings.ToLower(name)) || strings.EqualFold(name, "Authorization") {
				return fmt.Errorf("the header %s is reserved and cannot identify a user", name)
			}
		}
	case string(fsm.UserJWTCookie):
		if value != "" && !httpguts.ValidHeaderFieldName(value) {
			return fmt.Errorf("%.64q is not a valid cookie name", value)
		}
	case string(fsm.UserJWTClaim):
		if value == "" {
			return errors.New("specify the claim that contains the user name, such as sub")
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
				return fmt.Errorf("%.64q is not a valid host; use a name such as reports.example.com or *.example.com, without https:// or a port", host)
			}
		}
	case string(fsm.UserJWTKeys):
		if value != "" {
			return user.CheckSource(value)
		}
	case string(fsm.UserJWTAlgorithms):
		for a := range strings.SplitSeq(value, ",") {
			if !slices.Contains([]string{user.ES256, user.EdDSA, user.HS256, user.RS256}, a) {
				return fmt.Errorf("%.16q is not a supported algorithm; use ES256, EdDSA, HS256 or RS256, separated by commas", a)
			}
		}
	}
	return nil
}

// reservedHeaders returns the headers that cannot identify a user, because they are used for framing, routing or connection
// management.
func reservedHeaders() []string {
	return []string{
		"host", "cookie", "connection", "content-length", "content-type", "transfer-encoding", "te", "trailer", "upgrade", "expect",
		"keep-alive", "proxy-connection", "x-forwarded-for", "x-forwarded-proto", "x-forwarded-host",
		"x-real-ip", "forwarded", "x-request-id",
	}
}

const (
	forwardURL   = string(fsm.UserForwardURL)
	forwardHosts = string(fsm.UserForwardHosts)
)

// usesForwardAuth reports whether the settings in v enable forward auth.
func usesForwardAuth(v fsm.View) bool { return fsm.UserSource.In(v) == fsm.SourceForwardAuth }

// forwardAuthSettings returns the door settings for the forward-auth service configured in v.
func (p *Projection) forwardAuthSettings(v fsm.View) door.UserSettings {
	names := user.New(user.Config{IgnoreCase: fsm.UserIgnoreCase.In(v)}, nil, p.Now)
	s := forwardauth.New(forwardauth.Config{
		URL: fsm.UserForwardURL.In(v), User: fsm.UserForwardUserHeader.In(v), Groups: fsm.UserForwardGroupsHeader.In(v),
		Separator: fsm.UserForwardGroupsSeparator.In(v), Copy: fsm.UserForwardHeaders.In(v), Timeout: fsm.UserForwardTimeout.In(v),
		Name: func(value string) (string, error) {
			name, _, err := names.Name(value)
			return name, err
		},
	}, p.services)
	return door.UserService(s, lowerAll(fsm.UserForwardHosts.In(v)))
}

// forwardAuthProblem returns why an application that uses forward auth rejects all users, or "" if its configuration is complete.
func forwardAuthProblem(own appView) string {
	switch {
	case !usesForwardAuth(own.View):
	case fsm.UserForwardURL.In(own.View) == "":
		return "user.source" + own.of + " is forward-auth, but " + forwardURL + " is not set, so all users are rejected"
	case own.of == "" && len(fsm.UserForwardHosts.In(own.View)) == 0:
		return "user.source is forward-auth, but " + forwardHosts + " is empty, so the default application rejects all users"
	case own.hasAnyHost && len(fsm.UserForwardHosts.In(own.View)) == 0:
		return "user.source" + own.of + " is forward-auth, but " + forwardHosts + " is empty, so its host * rejects all users"
	}
	return ""
}

// checkForwardAuthSetting validates the syntax of the forward-auth settings. It ignores other keys.
func checkForwardAuthSetting(key, value string) error {
	if value == "" {
		return nil
	}
	switch key {
	case forwardURL:
		return forwardauth.CheckURL(value)
	case forwardHosts:
		return checkUserSetting(signInHosts, value)
	case string(fsm.UserForwardUserHeader), string(fsm.UserForwardGroupsHeader):
		return checkForwardAuthHeader(value)
	case string(fsm.UserForwardHeaders):
		var errs []error
		for name := range strings.SplitSeq(value, ",") {
			errs = append(errs, checkForwardAuthHeader(name))
		}
		return errors.Join(errs...)
	}
	return nil
}

// checkForwardAuthHeader returns an error if a forward-auth service may not use the header to describe users.
func checkForwardAuthHeader(name string) error {
	lower := strings.ToLower(name)
	if slices.Contains([]string{"set-cookie", "content-encoding", "x-forwarded-prefix"}, lower) ||
		strings.HasPrefix(lower, "sec-websocket-") || strings.HasPrefix(lower, "proxy-") {
		return fmt.Errorf("the header %s is reserved; use another one", name)
	}
	// Apply the rules of user.jwt_header, because they allow Authorization too.
	return checkUserSetting(string(fsm.UserJWTHeader), name)
}

// takesSignedTokens reports whether programs may authenticate with a JWT to an application that requires sign-in. Issuer and
// audience are required. Without them, a token that is meant for another service, but names none, would be accepted.
func takesSignedTokens(v fsm.View) bool {
	return wantsSignedTokens(v) && fsm.UserJWTIssuer.In(v) != "" && fsm.UserJWTAudience.In(v) != ""
}

// JWTIssuers returns the sorted issuers whose tokens some application accepts instead of a sign-in.
func JWTIssuers(v fsm.View) (issuers []string) {
	for _, a := range v.ApplicationsAndDefault() {
		if own := v.For(a); takesSignedTokens(own) {
			issuers = append(issuers, fsm.UserJWTIssuer.In(own))
		}
	}
	slices.Sort(issuers)
	return slices.Compact(issuers)
}

func wantsSignedTokens(v fsm.View) bool { return signsIn(v) && fsm.SignInJWT.In(v) }

// programsOf returns the function that authenticates programs' tokens for an application (nil for the default one). v must be the
// application's view.
func (p *Projection) programsOf(v fsm.View, a *fsm.Application) signin.Programs {
	application, ignoreCase := fsm.DefaultApplication, fsm.UserIgnoreCase.In(v)
	if a != nil {
		application = a.Name
	}
	var signed *user.Identifier
	if takesSignedTokens(v) {
		signed = p.newIdentifier(v)
	}
	return func(token string) (*signin.Program, error) {
		// A JWT has three parts, which are separated by dots. Anything else is checked as a user token.
		if signed != nil && strings.Count(token, ".") == 2 {
			return signedProgram(signed, token)
		}
		k, err := checkUserToken(p.View(), token, application, p.Now())
		if err != nil {
			return nil, err
		}
		out := &signin.Program{ID: tokenNumber(k), User: user.Canonical(k.User, ignoreCase), Until: k.Expires.Time()}
		for _, g := range k.Groups {
			out.Groups = append(out.Groups, grant.Group(g))
		}
		return out, nil
	}
}

// checkUserToken returns the row of a user token if the token is valid for the application.
func checkUserToken(v fsm.View, token, application string, now time.Time) (*fsm.UserToken, error) {
	id, hash, err := pki.ParseUserToken(token)
	if err != nil {
		return nil, err
	}
	switch k := v.UserToken(id); {
	case k == nil || subtle.ConstantTimeCompare(k.Hash, hash[:]) != 1:
		return nil, errors.New("it is unknown to this cluster")
	case k.Revoked != 0:
		return nil, errors.New("it was revoked")
	case grant.IsDisabled(v, k.User):
		return nil, errors.New("its user is disabled")
	case !now.Before(k.Expires.Time()):
		return nil, errors.New("it has expired")
	case k.Application != application:
		return nil, fmt.Errorf("it is for application %s, not %s", k.Application, application)
	default:
		return k, nil
	}
}

// tokenNumber returns the number that identifies a user token in place of a sign-in cookie ID.
func tokenNumber(k *fsm.UserToken) uint64 { return binary.BigEndian.Uint64(k.Hash) | 1 }

// signedProgram authenticates a program by its JWT. The ID depends only on the user name, so the program keeps its session when it
// gets a new token.
func signedProgram(by *user.Identifier, token string) (*signin.Program, error) {
	name, until, err := by.Name("Bearer " + token)
	if err != nil {
		return nil, err
	}
	sum := sha256.Sum256([]byte(name))
	return &signin.Program{ID: binary.BigEndian.Uint64(sum[:]) | 1, User: name, Until: until}, nil
}
