// Package oidctest provides a fake OpenID Connect provider for tests and the demo. It signs users in without a prompt.
package oidctest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"maps"
	"net/http"
	"net/url"
	"sync"
	"time"
)

// Provider is a fake provider. Hold the lock to access its fields.
type Provider struct {
	sync.Mutex
	Issuer   string
	ClientID string
	Secret   string
	Redirect []string // allowed redirect URIs
	Now      func() time.Time

	User   map[string]any                                // claims of the signed-in user; nil simulates a canceled sign-in
	Info   map[string]any                                // claims that only the userinfo endpoint returns
	Change func(header, claims map[string]any)           // if set, modifies ID tokens
	Answer func(q url.Values)                            // if set, modifies the query of the redirect
	About  func(document map[string]any)                 // if set, modifies the discovery document
	Serve  func(http.ResponseWriter, *http.Request) bool // runs first, and returns true if it has handled the request
	Logins int                                           // number of authorization requests

	key   *ecdsa.PrivateKey
	codes map[string]login
}

type login struct {
	nonce, challenge, redirect string
	user                       map[string]any
}

// New returns a provider with the given issuer URL and one registered client.
func New(issuer, clientID, secret string, redirect ...string) *Provider {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		panic(err)
	}
	return &Provider{
		Issuer: issuer, ClientID: clientID, Secret: secret, Redirect: redirect, Now: time.Now, key: key, codes: map[string]login{},
		User: map[string]any{
			"sub": "u1", "preferred_username": "ada", "groups": []string{"finance"}, "email": "ada@corp.example", "email_verified": true,
		},
	}
}

var encode = base64.RawURLEncoding.EncodeToString

// ServeHTTP implements http.Handler.
func (p *Provider) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p.Lock()
	defer p.Unlock()
	if p.Serve != nil && p.Serve(w, r) {
		return
	}
	switch r.URL.Path {
	case "/.well-known/openid-configuration":
		d := map[string]any{
			"issuer": p.Issuer, "authorization_endpoint": p.Issuer + "/auth",
			"token_endpoint": p.Issuer + "/token", "jwks_uri": p.Issuer + "/keys",
			"userinfo_endpoint": p.Issuer + "/userinfo", "end_session_endpoint": p.Issuer + "/end",
			"revocation_endpoint": p.Issuer + "/revoke", "id_token_signing_alg_values_supported": []string{"ES256"},
		}
		if p.About != nil {
			p.About(d)
		}
		reply(w, http.StatusOK, d)
	case "/keys":
		point, err := p.key.PublicKey.Bytes()
		if err != nil {
			panic(err)
		}
		reply(w, http.StatusOK, map[string]any{"keys": []any{map[string]string{
			"kty": "EC", "crv": "P-256", "kid": "1", "use": "sig", "alg": "ES256", "x": encode(point[1:33]), "y": encode(point[33:]),
		}}})
	case "/auth":
		p.authorize(w, r)
	case "/token":
		p.token(w, r)
	case "/revoke":
		if id, secret, _ := r.BasicAuth(); id != p.ClientID || secret != p.Secret {
			reply(w, http.StatusUnauthorized, map[string]string{"error": "invalid_client"})
		}
	case "/userinfo":
		all := map[string]any{"sub": p.User["sub"]}
		maps.Copy(all, p.Info)
		reply(w, http.StatusOK, all)
	default:
		http.NotFound(w, r)
	}
}

func reply(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v) // A disconnected client is not a test failure.
}

// authorize sends the browser back with a code.
func (p *Provider) authorize(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	known := false
	for _, to := range p.Redirect {
		known = known || to == q.Get("redirect_uri")
	}
	if !known || q.Get("client_id") != p.ClientID || q.Get("code_challenge_method") != "S256" {
		http.Error(w, "unknown client or redirect_uri: "+r.URL.RawQuery, http.StatusBadRequest)
		return
	}
	p.Logins++
	answer := url.Values{"state": q["state"]}
	if p.User == nil {
		answer.Set("error", "access_denied")
	} else {
		code := rand.Text()
		p.codes[code] = login{q.Get("nonce"), q.Get("code_challenge"), q.Get("redirect_uri"), p.User}
		answer.Set("code", code)
	}
	if p.Answer != nil {
		p.Answer(answer)
	}
	http.Redirect(w, r, q.Get("redirect_uri")+"?"+answer.Encode(), http.StatusFound)
}

func (p *Provider) token(w http.ResponseWriter, r *http.Request) {
	id, secret, _ := r.BasicAuth()
	if id != p.ClientID || secret != p.Secret {
		reply(w, http.StatusUnauthorized, map[string]string{"error": "invalid_client"})
		return
	}
	code := r.FormValue("code")
	l, ok := p.codes[code]
	delete(p.codes, code)
	if sum := sha256.Sum256([]byte(r.FormValue("code_verifier"))); !ok ||
		encode(sum[:]) != l.challenge || r.FormValue("redirect_uri") != l.redirect {
		reply(w, http.StatusBadRequest, map[string]string{"error": "invalid_grant"})
		return
	}
	now := p.Now()
	claims := map[string]any{"iss": p.Issuer, "aud": p.ClientID, "nonce": l.nonce, "iat": now.Unix(), "exp": now.Add(time.Minute).Unix()}
	maps.Copy(claims, l.user)
	reply(w, http.StatusOK, map[string]any{
		"access_token": rand.Text(), "token_type": "Bearer", "expires_in": 60, "id_token": p.sign(claims),
	})
}

// LogoutToken returns a signed logout token. claims must contain sub, sid or both. Other entries override the defaults, and a nil
// value removes a claim.
func (p *Provider) LogoutToken(claims map[string]any) string {
	p.Lock()
	defer p.Unlock()
	now := p.Now()
	all := map[string]any{
		"iss": p.Issuer, "aud": p.ClientID, "iat": now.Unix(), "exp": now.Add(2 * time.Minute).Unix(), "jti": rand.Text(),
		"events": map[string]any{"http://schemas.openid.net/event/backchannel-logout": map[string]any{}},
	}
	for name, value := range claims {
		if all[name] = value; value == nil {
			delete(all, name)
		}
	}
	return p.sign(all)
}

func (p *Provider) sign(claims map[string]any) string {
	header := map[string]any{"alg": "ES256", "kid": "1"}
	if p.Change != nil {
		p.Change(header, claims)
	}
	h, err := json.Marshal(header)
	if err != nil {
		panic(err)
	}
	c, err := json.Marshal(claims)
	if err != nil {
		panic(err)
	}
	text := encode(h) + "." + encode(c)
	if header["alg"] == "none" {
		return text + "."
	}
	sum := sha256.Sum256([]byte(text))
	a, b, err := ecdsa.Sign(rand.Reader, p.key, sum[:])
	if err != nil {
		panic(err)
	}
	signature := make([]byte, 64)
	a.FillBytes(signature[:32])
	b.FillBytes(signature[32:])
	return text + "." + encode(signature)
}
