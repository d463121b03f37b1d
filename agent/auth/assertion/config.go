package assertion

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"unicode/utf16"

	"github.com/ushercluster/usher/fsm"
)

// Values of the setting engine.identity that do not name a product.
const (
	none       = "none"
	ownHeaders = "headers"
)

// product describes how one kind of application expects to receive the user's identity.
type product struct {
	headers []string
	naming  string                                    // default name template
	write   func(name string, groups []string) string // formats the header; nil sends the plain name
	token   func(name string, groups []string) claims // if set, a signed token is sent instead
	groups  bool                                      // the product reads the user's groups
	bearer  bool
	holds   bool // the product is configured with a certificate instead of fetching public keys
}

func products() map[string]product {
	return map[string]product{
		"grafana":     {headers: []string{"X-WEBAUTH-USER"}, naming: "{user}"},
		"grafana-jwt": {headers: []string{"X-JWT-Assertion"}, naming: "{user}", token: func(name string, groups []string) claims { return claims{Subject: name, Groups: groups} }, groups: true},
		ownHeaders:    {naming: "{user}"},
		"qliksense":   {headers: []string{"Authorization"}, naming: `{domain}\{name}`, token: qlikClaims, bearer: true, holds: true},
		"qlikview":    {headers: []string{"QVUSER"}, naming: "{user}"},
		"shiny":       {headers: []string{"Shiny-Server-Credentials"}, naming: "{user}", write: shinyCredentials, groups: true},
	}
}

func qlikClaims(name string, _ []string) claims {
	directory, user, _ := strings.Cut(name, `\`)
	return claims{UserID: user, UserDirectory: directory}
}

// shinyCredentials returns the JSON from which Shiny reads session$user and session$groups. It is pure ASCII, because Python
// decodes headers as Latin-1 and R uses the machine's locale.
func shinyCredentials(name string, groups []string) string {
	b, err := json.Marshal(struct {
		User   string   `json:"user"`
		Groups []string `json:"groups"`
	}{name, groups})
	if err != nil {
		return "" // Encoding strings cannot fail.
	}
	var out strings.Builder
	for _, r := range string(b) {
		if r < 0x80 {
			out.WriteRune(r)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			fmt.Fprintf(&out, `\u%04x`, unit)
		}
	}
	return out.String()
}

// Config says how the user's identity is passed to the engines of an application.
type Config struct {
	Headers []string // headers that carry the identity; empty if none is passed

	product     product
	naming      Naming
	audience    string
	certificate uint64
}

// In returns the Config of an application, whose settings v must contain (see fsm.View.For). On error no identity is passed, but
// Headers is still set so that users cannot forge those headers.
func In(v fsm.View, application string) (Config, error) {
	kind := v.Text("engine.identity")
	p, ok := products()[kind]
	if !ok {
		return Config{}, nil
	}
	c := Config{Headers: p.headers, product: p, audience: application, certificate: uint64(v.Int("engine.identity_certificate"))}
	if kind == ownHeaders {
		if c.Headers = v.List("engine.identity_headers"); len(c.Headers) == 0 {
			return c, errors.New("engine.identity is set to headers, but engine.identity_headers is empty")
		}
	}
	template := v.Text("engine.identity_name")
	if template == "" {
		template = p.naming
	}
	if p.holds && !strings.Contains(template, `\`) {
		return c, fmt.Errorf(`engine.identity_name %q has no user directory, which %s requires: use a template such as CORP\{name}`, template, kind)
	}
	naming, err := ParseNaming(template, v.List("engine.identity_domains"))
	if err != nil {
		return c, fmt.Errorf("user name for engines: %w", err)
	}
	c.naming = naming
	return c, nil
}

// TellsGroups reports whether the user's groups are passed to engines.
func (c Config) TellsGroups() bool { return c.product.groups }

// Name returns the name that engines receive for a user, or "" if they receive none.
func (c Config) Name(user string) string { return c.naming.Name(user) }

// Needs lists the signing keys that a cluster needs.
type Needs struct {
	Ring         bool     // the rotating keys that engines fetch
	Certificates []uint64 // numbers of the certificates that engines are configured with
}

// NeedsOf returns the signing keys that all applications need together.
func NeedsOf(v fsm.View) Needs {
	var n Needs
	add := func(v fsm.View) {
		switch p := products()[v.Text("engine.identity")]; {
		case p.holds:
			n.Certificates = append(n.Certificates, uint64(v.Int("engine.identity_certificate")))
		case p.token != nil:
			n.Ring = true
		}
	}
	add(v.For(nil))
	for _, a := range v.Applications() {
		add(v.For(a))
	}
	return n
}
