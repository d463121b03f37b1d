package assertion

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"unicode/utf16"

	"github.com/ushercluster/usher/fsm"
)

// What engines are told by: the values of the setting engine.identity.
const (
	none       = "none"
	ownHeaders = "headers"
)

// product is what an application that people run reads.
type product struct {
	headers []string
	naming  string                                    // unless the settings say otherwise
	write   func(name string, groups []string) string // nil: the name itself
	token   func(name string, groups []string) claims // in place of write: a signed token
	groups  bool                                      // it reads them
	bearer  bool
	holds   bool // it holds the certificate of the key, and does not read keys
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

// shinyCredentials is what session$user and session$groups are read from. Python takes a header for Latin-1, and R for
// whatever the machine speaks, so it is ASCII.
func shinyCredentials(name string, groups []string) string {
	b, err := json.Marshal(struct {
		User   string   `json:"user"`
		Groups []string `json:"groups"`
	}{name, groups})
	if err != nil {
		return "" // strings cannot fail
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

// Config says how the engines of an application learn who a user is.
type Config struct {
	Headers []string // that tell it; none: usher tells nothing

	product     product
	naming      Naming
	audience    string
	certificate uint64
}

// In is the Config of an application, whose settings v has: see fsm.View.For. With an error there are Headers all the same,
// so that users cannot write them, and engines are told of nobody.
func In(v fsm.View, application string) (Config, error) {
	kind := v.Text("engine.identity")
	p, ok := products()[kind]
	if !ok {
		return Config{}, nil
	}
	c := Config{Headers: p.headers, product: p, audience: application, certificate: uint64(v.Int("engine.identity_certificate"))}
	if kind == ownHeaders {
		if c.Headers = v.List("engine.identity_headers"); len(c.Headers) == 0 {
			return c, errors.New("engine.identity is headers, and engine.identity_headers names none")
		}
	}
	template := v.Text("engine.identity_name")
	if template == "" {
		template = p.naming
	}
	if p.holds && !strings.Contains(template, `\`) {
		return c, fmt.Errorf(`engine.identity_name %q names no directory, which %s asks for: write it like CORP\{name}`, template, kind)
	}
	naming, err := ParseNaming(template, v.List("engine.identity_domains"))
	if err != nil {
		return c, fmt.Errorf("name of users at engines: %w", err)
	}
	c.naming = naming
	return c, nil
}

// TellsGroups reports whether engines hear of a user's groups.
func (c Config) TellsGroups() bool { return c.product.groups }

// Name is what engines call a user; "" when they are not told of this one.
func (c Config) Name(user string) string { return c.naming.Name(user) }

// Needs are the keys that a cluster signs with.
type Needs struct {
	Ring         bool     // those that engines read
	Certificates []uint64 // the numbers of those whose certificate engines hold
}

// NeedsOf are those of all applications.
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
