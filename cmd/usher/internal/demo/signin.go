package demo

import (
	"context"
	"crypto/rand"
	_ "embed"
	"errors"
	"fmt"
	"html/template"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/auth/oidc/oidctest"
	"github.com/ushercluster/usher/fsm"
)

// With --sign-in, the demo process also stands in for a company's load balancer and identity provider:
//
//	browser ──► one address for all doors ──► a running door
//	   └──────► the identity provider, which asks: Ada or Ben?
const (
	demoProvider = "demo"
	demoClient   = "usher"
	demoDial     = time.Second // timeout for reaching a door
)

//go:embed signin.html
var demoSignInHTML string

// demoUser is an account at the demo's identity provider.
type demoUser struct{ Name, Title, Group string }

func demoUsers() []demoUser {
	return []demoUser{{"ada", "Ada", "finance"}, {"ben", "Ben", "sales"}}
}

// usersURL returns the URL that users open, which forwards to any running door. Its port is the one on which the demo listens to reserve
// its block of ports; see claimPorts.
func (d *demo) usersURL() string { return loopbackURL(d.base + portClaim) }

// openSignIn starts the identity provider and makes the doors require sign-in.
func (d *demo) openSignIn(ctx context.Context, c *api.Client) error {
	ln, err := net.Listen("tcp", loopbackAddr(0))
	if err != nil {
		return fmt.Errorf("start the identity provider: %w", err)
	}
	secret := rand.Text()
	provider, err := newDemoProvider(ln.Addr(), secret, d.usersURL()+"/usher/sign-in/callback")
	if err != nil {
		return errors.Join(err, ln.Close())
	}
	d.provider = &http.Server{Handler: provider, ReadHeaderTimeout: demoDial}
	d.wg.Go(func() { _ = d.provider.Serve(ln) }) // runs until d.close
	d.wg.Go(d.relay)
	spec := api.ProviderSpec{Issuer: provider.Issuer, ClientID: demoClient, Allow: []string{oidc.Everybody}}
	if _, err := c.PutProvider(ctx, demoProvider, api.ProviderChange{ProviderSpec: spec, Secret: secret}); err != nil {
		return fmt.Errorf("create provider: %w", err)
	}
	if d.documents == "" && d.apps == nil { // a user's own documents get no grants, so that all of them stay visible
		if err := d.grantDocuments(ctx, c); err != nil {
			return err
		}
	}
	for _, s := range [][2]string{
		{"sign_in.url", d.usersURL()}, {"sign_in.provider", demoProvider},
		{"engine.identity_headers", "X-Forwarded-User"}, {"engine.identity", "headers"}, // the built-in engine displays the user's name
		{"user.source", fsm.SourceSignIn}, // set last, so that a door has the other settings before it requires sign-in
	} {
		if _, err := c.SetSetting(ctx, s[0], s[1]); err != nil {
			return fmt.Errorf("set %s: %w", s[0], err)
		}
	}
	return d.waitUntil(ctx, "waiting for the doors to require sign-in", d.allSignIn)
}

// allSignIn reports whether every door sends users to the provider.
func (d *demo) allSignIn(ctx context.Context) bool {
	client := http.Client{
		Timeout:       demoDial,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	defer client.CloseIdleConnections()
	for _, n := range d.nodes {
		r, err := http.NewRequestWithContext(ctx, http.MethodGet, loopbackURL(n.door)+"/doc/any", nil)
		if err != nil {
			return false
		}
		r.Header.Set("Accept", "text/html")
		resp, err := client.Do(r)
		if err != nil {
			return false
		}
		_ = resp.Body.Close()
		if resp.StatusCode != http.StatusSeeOther {
			return false
		}
	}
	return true
}

// newDemoProvider creates an identity provider that lets visitors pick an account without a password. It therefore accepts only a
// loopback address.
func newDemoProvider(at net.Addr, secret, callback string) (*oidctest.Provider, error) {
	if a, ok := at.(*net.TCPAddr); !ok || !a.IP.IsLoopback() {
		return nil, fmt.Errorf("the demo's identity provider signs in anyone, so it must listen on loopback, not on %s", at)
	}
	page, err := template.New("sign in").Parse(demoSignInHTML)
	if err != nil {
		return nil, fmt.Errorf("parse the provider's page: %w", err)
	}
	p := oidctest.New("http://"+at.String(), demoClient, secret, callback)
	// The demo's provider keeps no sessions, so it offers no endpoint for signing out.
	p.About = func(document map[string]any) { delete(document, "end_session_endpoint") }
	p.Serve = func(w http.ResponseWriter, r *http.Request) bool {
		if r.URL.Path != "/auth" {
			return false
		}
		type choice struct {
			demoUser
			Address string
		}
		var choices []choice
		q := r.URL.Query()
		chosen := q.Get("user")
		for _, u := range demoUsers() {
			if u.Name == chosen {
				p.User = map[string]any{"sub": u.Name, "preferred_username": u.Name, "name": u.Title, "groups": []string{u.Group}}
				return false
			}
			q.Set("user", u.Name)
			choices = append(choices, choice{u, "?" + q.Encode()})
		}
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		_ = page.Execute(w, choices) // the browser may have disconnected
		return true
	}
	return p, nil
}

// relay forwards each connection to the first reachable door, as a company's DNS or load balancer would.
func (d *demo) relay() {
	for {
		browser, err := d.claim.Accept()
		if err != nil {
			return // the listener was closed
		}
		d.wg.Go(func() {
			defer browser.Close()
			for _, n := range d.nodes {
				door, err := net.DialTimeout("tcp", loopbackAddr(n.door), demoDial)
				if err != nil {
					continue
				}
				defer door.Close()
				d.wg.Go(func() {
					_, _ = io.Copy(door, browser) // either side may disconnect at any time
					_ = door.Close()
				})
				_, _ = io.Copy(browser, door)
				return
			}
		})
	}
}
