//go:build linux

package door

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// userName is the name that all signed-in users share.
const userName = "ada"

// signInHost returns the host name for signing in. Without TLS, the door allows sign-in only on localhost.
func signInHost(s proxySetup) string {
	if s.TLS {
		return cluster.ServerName
	}
	return "localhost"
}

// signIn restricts the door to one group, signs a member in through the door's pages, and returns the sign-in cookie.
func (d *driver) signIn(ctx context.Context, t target, s proxySetup) (pass string, err error) {
	_, port, err := net.SplitHostPort(t.address)
	if err != nil {
		return "", fmt.Errorf("read the address: %w", err)
	}
	at := url.URL{Scheme: "http", Host: net.JoinHostPort(signInHost(s), port), Path: "/"}
	var trust *tls.Config
	if s.TLS {
		at.Scheme = "https"
		if trust, err = cluster.Trusting(d.certificate.Cert); err != nil {
			return "", err
		}
	}
	client := t.cluster.Agents[0].Client
	var settings [][2]string
	if d.identity {
		settings = [][2]string{{"engine.identity_headers", userField}, {"engine.identity", "headers"}}
	}
	for _, s := range settings {
		if _, err := client.SetSetting(ctx, s[0], s[1]); err != nil {
			return "", fmt.Errorf("set %s: %w", s[0], err)
		}
	}
	provider, err := t.cluster.SignUsersIn(ctx, strings.TrimSuffix(at.String(), "/"))
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, provider.Close()) }()
	if _, err := client.PutGrant(ctx, "sales", api.GrantSpec{Document: "sales*", To: []string{"group:finance"}}); err != nil {
		return "", fmt.Errorf("grant a document: %w", err)
	}
	err = cluster.Until(ctx, 30*time.Second, "a user is signed in", func(ctx context.Context) error {
		pass, err = d.passOf(ctx, t.address, trust, at)
		return err
	})
	return pass, err
}

// passOf checks that the door rejects anonymous requests, signs a user in, and returns the sign-in cookie.
func (d *driver) passOf(ctx context.Context, door string, trust *tls.Config, at url.URL) (pass string, err error) {
	user, err := cluster.NewUser(door, trust)
	if err != nil {
		return "", err
	}
	defer user.CloseIdleConnections()
	at.Path = documentPath + userPath
	ask := func(accept string) (int, string, error) {
		r, err := http.NewRequestWithContext(ctx, http.MethodGet, at.String(), http.NoBody)
		if err != nil {
			return 0, "", err
		}
		r.Header.Set("Accept", accept)
		resp, err := user.Do(r)
		if err != nil {
			return 0, "", err
		}
		defer resp.Body.Close()
		body, err := io.ReadAll(io.LimitReader(resp.Body, 300))
		return resp.StatusCode, string(body), err
	}
	if status, _, err := ask("*/*"); err != nil || status != http.StatusUnauthorized {
		return "", errors.Join(err, fmt.Errorf("an anonymous request got %d instead of 401", status))
	}
	if status, who, err := ask("text/html"); err != nil || status != http.StatusOK || d.identity && who != userName {
		return "", errors.Join(err, fmt.Errorf("signing in returned %d: %s", status, who))
	}
	for _, c := range user.Jar.Cookies(&at) {
		if strings.Contains(c.Name, cookie.Pass) {
			return c.Name + "=" + c.Value, nil
		}
	}
	return "", errors.New("the door set no sign-in cookie")
}
