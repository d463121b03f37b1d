package main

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
)

// With --sign-in the process of the demonstration also has what a company has beside its cluster:
//
//	browser ──► one address for all doors ──► a door that is up
//	   └──────► the provider, which asks: Ada or Ben?
const (
	demoProvider = "demo"
	demoClient   = "usher"
	demoDial     = time.Second // for a door to answer
)

//go:embed demo_signin.html
var demoSignInHTML string

// demoUser is somebody whom the provider signs in.
type demoUser struct{ Name, Title, Group string }

func demoUsers() []demoUser {
	return []demoUser{{"ada", "Ada", "finance"}, {"ben", "Ben", "sales"}}
}

// usersURL is the address for all doors. It is at the port that reserves the block.
func (d *demo) usersURL() string { return loopbackURL(d.base + portClaim) }

// openSignIn has users sign in from now on.
func (d *demo) openSignIn(ctx context.Context, c *api.Client) error {
	ln, err := net.Listen("tcp", loopbackAddr(0))
	if err != nil {
		return fmt.Errorf("open the provider: %w", err)
	}
	secret := rand.Text()
	provider, err := newDemoProvider(ln.Addr(), secret, d.usersURL()+"/usher/sign-in/callback")
	if err != nil {
		return errors.Join(err, ln.Close())
	}
	d.provider = &http.Server{Handler: provider, ReadHeaderTimeout: demoDial}
	d.wg.Go(func() { _ = d.provider.Serve(ln) }) // until close
	d.wg.Go(d.relay)
	spec := api.ProviderSpec{Issuer: provider.Issuer, ClientID: demoClient, Allow: []string{oidc.Everybody}}
	if _, err := c.PutProvider(ctx, demoProvider, api.ProviderChange{ProviderSpec: spec, Secret: secret}); err != nil {
		return fmt.Errorf("make provider: %w", err)
	}
	if d.documents == "" { // who brings documents wants to see them all
		if err := d.grantDocuments(ctx, c); err != nil {
			return err
		}
	}
	for _, s := range [][2]string{
		{"sign_in.url", d.usersURL()}, {"sign_in.provider", demoProvider},
		{"engine.identity_headers", "X-Forwarded-User"}, {"engine.identity", "headers"}, // the built-in engine shows it
		{"user.source", "sign-in"}, // last: a door that asks for a sign-in has all of this
	} {
		if _, err := c.SetSetting(ctx, s[0], s[1]); err != nil {
			return fmt.Errorf("set %s: %w", s[0], err)
		}
	}
	return d.waitUntil(ctx, "the doors learn to sign users in", d.allSignIn)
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

// newDemoProvider makes a provider that lets its users say who they are. So it is for this machine alone.
func newDemoProvider(at net.Addr, secret, callback string) (*oidctest.Provider, error) {
	if a, ok := at.(*net.TCPAddr); !ok || !a.IP.IsLoopback() {
		return nil, fmt.Errorf("the provider of the demonstration signs in whoever asks, so it cannot be at %s, only on loopback", at)
	}
	page, err := template.New("sign in").Parse(demoSignInHTML)
	if err != nil {
		return nil, fmt.Errorf("parse the provider's page: %w", err)
	}
	p := oidctest.New("http://"+at.String(), demoClient, secret, callback)
	p.About = func(document map[string]any) { delete(document, "end_session_endpoint") } // it remembers nobody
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
		_ = page.Execute(w, choices) // the browser may have gone
		return true
	}
	return p, nil
}

// relay leads each connection to the first door that is up, as a company's DNS or load balancer does.
func (d *demo) relay() {
	for {
		browser, err := d.claim.Accept()
		if err != nil {
			return // closed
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
					_, _ = io.Copy(door, browser) // either end may go at any time
					_ = door.Close()
				})
				_, _ = io.Copy(browser, door)
				return
			}
		})
	}
}
