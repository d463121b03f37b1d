package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/durable"
)

// login holds the address and the token that usher login saves for later commands.
type login struct {
	Address string    `json:"address"`
	Token   string    `json:"token"`
	Expires time.Time `json:"expires"`
}

func (p *program) loginCommand() *cli.Command {
	return &cli.Command{
		Name: "login", Usage: "sign in with your company account, for 8 hours", ArgsUsage: "[ADDRESS]",
		Description: "Open the printed address in a browser, sign in, and paste the code that the page shows. Until you run usher " +
			"logout, commands then go to ADDRESS with your permissions, unless you specify --address, USHER_ADDRESS or a token.",
		Action: p.login,
	}
}

func (p *program) logoutCommand() *cli.Command {
	return &cli.Command{Name: "logout", Usage: "sign out and delete the saved login", Action: p.logout}
}

// loginFile returns the path of this user's saved login, or "" if the user has no configuration directory.
func (p *program) loginFile() string {
	if p.configDir == "" {
		return ""
	}
	return filepath.Join(p.configDir, "usher", "login.json")
}

// savedLogin returns this user's saved login, even if it has expired, or nil if there is none.
func (p *program) savedLogin() (*login, error) {
	b, err := os.ReadFile(p.loginFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	l := &login{}
	if err == nil {
		err = json.Unmarshal(b, l)
	}
	if err != nil {
		return nil, failed("remove the file, or make it readable", "read login in %s: %w", p.loginFile(), err)
	}
	return l, nil
}

func (l *login) isValid(now time.Time) bool { return now.Before(l.Expires) }

// validLogin returns this user's saved login, or nil if there is none or it has expired.
func (p *program) validLogin() (*login, error) {
	l, err := p.savedLogin()
	if err != nil || l == nil || !l.isValid(p.now()) {
		return nil, err
	}
	return l, nil
}

func (p *program) login(c *cli.Context) error {
	if c.Args().Len() > 1 {
		return usage("usher login https://HOST:14748", "usher login takes one address")
	}
	address := strings.TrimSuffix(c.Args().First(), "/")
	if address == "" {
		address = strings.TrimSuffix(p.address(c), "/")
	}
	if err := checkLoginAddress(address); err != nil {
		return err
	}
	ctx, cancel := p.untilSignal(c.Context)
	defer cancel()
	agent := "usher/" + p.build.Version
	client, err := api.NewClient(api.ClientConfig{Address: address, UserAgent: agent})
	if err != nil {
		return usage("usher login https://HOST:14748", "%w", err)
	}
	defer client.Close()
	l := &call{program: p, cli: c, api: client, ctx: ctx}
	offer, err := callAPI(l, func(ctx context.Context) (api.SignInOffer, error) { return client.SignInOffer(ctx) })
	if err != nil {
		return err
	}
	if offer.Provider == "" {
		return failed("an administrator can add this address to sign_in.consoles; until then, use a token", "sign-in with a company account is not enabled at %s", address)
	}
	secret := rand.Text() + rand.Text()
	hash := sha256.Sum256([]byte(secret))
	about := strings.Join([]string{base64.RawURLEncoding.EncodeToString(hash[:]), strings.ReplaceAll(p.facts.Hostname, ",", ""), p.now().UTC().Format(time.RFC3339)}, ",")
	fmt.Fprintf(p.stderr, "Open this address in a browser, and sign in with %s:\n\n  %s/console/?login=%s\n\nThen paste the code from that page here: ", printable(offer.Provider), address, url.QueryEscape(about))
	text, err := bufio.NewReader(p.stdinReader(ctx)).ReadString('\n')
	if text = strings.TrimSpace(text); text == "" {
		return failed("run usher login again", "nothing was pasted: %w", errors.Join(err, errors.New("you are not signed in")))
	}
	return l.finishLogin(address, agent, api.LoginPrefix+text+"."+secret)
}

// checkLoginAddress rejects an address to which the token would be sent unencrypted over the network.
func checkLoginAddress(address string) error {
	u, err := url.Parse(address)
	if err == nil && u.Host != "" && u.Path == "" {
		a, notIP := netip.ParseAddr(u.Hostname())
		if u.Scheme == "https" || u.Scheme == "http" && (u.Hostname() == "localhost" || notIP == nil && a.IsLoopback()) {
			return nil
		}
	}
	return usage("usher login https://HOST:14748; http is allowed only for this machine", "%q is not a valid sign-in address", address)
}

// finishLogin verifies the token and saves it.
func (c *call) finishLogin(address, agent, token string) error {
	client, err := api.NewClient(api.ClientConfig{Address: address, Token: token, UserAgent: agent})
	if err != nil {
		return err
	}
	defer client.Close()
	who, err := callAPI(c, func(ctx context.Context) (api.Whoami, error) { return client.Whoami(ctx) })
	if err != nil {
		return err
	}
	b, err := json.Marshal(login{address, token, who.Expires})
	if err != nil {
		return err
	}
	path := c.loginFile()
	if path == "" {
		return failed("set HOME", "cannot save the login: this user has no configuration directory")
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	if err := writeAtomically(path, func(f *os.File) error { _, err := f.Write(b); return err }); err != nil { // only this user can read it
		return err
	}
	return c.printResult(who, func(o *printer) {
		o.line("you are %s at %s, with the role %s; the login expires %s", who.Name, address, who.Role, c.expiryOf(api.Token{Expires: who.Expires}))
	})
}

func (p *program) logout(c *cli.Context) error {
	if err := exactly(0).check(c); err != nil {
		return err
	}
	l, err := p.savedLogin()
	if err != nil {
		return err
	}
	if l == nil {
		return p.emit(c, struct{}{}, func(o *printer) { o.line("you are not logged in") })
	}
	ctx, cancel := p.untilSignal(c.Context)
	defer cancel()
	if l.isValid(p.now()) {
		var client *api.Client
		if client, err = api.NewClient(api.ClientConfig{Address: l.Address, Token: l.Token, UserAgent: "usher/" + p.build.Version}); err == nil {
			defer client.Close()
			within, cancel := context.WithTimeout(ctx, c.Duration("timeout"))
			defer cancel()
			err = client.SignOut(within)
		}
	}
	if gone := durable.Remove(p.loginFile()); gone != nil {
		return errors.Join(err, gone)
	}
	if err != nil {
		return failed("an administrator can revoke it immediately with usher user sign-out", "the login was deleted here, but could not be revoked, so any copy of it stays valid until %s: %w", l.Expires.UTC().Format(time.RFC3339), err)
	}
	return p.emit(c, struct{}{}, func(o *printer) { o.line("you are logged out of %s", l.Address) })
}
